//! Reports a cluster's health. The brokers compute the [`verdict`], without names. The other modules
//! describe its problems in detail, which also finds them on brokers of earlier releases.

mod backup;
mod balancing;
mod damage;
mod elections;
pub(crate) mod levels;
mod mirror;
mod nodes;
mod quorum;
mod redundancy;
mod topic_defaults;
mod verdict;

use futures_util::future::join_all;
use tidemark_protocol::{
    BrokerId, ErrorCode,
    ids::AUDIT_TOPIC,
    is_internal_topic,
    messages::{
        DescribeBrokerResponse, DescribeBucketRequest, LogDirDescription, MetadataResponse,
        PagedMetadataRequest, TopicMetadata,
    },
};
use tokio::time::Instant;

pub use self::verdict::HealthReport;
use crate::{
    admin::Admin,
    cluster::ATTEMPT_MIN,
    error::AdminError,
    placement::{self, Partition},
    quantity,
};

/// Most topics that the notes name for one piece of advice.
const ADVISED_TOPICS_MAX: usize = 5;
/// Replicas that internal topics should have, if there are as many brokers.
const INTERNAL_REPLICAS: usize = 3;
/// Free space on a disk below which there is a warning, in percent.
const DISK_FREE_PERCENT_MIN: u64 = 5;

/// A cluster's health. See [`Admin::health`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// What is wrong or unknown, each in a sentence that names brokers or partitions. Empty: the cluster is healthy.
    pub problems: Vec<String>,
    /// Moves, drains and advice: no problems.
    pub notes: Vec<String>,
    pub brokers: usize,
    pub topics: usize,
    pub partitions: usize,
}

impl Admin {
    /// Reports whether the cluster serves its clients. [`Self::health_report`] also tells a known problem
    /// from missing evidence.
    ///
    /// # Errors
    /// When no broker answers, or the user may not describe the cluster. A broker that does not answer is a
    /// problem in the list.
    pub async fn health(&self) -> Result<Health, AdminError> {
        Ok(self.health_report().await?.health)
    }

    /// Like [`Self::health`], with the verdict.
    ///
    /// # Errors
    /// As for [`Self::health`].
    pub async fn health_report(&self) -> Result<HealthReport, AdminError> {
        let call = &self.begin_call();
        let (metadata, mut problems) = metadata(call).await?;
        problems.extend(cluster_problems(&metadata));
        problems.extend(elections::reasons(call, &metadata).await);
        problems.extend(nodes::lost_only_replicas(&metadata));
        let serving = metadata.brokers.iter().filter(|broker| !broker.fenced);
        let brokers = join_all(serving.map(|broker| broker_state(call, broker.id)));
        let (quorum, backup) = (
            quorum::problems(call, &metadata),
            call.backup_of(&metadata, DescribeBucketRequest::default()),
        );
        let copies = call.copies_of(&metadata);
        let inactive = Box::pin(async {
            let (levels, defaults, balancing) = tokio::join!(
                levels::notes(call, &metadata),
                topic_defaults::notes(call, &metadata),
                balancing::notes(call, &metadata)
            );
            [levels, defaults, balancing].concat()
        });
        // A broker responds in order, so the requests that may wait for a controller come last.
        let mirrors = call.mirrors_of(&metadata);
        let (brokers, findings, backup, copies, quorum, mirrors, inactive) = tokio::join!(
            brokers,
            call.health_findings(&metadata),
            backup,
            copies,
            quorum,
            mirrors,
            inactive
        );
        let (mut damaged, mut unknown) = (Vec::new(), Vec::new());
        for state in brokers {
            let state = state?;
            problems.extend(state.problems);
            damaged.extend(state.damage);
            unknown.extend(state.silence);
        }
        problems.extend(quorum);
        if problems.is_empty() && unknown.is_empty() {
            problems.extend(audit_problem(call).await);
        }
        // Any other problem may keep followers silent, or their brokers from answering.
        // A broker that reports its damage also repairs it, or names the cure.
        if problems.is_empty() && unknown.is_empty() && damaged.is_empty() {
            problems.extend(damage::problem(call, &metadata).await);
        }
        problems.extend(damaged);
        // A broker that refuses has refused to describe itself too, which is a problem already.
        let (backup_problems, backup_notes) = backup::describe(backup.unwrap_or_default());
        let mirrors = mirrors.unwrap_or_default();
        problems.extend(backup_problems);
        problems.extend(mirrors.iter().flat_map(mirror::problems));
        let more_notes = backup_notes.into_iter().chain(mirrors.iter().map(mirror::note));
        let health = Health {
            problems,
            notes: notes(&metadata)
                .into_iter()
                .chain(more_notes)
                .chain(inactive)
                .chain(copies)
                .collect(),
            brokers: metadata.brokers.len(),
            topics: metadata.topics.len(),
            partitions: metadata.topics.iter().map(|topic| topic.partitions.len()).sum(),
        };
        Ok(HealthReport::new(health, unknown, findings))
    }
}

/// The metadata, and the reason if it lacks the topics.
async fn metadata(call: &Admin) -> Result<(MetadataResponse, Vec<String>), AdminError> {
    Ok(match call.whole_cluster_once().await {
        Ok(metadata) => (metadata, Vec::new()),
        // A node without metadata describes no topics, and that is the time to ask for health.
        Err(error) if error.code() == Some(ErrorCode::NotReady) => {
            (call.metadata(Some(Vec::new())).await?, vec![error.to_string()])
        }
        Err(error) if Instant::now() + ATTEMPT_MIN > call.deadline() => return Err(error),
        Err(_) => (call.whole_cluster().await?, Vec::new()),
    })
}

/// The audit topic is in no list of topics. While a broker is down, that is the problem to report.
async fn audit_problem(admin: &Admin) -> Option<String> {
    let topic = admin.audit_placement().await.ok()??;
    let partition = placement::partitions_of(&topic).pop()?;
    (partition.is_leaderless() || partition.is_below_min_isr()).then(|| {
        format!("audit events cannot be stored; see `tidemark partition describe {AUDIT_TOPIC}`")
    })
}

/// What one broker says about itself.
#[derive(Default)]
struct BrokerState {
    problems: Vec<String>,
    damage: Vec<String>,
    /// Why it says nothing.
    silence: Option<String>,
}

async fn broker_state(admin: &Admin, id: BrokerId) -> Result<BrokerState, AdminError> {
    // All are sent at once: a later one could be queued behind a request that waits for a controller.
    let ask = async {
        let (state, described, reported) = tokio::join!(
            admin.describe_broker(Some(id), false),
            admin.describe_disks(Some(id)),
            damage::reported(admin, id)
        );
        let problems = broker_problems(&state?, &described?.dirs);
        // Only the first two are retried, and they have found a broker that responds.
        let damage = match reported {
            Ok(reported) => reported,
            Err(_) => damage::reported(admin, id).await?,
        };
        Ok(BrokerState { problems, damage, silence: None })
    };
    ask.await.or_else(|error: AdminError| {
        if error.code() == Some(ErrorCode::NotAuthorized) {
            return Err(error);
        }
        let silence = Some(format!("broker {id} is not responding: {error}"));
        Ok(BrokerState { silence, ..BrokerState::default() })
    })
}

/// A kind of problem: which partitions have it, and its description.
type Kind<'a> = (&'a dyn Fn(&Partition) -> bool, &'static str);

fn cluster_problems(metadata: &MetadataResponse) -> Vec<String> {
    let mut problems = Vec::new();
    if metadata.controller_id.is_none() {
        problems.push(format!(
            "no active controller: topics cannot be created or changed; {}",
            quorum::LOST_MAJORITY_CURE
        ));
    }
    if metadata.brokers.is_empty() {
        problems.push("no broker has registered yet, so no topic can be created".to_owned());
    }
    for broker in metadata.brokers.iter().filter(|broker| broker.fenced) {
        problems.push(format!("broker {} is fenced and serves no requests", broker.id));
    }
    let partitions = placement::partitions(&metadata.topics);
    // Each partition counts under the first kind that holds.
    let kinds: [Kind<'_>; 4] = [
        (&Partition::is_leaderless, "without a leader, cannot be read or written"),
        (
            &|it| it.is_read_only(&metadata.brokers),
            "read-only, because the leader's disk has failed",
        ),
        (
            &Partition::is_below_min_isr,
            "with fewer in-sync replicas than min_insync_replicas, rejecting writes with acks=all",
        ),
        (&Partition::is_under_replicated, "under-replicated"),
    ];
    let mut found = kinds.map(|(_, says)| (says, Vec::new()));
    for partition in &partitions {
        if let Some(kind) = kinds.iter().position(|(is, _)| is(partition)) {
            found[kind].1.push(partition);
        }
    }
    for (says, such) in found.iter().filter(|(_, such)| !such.is_empty()) {
        let counted = quantity::counted(such.len() as u64, "partition");
        problems.push(format!("{counted} {says}: {}", placement::named(such)));
    }
    if open_brokers(metadata) >= INTERNAL_REPLICAS {
        problems.extend(metadata.topics.iter().filter_map(|it| too_few_replicas(metadata, it)));
    }
    problems
}

/// Moves, drains and advice: no problems.
fn notes(metadata: &MetadataResponse) -> Vec<String> {
    let mut notes = Vec::new();
    let partitions = placement::partitions(&metadata.topics);
    let moving = partitions.iter().filter(|it| it.is_moving()).count() as u64;
    if moving > 0 {
        let counted = quantity::counted(moving, "partition");
        notes.push(format!("{counted} moving; `tidemark partition move` shows the progress"));
    }
    for broker in &metadata.brokers {
        let held = partitions.iter().filter(|it| it.metadata.replicas.contains(&broker.id));
        if broker.draining && !broker.fenced {
            let held = quantity::counted(held.count() as u64, "replica");
            notes.push(format!("broker {} is draining, {held} left", broker.id));
        }
        if broker.shutting_down && !broker.fenced {
            notes.push(format!("broker {} is stopping", broker.id));
        }
    }
    let not_preferred = partitions.iter().filter(|it| it.is_led_by_another()).count() as u64;
    if not_preferred > 0 {
        let counted = quantity::counted(not_preferred, "partition");
        notes.push(format!(
            "{counted} not led by the preferred leader; `tidemark partition elect` restores it"
        ));
    }
    if open_brokers(metadata) < INTERNAL_REPLICAS {
        notes.extend(metadata.topics.iter().filter_map(|topic| too_few_replicas(metadata, topic)));
    }
    notes.extend(redundancy::notes(&metadata.brokers, &partitions));
    notes.extend(weak_acknowledgements(&metadata.topics));
    notes
}

/// An internal topic that was created when there were fewer brokers. It holds the offsets of all
/// groups or all transactions. The controller adds replicas once three brokers are open.
fn too_few_replicas(metadata: &MetadataResponse, topic: &TopicMetadata) -> Option<String> {
    let name = topic.name.trim_start_matches(PagedMetadataRequest::HIDDEN_PREFIX);
    let replicas = placement::partitions_of(topic).iter().map(|it| it.target().len()).min()?;
    let wanted = open_brokers(metadata).min(INTERNAL_REPLICAS);
    (is_internal_topic(name) && replicas < wanted).then(|| {
        let replicas = quantity::counted(replicas as u64, "replica");
        format!(
            "{name} has {replicas} and could have {wanted}; \
             `tidemark partition move {name} --replication-factor {wanted}` adds them"
        )
    })
}

fn open_brokers(metadata: &MetadataResponse) -> usize {
    metadata.brokers.iter().filter(|broker| !broker.fenced && !broker.draining).count()
}

/// Advice about topics that were given three replicas later, and kept a minimum ISR of 1.
fn weak_acknowledgements(topics: &[TopicMetadata]) -> Vec<String> {
    let is_weak = |it: &Partition| {
        !it.is_hidden() && it.target().len() >= INTERNAL_REPLICAS && it.min_isr() < 2
    };
    let mut weak = topics.iter().filter(|it| placement::partitions_of(it).iter().any(is_weak));
    let advice = |TopicMetadata { name, .. }: &TopicMetadata| {
        format!(
            "writes to {name} are acknowledged with one replica in sync; `tidemark topic alter \
             {name} --set min_insync_replicas=2` requires two"
        )
    };
    let mut notes: Vec<_> = weak.by_ref().take(ADVISED_TOPICS_MAX).map(advice).collect();
    if let more @ 1.. = weak.count() {
        notes.push(format!("the same holds for {}", quantity::counted(more as u64, "more topic")));
    }
    notes
}

fn broker_problems(broker: &DescribeBrokerResponse, dirs: &[LogDirDescription]) -> Vec<String> {
    let id = broker.id;
    let mut problems: Vec<String> = broker
        .not_ready_reasons
        .iter()
        .map(|reason| format!("broker {id} is not ready: {reason}"))
        .collect();
    for dir in dirs {
        let free = quantity::bytes(dir.disk_free_bytes);
        if dir.state != "ok" {
            let less = if dir.state == "full" { ", less than disk_reserve_bytes" } else { "" };
            problems.push(format!(
                "broker {id}: data directory {} is {} ({free} free{less})",
                dir.path, dir.state
            ));
        } else if dir.disk_free_bytes < dir.disk_total_bytes / 100 * DISK_FREE_PERCENT_MIN {
            problems.push(format!("broker {id}: only {free} free in {}", dir.path));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::{
        TopicId,
        messages::{BrokerMetadata, PartitionMetadata, TopicSettings},
    };

    use super::*;

    fn metadata(isr: Vec<BrokerId>, leader: Option<BrokerId>) -> MetadataResponse {
        let broker = |id, fenced| BrokerMetadata {
            id,
            host: "h".to_owned(),
            port: 1,
            rack: None,
            fenced,
            ..BrokerMetadata::default()
        };
        MetadataResponse {
            cluster_id: "c".to_owned(),
            controller_id: leader,
            broker_id: 1,
            metadata_index: 1,
            brokers: vec![broker(1, false), broker(2, leader.is_none())],
            topics: vec![TopicMetadata {
                name: "t".to_owned(),
                id: TopicId::ZERO,
                partitions: vec![PartitionMetadata {
                    leader,
                    leader_epoch: 0,
                    partition_epoch: 0,
                    replicas: vec![1, 2],
                    isr,
                    ..PartitionMetadata::default()
                }],
                settings: TopicSettings::new(),
            }],
        }
    }

    fn directory(state: &str, free: u64) -> LogDirDescription {
        LogDirDescription {
            path: "/data".to_owned(),
            state: state.to_owned(),
            disk_total_bytes: 100 << 30,
            disk_free_bytes: free << 30,
            topics: Vec::new(),
        }
    }

    fn broker(reasons: &[&str]) -> DescribeBrokerResponse {
        DescribeBrokerResponse {
            id: 1,
            cluster_id: "c".to_owned(),
            version: "0".to_owned(),
            uptime_ms: 0,
            not_ready_reasons: reasons.iter().map(ToString::to_string).collect(),
            topics: 0,
            partitions: 0,
            connections: 0,
            settings: Vec::new(),
        }
    }

    #[test]
    fn a_healthy_cluster_has_no_problems() {
        assert!(cluster_problems(&metadata(vec![1, 2], Some(1))).is_empty());
        assert!(broker_problems(&broker(&[]), &[directory("ok", 50)]).is_empty());
    }

    #[test]
    fn a_cluster_without_brokers_is_not_healthy() {
        let mut metadata = metadata(vec![], Some(1));
        (metadata.brokers, metadata.topics) = (Vec::new(), Vec::new());
        assert!(cluster_problems(&metadata)[0].starts_with("no broker has registered"));
    }

    #[test]
    fn missing_controller_leaders_replicas_and_brokers_are_named() {
        let problems = cluster_problems(&metadata(vec![], None)).join("\n");
        for says in [
            "no active controller",
            "broker 2 is fenced",
            "1 partition without a leader, cannot be read or written: t/0",
        ] {
            assert!(problems.contains(says), "{says} is missing in\n{problems}");
        }
        let thin = cluster_problems(&metadata(vec![1], Some(1)));
        assert_eq!(thin, ["1 partition under-replicated: t/0"]);
        let mut short = metadata(vec![1], Some(1));
        short.topics[0].settings.insert("min_insync_replicas".to_owned(), "2".to_owned());
        let short = cluster_problems(&short);
        assert_eq!(short.len(), 1);
        assert!(short[0].contains("than min_insync_replicas") && short[0].ends_with(": t/0"));
        let mut failed = metadata(vec![1], Some(1));
        failed.brokers[0].read_only = true;
        let failed = cluster_problems(&failed);
        assert_eq!(failed, ["1 partition read-only, because the leader's disk has failed: t/0"]);
    }

    #[test]
    fn moves_and_drains_are_notes_and_no_problems() {
        let mut metadata = metadata(vec![1, 2], Some(2));
        metadata.brokers[0].draining = true;
        let partition = &mut metadata.topics[0].partitions[0];
        partition.replicas.push(3);
        partition.adding = vec![3];
        partition.removing = vec![1];
        assert!(cluster_problems(&metadata).is_empty());
        let notes = notes(&metadata).join("\n");
        for says in ["1 partition moving", "broker 1 is draining, 1 replica left"] {
            assert!(notes.contains(says), "{says} is missing in\n{notes}");
        }
    }

    #[test]
    fn topics_from_before_the_cluster_grew_are_named_with_their_cure() {
        let mut metadata = metadata(vec![1], Some(1));
        let mut tells = |name: &str, brokers, replicas: &[BrokerId]| {
            let broker = metadata.brokers[0].clone();
            metadata.brokers =
                (1..=brokers).map(|id| BrokerMetadata { id, ..broker.clone() }).collect();
            metadata.topics[0].name = name.to_owned();
            metadata.topics[0].partitions[0].replicas = replicas.to_vec();
            metadata.topics[0].partitions[0].isr = replicas.to_vec();
            (cluster_problems(&metadata).join("\n"), notes(&metadata).join("\n"))
        };
        assert_eq!(tells("orders", 2, &[1]), Default::default());
        let (problem, note) = tells("orders", 3, &[1, 2]);
        assert!(problem.is_empty() && note.contains("fewer than 3 replicas: orders/0"), "{note}");
        assert_eq!(tells("__groups", 1, &[1]), Default::default());
        let (problem, note) = tells("__groups", 2, &[1]);
        assert!(problem.is_empty() && note.contains("1 replica and could have 2"), "{note}");
        let (few, _) = tells("__groups", 4, &[1]);
        let command = "tidemark partition move __groups --replication-factor 3";
        assert!(few.contains("1 replica and could have 3") && few.contains(command), "{few}");
        let (_, weak) = tells("orders", 3, &[1, 2, 3]);
        let command = "tidemark topic alter orders --set min_insync_replicas=2";
        assert!(weak.contains(command), "{weak}");
        let setting = ("min_insync_replicas".to_owned(), "2".to_owned());
        metadata.topics[0].settings.extend([setting]);
        assert_eq!(notes(&metadata), [""; 0]);
    }

    #[test]
    fn a_partition_is_named_while_it_could_span_another_rack() {
        let is_named = |racks: [&str; 3], is_last_fenced| {
            let mut metadata = metadata(vec![1, 2], Some(1));
            let broker = |(id, rack): (BrokerId, &str)| BrokerMetadata {
                id,
                rack: Some(rack.to_owned()),
                fenced: id == 3 && is_last_fenced,
                ..BrokerMetadata::default()
            };
            metadata.brokers = (1..).zip(racks).map(broker).collect();
            notes(&metadata).iter().any(|it| it.contains("in fewer racks than possible: t/0"))
        };
        assert!(is_named(["a", "a", "b"], false));
        assert!(!is_named(["a", "a", "b"], true));
        assert!(!is_named(["a", "a", "a"], false));
        assert!(!is_named(["a", "b", "c"], false));
    }

    #[test]
    fn unready_brokers_and_disks_with_problems_are_named() {
        let problems = broker_problems(
            &broker(&["recovering"]),
            &[directory("full", 50), directory("failed", 50), directory("ok", 1)],
        );
        assert_eq!(problems.len(), 4, "{problems:?}");
        assert!(problems[0].contains("recovering"));
        assert!(problems[3].contains("only 1.00 GiB free"));
    }
}
