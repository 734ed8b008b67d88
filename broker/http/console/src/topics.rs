//! Topics: a summary of all topics, statistics for the visible ones, and the details of one.

use std::collections::BTreeMap;

use axum::extract::Query;
use serde::{Deserialize, Serialize};
use tidemark_client::{
    Admin, OffsetSpec,
    protocol::{
        is_internal_topic,
        messages::{Operation, ResourceKind, SettingValue, TopicMetadata},
    },
};
use tidemark_gateway::describe::{self, known_offsets, offsets};

use crate::{
    Level,
    failure::{Failure, Outcome, respond},
    session::{CLUSTER, Session},
};

/// Most topics in one request for statistics, and most partitions that they may have together.
const FIGURES_TOPICS_MAX: usize = 100;
const FIGURES_PARTITIONS_MAX: usize = 5_000;

#[derive(Serialize)]
struct Listed<'a> {
    name: &'a str,
    partitions: usize,
    replicas: usize,
    /// `None`: the user may not describe the cluster.
    size_bytes: Option<u64>,
    /// `retention_ms`; `None`: only compaction removes records, nothing does, or the user may not see
    /// the topic's settings.
    retention: Option<&'a str>,
    is_internal: bool,
    without_leader: usize,
}

pub(crate) async fn list(session: Session) -> Outcome {
    let admin = session.admin().await?;
    let metadata = admin.metadata(None).await?;
    let has_sizes = session.may_describe_cluster();
    let sizes = admin.topic_sizes().await;
    let has_settings = |topic: &TopicMetadata| {
        session.may(Operation::DescribeConfigs, ResourceKind::Topic, &topic.name)
    };
    let sample = metadata.topics.iter().find(|topic| has_settings(topic));
    let retention_default = retention_default(&admin, sample).await;
    let listed = metadata.topics.iter().map(|topic| Listed {
        name: &topic.name,
        partitions: topic.partitions.len(),
        replicas: topic.partitions.first().map_or(0, |partition| partition.replicas.len()),
        size_bytes: has_sizes.then(|| sizes.get(&topic.name).copied().unwrap_or(0)),
        retention: retention(topic, retention_default.as_deref()).filter(|_| has_settings(topic)),
        is_internal: is_internal_topic(&topic.name),
        without_leader: topic.partitions.iter().filter(|one| one.leader.is_none()).count(),
    });
    respond(&listed.collect::<Vec<_>>())
}

/// The default retention. The metadata contains only the settings that differ from their defaults.
async fn retention_default(admin: &Admin, sample: Option<&TopicMetadata>) -> Option<String> {
    let described = admin.describe_topic(&sample?.name).await.ok()?;
    let mut settings = described.settings.into_iter();
    settings.find(|setting| setting.name == "retention_ms").map(|setting| setting.default)
}

fn retention<'a>(topic: &'a TopicMetadata, default: Option<&'a str>) -> Option<&'a str> {
    let set = |name: &str| topic.settings.get(name).map(String::as_str);
    let deletes = set("cleanup_policy").is_none_or(|policy| policy.contains("delete"));
    set("retention_ms").or(default).filter(|_| deletes)
}

#[derive(Deserialize)]
pub(crate) struct Names {
    /// Separated by commas.
    topics: String,
}

#[derive(Debug, Default, Serialize)]
pub(crate) struct Figures {
    /// The number of offsets between start and end, an upper bound on the records.
    pub(crate) records: u64,
    /// The sum of all ends: it grows with every record.
    pub(crate) written: u64,
    /// The timestamp of the newest record.
    newest_ms: Option<i64>,
}

pub(crate) async fn figures(session: Session, Query(names): Query<Names>) -> Outcome {
    let names = names.topics.split(',').filter(|name| !name.is_empty()).map(str::to_owned);
    let names: Vec<_> = names.take(FIGURES_TOPICS_MAX + 1).collect();
    if names.len() > FIGURES_TOPICS_MAX {
        return Err(Failure::bad_request(format!("at most {FIGURES_TOPICS_MAX} topics at once")));
    }
    let admin = session.admin().await?;
    let topics = admin.metadata(Some(names)).await?.topics;
    let mut figures: BTreeMap<&str, Figures> = BTreeMap::new();
    let mut partitions = Vec::new();
    for topic in &topics {
        if partitions.len() + topic.partitions.len() <= FIGURES_PARTITIONS_MAX {
            figures.insert(&topic.name, Figures::default());
            partitions.extend(describe::partitions(topic));
        }
    }
    let (starts, ends, newest) = tokio::try_join!(
        offsets(&admin, &partitions, OffsetSpec::Earliest),
        offsets(&admin, &partitions, OffsetSpec::Latest),
        offsets(&admin, &partitions, OffsetSpec::MaxTimestamp),
    )?;
    for (at, (name, _)) in partitions.iter().enumerate() {
        // A topic with a partition that does not respond has no figures, instead of ones that are too low.
        let (Ok(start), Ok(end)) = (&starts[at], &ends[at]) else {
            figures.remove(name);
            continue;
        };
        let Some(figures) = figures.get_mut(name) else { continue };
        figures.records += end.offset.saturating_sub(start.offset);
        figures.written += end.offset;
        let newest = newest[at].as_ref().ok().map(|found| found.timestamp_ms);
        figures.newest_ms = figures.newest_ms.max(newest.filter(|ms| *ms >= 0));
    }
    respond(&figures)
}

#[derive(Deserialize)]
pub(crate) struct Name {
    name: String,
}

#[derive(Serialize)]
struct Described {
    name: String,
    id: String,
    partitions: Vec<Partition>,
    settings: Vec<SettingValue>,
    /// The defaults that the cluster has instead of the built-in ones. `None`: they are unknown.
    cluster_defaults: Option<BTreeMap<String, String>>,
    offers: Offers,
}

/// The actions that the page offers.
#[derive(Serialize)]
#[expect(clippy::struct_excessive_bools, reason = "each is a button")]
struct Offers {
    produce: bool,
    configure: bool,
    add_partitions: bool,
    delete: bool,
}

#[derive(Serialize)]
struct Partition {
    leader: Option<u32>,
    replicas: Vec<u32>,
    isr: Vec<u32>,
    start: Option<u64>,
    end: Option<u64>,
}

pub(crate) async fn show(session: Session, Query(query): Query<Name>) -> Outcome {
    let admin = session.admin().await?;
    let described = admin.describe_topic(&query.name).await?;
    let (starts, ends) = tokio::try_join!(
        known_offsets(&admin, &described.topic, OffsetSpec::Earliest),
        known_offsets(&admin, &described.topic, OffsetSpec::Latest),
    )?;
    let TopicMetadata { name, id, partitions, .. } = described.topic;
    let partitions = partitions.into_iter().zip(starts.into_iter().zip(ends));
    let partitions = partitions.map(|(partition, (start, end))| Partition {
        leader: partition.leader,
        replicas: partition.replicas,
        isr: partition.isr,
        start,
        end,
    });
    let is_offered =
        |level, operation| session.offers(level, operation, ResourceKind::Topic, Some(&name));
    let offers = Offers {
        produce: is_offered(Level::Write, Operation::Write),
        configure: is_offered(Level::Admin, Operation::AlterConfigs),
        add_partitions: is_offered(Level::Admin, Operation::Alter),
        delete: is_offered(Level::Admin, Operation::Delete),
    };
    respond(&Described {
        partitions: partitions.collect(),
        id: id.to_string(),
        settings: described.settings,
        cluster_defaults: cluster_defaults(&session, &admin).await,
        name,
        offers,
    })
}

async fn cluster_defaults(session: &Session, admin: &Admin) -> Option<BTreeMap<String, String>> {
    if !session.may(Operation::DescribeConfigs, ResourceKind::Cluster, CLUSTER) {
        return None;
    }
    let defaults = admin.topic_defaults().await.ok()?.defaults.into_iter();
    Some(defaults.filter(|it| it.source != "default").map(|it| (it.name, it.value)).collect())
}
