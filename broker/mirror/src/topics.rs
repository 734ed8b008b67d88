//! Keeps a mirror's topics, their settings and their partition counts like those of the source.

mod plan;

use std::{collections::BTreeMap, sync::Arc};

use futures_util::{StreamExt as _, stream};
use tidemark_controller::{
    ChangeMirror, Image, MirrorPhase, SourceSetting, mirror_facts::FactChange,
};
use tidemark_mirror_core::{
    kafka::{Config, DescribeConfigs, SourceCluster, SourceTopic, code},
    rights::Right,
    verdict::{Finding, Kind},
};
use tidemark_node::TIMEOUT_MS_MAX;
use tidemark_protocol::{
    TopicId, TopicPartition, ids::AUDIT_TOPIC_ALIAS, is_internal_topic, messages::MirrorConfig,
    wildcard,
};

pub(crate) use self::plan::mirrored_settings;
use self::plan::{Alteration, Identity, Planner, Step};
use crate::{
    Mirrors,
    client::{Client, DESCRIBED_MAX},
    connection::error_name,
    progress::gather,
    some_of,
    supervisor::CHANGES_IN_FLIGHT,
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
) -> Result<BTreeMap<String, Result<Vec<Config>, Finding>>, String> {
    let explain = |name: &str, error| {
        let (kind, why) = match error {
            code::TOPIC_AUTHORIZATION_FAILED => {
                (Kind::TopicDenied, "grant the ACL `DescribeConfigs` there".to_owned())
            }
            error => (Kind::Unavailable, error_name(error)),
        };
        kind.of_topic(name, format!("the source does not tell its settings; {why}"))
    };
    let mut described = BTreeMap::new();
    for (name, configs) in client.topic_settings(names).await? {
        if configs == Err(code::TOPIC_AUTHORIZATION_FAILED) {
            client.missing_rights.add(Right::DescribeTopicConfigs, &name);
        }
        let configs = configs.map_err(|error| explain(&name, error));
        described.insert(name, configs);
    }
    Ok(described)
}

pub(super) fn source_settings(configs: &[Config]) -> Vec<SourceSetting<'_>> {
    let known = configs.iter().filter_map(|it| Some((it, it.value.as_deref()?)));
    known.map(|(it, value)| (it.name.as_str(), value, it.is_default)).collect()
}

/// Why a copy is missing from the source's metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Absence {
    Deleted,
    Denied,
    /// The source's brokers disagree.
    Unclear,
}

impl Absence {
    /// `errors` has what each broker says when it is asked for the topic. A verdict needs all
    /// brokers to agree.
    fn of(errors: &[Option<i16>]) -> Self {
        const UNKNOWN_TOPIC: i16 = 3;
        let all_say = |code| !errors.is_empty() && errors.iter().all(|it| *it == Some(code));
        if all_say(UNKNOWN_TOPIC) {
            Self::Deleted
        } else if all_say(code::TOPIC_AUTHORIZATION_FAILED) {
            Self::Denied
        } else {
            Self::Unclear
        }
    }
}

pub(super) type Absent = BTreeMap<Arc<str>, Absence>;

pub(super) async fn absent(
    client: &mut Client,
    image: &Image,
    mirror: &str,
) -> Result<Absent, String> {
    let copies = image.topics_of_mirror(mirror).filter(|(_, it)| it.phase == MirrorPhase::Copying);
    let mut names: Vec<_> = copies.map(|(topic, _)| Arc::clone(&topic.name)).collect();
    names.retain(|name| !client.cluster.topics.contains_key(name));
    let calls: Vec<_> = names.chunks(DESCRIBED_MAX).map(DescribeConfigs::Topics).collect();
    let mut responses = Vec::new();
    for broker in client.brokers() {
        let described = client.call_all(broker, &calls).await?.into_iter().flatten();
        responses.push(described.collect::<BTreeMap<_, _>>());
    }
    let explain = |name: &Arc<str>| {
        let errors =
            responses.iter().map(|response| response.get(&**name)?.as_ref().err().copied());
        (Arc::clone(name), Absence::of(&errors.collect::<Vec<_>>()))
    };
    Ok(names.iter().map(explain).collect())
}

pub(super) fn describe_absent(absent: &Absent, mirror: &str) -> Vec<Finding> {
    let undescribed =
        "the source does not describe it; grant the ACLs `Read` and `DescribeConfigs` there";
    let deleted = format!(
        "the source has deleted {}; the copy is kept and can be promoted, and `tidemark mirror resync \
         {mirror} TOPIC` deletes it",
        some_of(absent.iter().filter(|(_, it)| **it == Absence::Deleted).map(|(name, _)| name))
    );
    let describe = |(name, absence): (&Arc<str>, &Absence)| match absence {
        Absence::Deleted => Kind::Caveat.naming(name, &*deleted),
        Absence::Denied => Kind::TopicDenied.of_topic(name, undescribed),
        Absence::Unclear => Kind::Unavailable.of_topic(name, undescribed),
    };
    absent.iter().map(describe).collect()
}

/// What [`follow`] does about a difference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pass {
    Follow,
    /// It also makes existing topics copies.
    Adopt,
    /// It changes nothing.
    Preview,
}

/// The source's topics that a mirror follows: its copies, and those that are selected and not promoted.
fn followed<'a>(
    image: &Image,
    mirror: &str,
    (cluster, config): (&'a SourceCluster, &'a MirrorConfig),
    pass: Pass,
) -> BTreeMap<&'a Arc<str>, &'a SourceTopic> {
    let mut topics: BTreeMap<_, _> = selected(cluster, config).collect();
    topics.retain(|name, _| pass == Pass::Adopt || !is_promoted(image, mirror, name));
    let copies = image.topics_of_mirror(mirror);
    topics.extend(copies.filter_map(|(topic, _)| cluster.topics.get_key_value(&topic.name)));
    topics
}

/// Whether the mirror has promoted a topic of this name, which it then leaves alone.
pub(super) fn is_promoted(image: &Image, mirror: &str, name: &str) -> bool {
    let state = image.topic(name).and_then(|topic| image.mirror_state(topic.id));
    state.is_some_and(|state| state.mirror == mirror && state.phase == MirrorPhase::Promoted)
        || image.is_deleted_after_promotion(mirror, name)
}

/// Creates and changes topics as the client's metadata says. One that fails does not stop the others.
pub(super) async fn follow(
    mirrors: &Mirrors,
    mirror: &str,
    client: &mut Client,
    pass: Pass,
) -> Result<Vec<Finding>, String> {
    mirrors.node.await_formed(TIMEOUT_MS_MAX).await.map_err(|failure| failure.message)?;
    let node = &mirrors.node;
    let image = mirrors.node.image();
    let cluster = Arc::clone(&client.cluster);
    let config = &image.require_mirror(mirror).map_err(|failure| failure.message)?.config;
    let topics = followed(&image, mirror, (&cluster, config), pass);
    let names: Vec<_> = topics.keys().copied().cloned().collect();
    let mut described = describe(client, &names).await?;
    let planner = Planner {
        image: &image,
        own_id: &node.cluster_id,
        mirror,
        adopts: pass == Pass::Adopt,
        replication_factor: node.default_replicas(),
        now_ms: node.clock.wall_ms(),
    };
    let mut findings = Vec::new();
    let mut changes = Vec::new();
    let mut altered = BTreeMap::new();
    for (name, source) in topics {
        let Some(configs) = described.remove(&**name) else { continue };
        let id = TopicId(node.tasks.random_id().into_bytes());
        let identity = Identity { id, seed: node.tasks.random_seed() };
        match configs.and_then(|configs| planner.step(name, source, &configs, identity)) {
            Ok(Step::Keep) => {}
            Ok(Step::Begin(change)) => changes.push((Arc::clone(name), change)),
            Ok(Step::Alter(alteration)) => drop(altered.insert(Arc::clone(name), alteration)),
            Err(finding) => findings.push(finding),
        }
    }
    let created: Vec<_> = changes.iter().map(|(name, _)| Arc::clone(name)).collect();
    if pass == Pass::Preview {
        findings.extend(created.iter().map(|it| Kind::Behind.of_topic(it, "is not copied yet")));
        return Ok(findings);
    }
    if image.topics_of_mirror(mirror).next().is_some() {
        confirm_existence(client, &created).await?;
    }
    let confirmed = confirm_settings(mirrors, &image, client, &altered).await;
    if confirmed.is_ok() {
        changes.extend(altered.into_iter().map(|(name, it)| (name, it.change)));
    }
    let (names, changes): (Vec<_>, Vec<_>) = changes.into_iter().unzip();
    let submitted = stream::iter(changes).map(|change| mirrors.submit(change));
    let outcomes: Vec<_> = submitted.buffered(CHANGES_IN_FLIGHT).collect().await;
    note_epochs(mirrors, mirror, &cluster).await?;
    confirmed?;
    // The metadata may have changed since the decision, so the next round may succeed.
    let failed = names.iter().zip(outcomes).filter_map(|(name, it)| Some((name, it.err()?)));
    findings.extend(failed.map(|(name, it)| Kind::Unavailable.naming(name, it.message)));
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
        let epochs = cluster
            .topics
            .get(&topic.name)?
            .partitions
            .iter()
            .map(|partition| partition.leader_epoch);
        Some((topic.id, epochs.max()?.try_into().ok()?))
    });
    for some in highest.collect::<Vec<_>>().chunks(NOTED_MAX) {
        let stored = mirrors.store(FactChange::SourceEpochs(some.to_vec())).await;
        stored.map_err(|failure| format!("cannot store the source's leader epochs: {failure}"))?;
    }
    Ok(())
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
            let configs = described.get(name)?.as_ref().ok()?;
            mirrored_settings(&mirrors.node.cluster_id, image, name, configs).ok()
        };
        Ok(altered.iter().all(|(name, alteration)| given(name).as_ref() == Some(&alteration.given)))
    };
    client.confirm(&format!("settings of {}", some_of(&names)), has_same).await
}

/// Records in the metadata when topics were complete, for later leaders: that an adopted topic has
/// caught up, and from when on a compacted one may miss tombstones.
pub(super) async fn note_completeness(mirrors: &Mirrors, mirror: &str) {
    let image = mirrors.node.image();
    let now_ms = mirrors.node.clock.wall_ms();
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
    fn a_topic_counts_as_deleted_only_if_every_broker_says_so() {
        let (unknown, denied) = (Some(3), Some(code::TOPIC_AUTHORIZATION_FAILED));
        assert_eq!(Absence::of(&[unknown, unknown]), Absence::Deleted);
        assert_eq!(Absence::of(&[denied, denied]), Absence::Denied);
        for errors in [&[unknown, None][..], &[unknown, denied], &[]] {
            assert_eq!(Absence::of(errors), Absence::Unclear, "{errors:?}");
        }
    }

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
