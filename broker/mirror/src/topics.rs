//! Keeps a mirror's topics, their settings and their partition counts like those of the source.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures_util::{StreamExt as _, stream};
use tidemark_controller::{
    ChangeMirror, CreateTopic, FollowTopic, Image, MirrorPhase, SourceSetting,
    mirror_facts::FactChange, settings, settings_of_copy,
};
use tidemark_mirror_core::{
    kafka::{Config, DescribeConfigs, SourceCluster, SourceTopic, code},
    rights::Right,
};
use tidemark_node::{Node, TIMEOUT_MS_MAX};
use tidemark_protocol::{
    TopicId, TopicPartition,
    ids::AUDIT_TOPIC_ALIAS,
    is_internal_topic,
    messages::{MirrorConfig, TopicSettings},
    wildcard,
};

use crate::{
    COPY_OF, Mirrors,
    client::{Client, DESCRIBED_MAX},
    connection::error_name,
    progress::gather,
    some_of,
    supervisor::{CHANGES_IN_FLIGHT, Findings},
};

/// Topics whose completeness or epochs one change records.
const NOTED_MAX: usize = 10_000;
/// A compacted topic's `complete_ms` is raised this many times in its `delete.retention.ms`.
const NOTES_PER_RETENTION: u64 = 8;

/// Topics that a platform or its tools write all the time, and that describe only the source.
const PLATFORM_TOPICS: &[&str] = &[
    "__amazon_msk_canary*",
    "__CruiseControlMetrics",
    "__KafkaCruiseControl*",
    "__strimzi_canary",
    "strimzi.cruisecontrol.*",
    "_confluent-metrics",
    "_confluent-monitoring",
    "_confluent-telemetry-metrics",
    "_confluent-controlcenter*",
    "_confluent_balancer_*",
    // A copy would take this name from the audit log.
    AUDIT_TOPIC_ALIAS,
];

pub(super) fn is_of_platform(name: &str) -> bool {
    PLATFORM_TOPICS.iter().any(|pattern| wildcard::matches(pattern, name))
}

fn is_matched(config: &MirrorConfig, name: &str) -> bool {
    let names = |patterns: &[String]| patterns.iter().any(|it| wildcard::matches(it, name));
    (config.topics.is_empty() || names(&config.topics)) && !names(&config.exclude)
}

/// Whether a topic is left out only because it is the platform's, and no pattern but `*` names it.
pub(super) fn is_left_to_platform(config: &MirrorConfig, name: &str) -> bool {
    let is_named = config.topics.iter().any(|it| it != "*" && wildcard::matches(it, name));
    is_of_platform(name) && is_matched(config, name) && !is_named
}

pub(super) fn is_selected(config: &MirrorConfig, name: &str) -> bool {
    is_matched(config, name) && !is_internal_topic(name) && !is_left_to_platform(config, name)
}

/// The source's topics that a configuration names.
pub(super) fn selected<'a>(
    cluster: &'a SourceCluster,
    config: &'a MirrorConfig,
) -> impl Iterator<Item = (&'a Arc<str>, &'a SourceTopic)> {
    cluster.topics.iter().filter(|(name, topic)| !topic.is_internal && is_selected(config, name))
}

/// The effective settings of topics, or why the source does not tell them.
pub(super) async fn describe(
    client: &mut Client,
    names: &[Arc<str>],
) -> Result<BTreeMap<String, Result<Vec<Config>, String>>, String> {
    let explain = |error| match error {
        code::TOPIC_AUTHORIZATION_FAILED => "grant the ACL `DescribeConfigs` there".to_owned(),
        error => error_name(error),
    };
    let mut described = BTreeMap::new();
    for (name, configs) in client.topic_settings(names).await? {
        if configs == Err(code::TOPIC_AUTHORIZATION_FAILED) {
            client.missing_rights.add(Right::DescribeTopicConfigs, &name);
        }
        let configs = configs
            .map_err(|error| format!("the source does not tell its settings; {}", explain(error)));
        described.insert(name, configs);
    }
    Ok(described)
}

pub(super) fn source_settings(configs: &[Config]) -> Vec<SourceSetting<'_>> {
    let known = configs.iter().filter_map(|it| Some((it, it.value.as_deref()?)));
    known.map(|(it, value)| (it.name.as_str(), value, it.is_default)).collect()
}

/// The settings that a source's topic inherits and that have a default here.
fn inherited(image: &Image, configs: &[Config]) -> Vec<String> {
    let configs = configs.iter().filter(|it| it.is_inherited || it.is_default);
    let known = configs.filter_map(|it| Some(settings::find(&it.name).ok()?.name));
    known.filter(|it| image.topic_defaults().get(it).is_some()).map(str::to_owned).collect()
}

/// The settings for the copy of a topic, or why it cannot be copied.
pub(super) fn mirrored_settings(
    mirrors: &Mirrors,
    image: &Image,
    name: &str,
    configs: &[Config],
) -> Result<TopicSettings, String> {
    let source = source_settings(configs);
    if source.iter().any(|(name, value, _)| *name == COPY_OF && *value == mirrors.node.cluster_id) {
        let why =
            "the source still mirrors it from this cluster; promote it there first, or exclude it";
        return Err(why.to_owned());
    }
    let local = image.topic(name).map(|topic| &topic.given);
    settings_of_copy(&source, local).map_err(|failure| failure.message)
}

/// The copies that are missing from the source's metadata.
#[derive(Default)]
pub(super) struct Absent {
    /// All of the source's brokers say that these do not exist.
    pub(super) deleted: BTreeSet<Arc<str>>,
    hidden: Vec<Arc<str>>,
}

pub(super) async fn absent(
    client: &mut Client,
    image: &Image,
    mirror: &str,
) -> Result<Absent, String> {
    const UNKNOWN_TOPIC: i16 = 3;
    let copies = image.topics_of_mirror(mirror).filter(|(_, it)| it.phase == MirrorPhase::Copying);
    let mut names: Vec<_> = copies.map(|(topic, _)| Arc::clone(&topic.name)).collect();
    names.retain(|name| !client.cluster.topics.contains_key(name));
    let (brokers, mut denials) = (client.brokers(), BTreeMap::<String, usize>::new());
    let calls: Vec<_> = names.chunks(DESCRIBED_MAX).map(DescribeConfigs::Topics).collect();
    for broker in &brokers {
        for (name, configs) in client.call_all(*broker, &calls).await?.into_iter().flatten() {
            *denials.entry(name).or_default() += usize::from(configs == Err(UNKNOWN_TOPIC));
        }
    }
    let (deleted, hidden): (Vec<_>, _) =
        names.iter().cloned().partition(|name| denials.get(&**name) == Some(&brokers.len()));
    Ok(Absent { deleted: deleted.into_iter().collect(), hidden })
}

impl Absent {
    fn report(self, mirror: &str, findings: &mut Findings) {
        if !self.deleted.is_empty() {
            findings.warnings.push(format!(
                "the source has deleted {}; the copy is kept and can be promoted, and `tidemark \
                 mirror resync {mirror} TOPIC` deletes it",
                some_of(self.deleted)
            ));
        }
        if !self.hidden.is_empty() {
            findings.problems.push(format!(
                "{}: the source does not describe it; grant the ACLs `Read` and `DescribeConfigs` there",
                some_of(self.hidden)
            ));
        }
    }
}

/// Creates and changes topics as the client's metadata says. One that fails does not stop the others.
pub(super) async fn follow(
    mirrors: &Mirrors,
    mirror: &str,
    client: &mut Client,
    adopts: bool,
) -> Result<Findings, String> {
    mirrors.node.await_formed(TIMEOUT_MS_MAX).await.map_err(|failure| failure.message)?;
    let (node, image, cluster) = (&mirrors.node, mirrors.node.image(), Arc::clone(&client.cluster));
    let config = &image.require_mirror(mirror).map_err(|failure| failure.message)?.config;
    let mut topics: BTreeMap<_, _> = selected(&cluster, config).collect();
    topics.retain(|name, _| {
        let local = image.topic(name).and_then(|topic| image.mirror_state(topic.id));
        let is_promoted =
            local.is_some_and(|it| it.mirror == mirror && it.phase == MirrorPhase::Promoted);
        adopts || !(is_promoted || image.is_deleted_after_promotion(mirror, name))
    });
    let copies = image.topics_of_mirror(mirror);
    topics.extend(copies.filter_map(|(topic, _)| cluster.topics.get_key_value(&topic.name)));
    let names: Vec<_> = topics.keys().copied().cloned().collect();
    let (mut described, mut changes) = (describe(client, &names).await?, Vec::new());
    let mut failed: BTreeMap<String, Vec<Arc<str>>> = BTreeMap::new();
    let (mut findings, mut created, mut altered) =
        (Findings::default(), Vec::new(), BTreeMap::new());
    for (name, source) in topics {
        let Some(configs) = described.remove(&**name) else { continue };
        let inherited = inherited(&image, configs.as_deref().unwrap_or_default());
        let given = configs.and_then(|it| mirrored_settings(mirrors, &image, name, &it));
        let Ok(given) = given.map_err(|why| failed.entry(why).or_default().push(Arc::clone(name)))
        else {
            continue;
        };
        let state = image.topic(name).and_then(|topic| image.mirrored(topic.id));
        // The source has been upgraded to a version with topic ids.
        let source_id = source.id.filter(|_| state.is_none_or(|state| state.source_id.is_some()));
        let topic = new_copy(node, name, source, given.clone());
        let mut follow =
            FollowTopic::new(mirror.to_owned(), (topic, source_id), adopts, node.clock.wall_ms());
        follow.inherited = inherited;
        let change = ChangeMirror::Follow(follow);
        match image.has_mirror_change(&change) {
            Ok(true) => {}
            Ok(false) if state.is_some() => {
                altered.insert(Arc::clone(name), Alteration { given, change });
            }
            Ok(false) => {
                created.push(Arc::clone(name));
                changes.push(change);
            }
            Err(failure) => findings.problems.push(failure.message),
        }
    }
    if image.topics_of_mirror(mirror).next().is_some() {
        confirm_existence(client, &created).await?;
    }
    let confirmed = confirm_settings(mirrors, &image, client, &altered).await;
    if confirmed.is_ok() {
        changes.extend(altered.into_values().map(|it| it.change));
    }
    let submitted = stream::iter(changes).map(|change| mirrors.submit(change));
    let outcomes: Vec<_> = submitted.buffered(CHANGES_IN_FLIGHT).collect().await;
    note_epochs(mirrors, mirror, &cluster).await?;
    confirmed?;
    findings.problems.extend(outcomes.into_iter().filter_map(|it| Some(it.err()?.message)));
    let failed = failed.into_iter().map(|(why, names)| format!("{}: {why}", some_of(names)));
    findings.problems.extend(failed);
    absent(client, &image, mirror).await?.report(mirror, &mut findings);
    Ok(findings)
}

/// Stores how high the source's leader epochs are, because a forced promotion cannot ask.
async fn note_epochs(
    mirrors: &Mirrors,
    mirror: &str,
    cluster: &SourceCluster,
) -> Result<(), String> {
    let image = mirrors.node.image();
    let highest = image.topics_of_mirror(mirror).filter_map(|(topic, _)| {
        let epochs = cluster.topics.get(&topic.name)?.partitions.iter().map(|it| it.leader_epoch);
        Some((topic.id, epochs.max()?.try_into().ok()?))
    });
    for some in highest.collect::<Vec<_>>().chunks(NOTED_MAX) {
        let stored = mirrors.store(FactChange::SourceEpochs(some.to_vec())).await;
        stored.map_err(|failure| format!("cannot store the source's leader epochs: {failure}"))?;
    }
    Ok(())
}

fn new_copy(node: &Node, name: &str, source: &SourceTopic, given: TopicSettings) -> CreateTopic {
    CreateTopic {
        name: name.to_owned(),
        id: TopicId(node.tasks.random_id().into_bytes()),
        partitions: source.partitions.len().try_into().unwrap_or(u32::MAX),
        replication_factor: node.default_replicas(),
        settings: settings::understood(&given),
        seed: node.tasks.random_seed(),
        validate_only: false,
        given: Some(given),
        replicas: Vec::new(),
    }
}

/// A change of an existing copy, and the settings that it gives it.
struct Alteration {
    given: TopicSettings,
    change: ChangeMirror,
}

/// An outdated broker may still have a topic that was deleted at the source, and then here.
async fn confirm_existence(client: &mut Client, names: &[Arc<str>]) -> Result<(), String> {
    if names.is_empty() {
        return Ok(());
    }
    let has_all = async |mut client: Client| {
        Ok(describe(&mut client, names).await?.values().all(Result::is_ok))
    };
    client.confirm(&format!("new topics {}", some_of(names)), has_all).await
}

async fn confirm_settings(
    mirrors: &Mirrors,
    image: &Image,
    client: &mut Client,
    altered: &BTreeMap<Arc<str>, Alteration>,
) -> Result<(), String> {
    if altered.is_empty() {
        return Ok(());
    }
    let names: Vec<_> = altered.keys().cloned().collect();
    let has_same = async |mut client: Client| {
        let described = describe(&mut client, &names).await?;
        let given = |name: &str| {
            mirrored_settings(mirrors, image, name, described.get(name)?.as_ref().ok()?).ok()
        };
        Ok(altered.iter().all(|(name, it)| given(name).as_ref() == Some(&it.given)))
    };
    client.confirm(&format!("settings of {}", some_of(&names)), has_same).await
}

/// Records in the metadata when topics were complete, for later leaders: that an adopted topic has
/// caught up, and from when on a compacted one may miss tombstones.
pub(super) async fn note_completeness(mirrors: &Mirrors, mirror: &str) {
    let (image, now_ms) = (mirrors.node.image(), mirrors.node.clock.wall_ms());
    let due = image.topics_of_mirror(mirror).filter(|(topic, state)| {
        let interval_ms = topic.config.delete_retention_ms / NOTES_PER_RETENTION;
        let is_old = |ms: i64| ms.saturating_add_unsigned(interval_ms) <= now_ms;
        state.complete_ms.is_none_or(|ms| topic.config.cleanup_policy.compact && is_old(ms))
    });
    let due: Vec<_> = due.map(|(topic, _)| (topic.id, topic.partition_count())).collect();
    if due.is_empty() {
        return;
    }
    let progress = gather(mirrors, mirror).await.partitions;
    let complete = |(topic_id, partitions): (TopicId, u32)| {
        let of = |partition| progress.get(&TopicPartition { topic_id, partition })?.complete_ms;
        Some((topic_id, (0..partitions).map(of).min().flatten()?))
    };
    let topics = due.into_iter().filter_map(complete).take(NOTED_MAX).collect();
    // The next round tries again.
    drop(mirrors.submit(ChangeMirror::Complete { topics }).await);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_platform_topic_is_copied_only_if_a_pattern_names_it() {
        for (patterns, is_copied) in
            [(&[][..], false), (&["*"], false), (&["*", "__amazon*"], true)]
        {
            let mut config = MirrorConfig::default();
            config.topics = patterns.iter().map(|it| (*it).to_owned()).collect();
            assert_eq!(is_selected(&config, "__amazon_msk_canary"), is_copied, "{patterns:?}");
            assert!(is_selected(&config, "_confluent-ksql-default__command_topic"));
            assert!(!is_selected(&config, AUDIT_TOPIC_ALIAS));
        }
    }
}
