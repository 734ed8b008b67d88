//! `tidemark topic list`: one line for each topic.

use std::collections::BTreeMap;

use clap::Args;
use serde::Serialize;
use tidemark_client::{Admin, OffsetSpec};
use tidemark_protocol::{is_internal_topic, messages::TopicMetadata};

use crate::{
    exit::{CliError, Exit},
    format::{
        output::{Format, Page, Report, Rows, Tone},
        quantity,
    },
    pattern, placement,
    session::Session,
};

/// List topics
#[derive(Debug, Args)]
#[command(
    visible_alias = "ls",
    after_help = "\
Examples:
  tidemark topic list
  tidemark topic list 'bench-*' -o name
  tidemark topic list -o json"
)]
pub(crate) struct ListArgs {
    /// Only topics with matching names; `*` is a wildcard
    #[arg(value_name = "PATTERN")]
    patterns: Vec<String>,

    /// Also list the internal topics, which store groups and transactions
    #[arg(long)]
    internal: bool,
}

#[derive(Serialize)]
struct Topics {
    topics: Vec<ListedTopic>,
}

#[derive(Serialize)]
struct ListedTopic {
    name: String,
    id: String,
    partitions: usize,
    replication_factor: usize,
    /// Partitions that have no leader and cannot be read or written.
    leaderless_partitions: usize,
    under_replicated_partitions: usize,
    /// Bytes of all replicas on all brokers that answered.
    size_bytes: u64,
    /// Offsets between the start and the end of each partition. `null` if a leader does not answer.
    records: Option<u64>,
    /// Whether compaction makes the records fewer than that.
    compacted: bool,
}

impl Report for Topics {
    const SCHEMA: &'static str = "tidemark/topic.list/1";

    fn page(&self, page: &mut Page) {
        let mut rows =
            Rows::new(&["TOPIC", ">PARTITIONS", ">REPLICAS", ">SIZE", "HEALTH", ">RECORDS"]);
        for topic in &self.topics {
            let (health, tone) = if topic.leaderless_partitions > 0 {
                (format!("{} without a leader", topic.leaderless_partitions), Tone::Bad)
            } else if topic.under_replicated_partitions > 0 {
                (format!("{} under-replicated", topic.under_replicated_partitions), Tone::Bad)
            } else if topic.records.is_none() {
                ("unknown".to_owned(), Tone::Bad)
            } else {
                ("ok".to_owned(), Tone::Plain)
            };
            rows.push_toned(
                vec![
                    topic.name.clone(),
                    topic.partitions.to_string(),
                    topic.replication_factor.to_string(),
                    quantity::bytes(topic.size_bytes),
                    health,
                    topic.record_count(),
                ],
                tone,
            );
        }
        page.table(&rows);
    }

    fn names(&self) -> Vec<String> {
        self.topics.iter().map(|topic| topic.name.clone()).collect()
    }
}

impl ListedTopic {
    fn record_count(&self) -> String {
        match self.records.map(quantity::count) {
            None => "-".to_owned(),
            Some(count) if self.compacted && self.records > Some(0) => format!("up to {count}"),
            Some(count) => count,
        }
    }
}

pub(super) async fn run(session: &Session, args: ListArgs) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    let metadata = admin.metadata(None).await?;
    let wanted = |topic: &TopicMetadata| {
        let is_shown = args.internal || !is_internal_topic(&topic.name);
        let is_named = args.patterns.iter().any(|pattern| pattern::matches(pattern, &topic.name));
        is_shown && (args.patterns.is_empty() || is_named)
    };
    let topics: Vec<_> = metadata.topics.into_iter().filter(wanted).collect();
    // Names are listed without asking for anything else.
    let (sizes, records) = if session.output.format == Format::Name {
        (BTreeMap::new(), BTreeMap::new())
    } else {
        // Together, so that a broker that hangs uses up only one timeout.
        tokio::join!(admin.topic_sizes(), Box::pin(records(&admin, &topics)))
    };
    let topics = topics.into_iter().map(|topic| {
        let size_bytes = sizes.get(&topic.name).copied().unwrap_or(0);
        let records = records.get(&topic.name).copied();
        listed(topic, size_bytes, records)
    });
    session.output.print(&Topics { topics: topics.collect() })?;
    Ok(Exit::Success)
}

/// Records of the topics whose leaders all answer, counted by offsets.
async fn records(admin: &Admin, topics: &[TopicMetadata]) -> BTreeMap<String, u64> {
    let has_leaders =
        |topic: &&TopicMetadata| topic.partitions.iter().all(|it| it.leader.is_some());
    let asked = topics.iter().filter(has_leaders);
    let partitions: Vec<_> = asked
        .flat_map(|topic| (0..).zip(&topic.partitions).map(|(at, _)| (topic.name.as_str(), at)))
        .collect();
    let offsets = async |spec: OffsetSpec| {
        let questions: Vec<_> = partitions.iter().map(|(name, at)| (*name, *at, spec)).collect();
        admin.list_offsets(&questions).await.unwrap_or_default()
    };
    let (starts, ends) = tokio::join!(offsets(OffsetSpec::Earliest), offsets(OffsetSpec::Latest));
    let mut counted: BTreeMap<String, Option<u64>> = BTreeMap::new();
    for ((name, _), extent) in partitions.iter().zip(starts.into_iter().zip(ends)) {
        let count = match extent {
            (Ok(start), Ok(end)) => Some(end.offset.saturating_sub(start.offset)),
            _ => None,
        };
        let sum = counted.entry((*name).to_owned()).or_insert(Some(0));
        *sum = sum.zip(count).map(|(sum, count)| sum + count);
    }
    counted.into_iter().filter_map(|(name, count)| Some((name, count?))).collect()
}

fn listed(topic: TopicMetadata, size_bytes: u64, records: Option<u64>) -> ListedTopic {
    let partitions = &topic.partitions;
    let policy = topic.settings.get("cleanup_policy");
    ListedTopic {
        compacted: policy.is_some_and(|policy| policy.contains("compact")),
        records,
        id: topic.id.to_string(),
        replication_factor: partitions.first().map_or(0, |partition| partition.replicas.len()),
        leaderless_partitions: partitions.iter().filter(|it| it.leader.is_none()).count(),
        under_replicated_partitions: placement::partitions_of(&topic)
            .iter()
            .filter(|it| it.is_under_replicated())
            .count(),
        partitions: partitions.len(),
        name: topic.name,
        size_bytes,
    }
}
