//! What the metadata shows about partitions: their problems, and advice on their placement.

use std::{collections::BTreeSet, fmt};

use tidemark_controller::Partition;
use tidemark_protocol::{PartitionIndex, ids::AUDIT_TOPIC, is_internal_topic, quantity};

use crate::{Evidence, Members, Rights, Topic};

/// With fewer replicas, the loss of a broker stops writes or leaves them on one disk.
const REPLICAS_MIN: usize = 3;
/// Most partitions that one finding names, and most topics that get the same advice.
const NAMED_MAX: usize = 5;
/// Most obstacles to elections that are listed.
const OBSTACLES_MAX: usize = 3;

/// A partition with its topic.
#[derive(Clone, Copy)]
struct Located<'a> {
    topic: Topic<'a>,
    index: PartitionIndex,
    state: &'a Partition,
}

impl fmt::Display for Located<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.topic.name, self.index)
    }
}

/// The most serious problem of a partition.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Trouble {
    Leaderless,
    ReadOnly,
    BelowMinIsr,
    UnderReplicated,
}

impl Trouble {
    const ALL: [Self; 4] =
        [Self::Leaderless, Self::ReadOnly, Self::BelowMinIsr, Self::UnderReplicated];

    fn of(partition: Located<'_>, members: &Members) -> Option<Self> {
        let Partition { replicas, isr, adding, leader, .. } = partition.state;
        let leader = leader.and_then(|id| members.broker(id));
        let Some(leader) = leader.filter(|leader| !leader.fenced && !leader.shutting_down) else {
            return Some(Self::Leaderless);
        };
        if leader.read_only {
            Some(Self::ReadOnly)
        } else if isr.len() < usize::from(partition.topic.min_insync_replicas).min(replicas.len()) {
            Some(Self::BelowMinIsr)
        } else {
            let is_missing = |id| !isr.contains(id) && !adding.contains(id);
            replicas.iter().any(is_missing).then_some(Self::UnderReplicated)
        }
    }

    const fn description(self) -> &'static str {
        match self {
            Self::Leaderless => "without a leader, cannot be read or written",
            Self::ReadOnly => "read-only, because the leader's disk has failed",
            Self::BelowMinIsr => {
                "with fewer in-sync replicas than min_insync_replicas, rejecting writes with acks=all"
            }
            Self::UnderReplicated => "under-replicated",
        }
    }
}

fn partitions_of(topic: Topic<'_>) -> impl Iterator<Item = Located<'_>> {
    (0..).zip(topic.partitions).map(move |(index, state)| Located { topic, index, state })
}

/// All partitions but that of the audit topic, which is in no list of topics.
fn listed<'a>(evidence: &Evidence<'a>) -> impl Iterator<Item = Located<'a>> {
    let topics = evidence.topics.iter().filter(|topic| topic.name != AUDIT_TOPIC);
    topics.copied().flat_map(partitions_of)
}

pub(crate) fn problems(evidence: &Evidence<'_>, rights: Rights<'_>) -> Vec<String> {
    let members = &evidence.members;
    let troubled: Vec<_> = listed(evidence)
        .filter_map(|partition| Some((Trouble::of(partition, members)?, partition)))
        .collect();
    let with = |wanted: Trouble| {
        let found = troubled.iter().filter(move |(trouble, _)| *trouble == wanted);
        found.map(|(_, partition)| *partition)
    };
    let mut problems = Vec::new();
    for trouble in Trouble::ALL {
        problems.extend(list(with(trouble), trouble.description(), rights));
    }
    if members.open_brokers().count() >= REPLICAS_MIN {
        problems.extend(thin_internal_topics(evidence));
    }
    problems.extend(obstacles(evidence, with(Trouble::Leaderless), rights));
    let lost = with(Trouble::Leaderless).filter(|partition| {
        let Partition { replicas, isr, elr, .. } = partition.state;
        isr.is_empty() && elr.is_empty() && matches!(replicas[..], [id] if members.is_unfenced(id))
    });
    if let Some(lost) = list(lost, "lost the only replica with its data directory", rights) {
        problems.push(format!(
            "{lost}; `tidemark partition elect --unclean` continues with the records that the \
             broker has now"
        ));
    }
    let audit = evidence.topics.iter().filter(|topic| topic.name == AUDIT_TOPIC);
    let mut troubles = audit.copied().flat_map(partitions_of).map(|one| Trouble::of(one, members));
    if troubles.any(|trouble| !matches!(trouble, None | Some(Trouble::UnderReplicated))) {
        problems.push(format!(
            "audit events cannot be stored; see `tidemark partition describe {AUDIT_TOPIC}`"
        ));
    }
    problems
}

/// The different reasons why these partitions have no leader, each with one partition.
fn obstacles<'a>(
    evidence: &Evidence<'_>,
    leaderless: impl Iterator<Item = Located<'a>>,
    rights: Rights<'_>,
) -> Vec<String> {
    let mut reasons = BTreeSet::new();
    let explained = leaderless.filter_map(|partition| {
        let obstacle = evidence.obstacles.iter().find(|obstacle| {
            *obstacle.topic == *partition.topic.name && obstacle.partition == partition.index
        })?;
        let is_shown = (rights.may_describe)(&obstacle.topic) && reasons.insert(&obstacle.reason);
        is_shown.then_some((partition, &obstacle.reason))
    });
    let describe = |(partition, reason): (Located<'_>, &String)| {
        let replicas = partition.state.replicas.iter();
        let fenced = replicas.filter(|id| !evidence.members.is_unfenced(**id));
        let fenced: Vec<_> = fenced.map(ToString::to_string).collect();
        let start = match &fenced[..] {
            [] => String::new(),
            [id] => format!("start broker {id} (if it is running, read its log), or "),
            ids => format!(
                "start brokers {} (if they are running, read their logs), or ",
                ids.join(", ")
            ),
        };
        format!(
            "no leader can be elected for {partition}: {reason}; {start}see `tidemark partition \
             elect {partition} --unclean --dry-run`"
        )
    };
    explained.take(OBSTACLES_MAX).map(describe).collect()
}

/// Internal topics that were created when there were fewer brokers. They hold the offsets of all groups,
/// or all transactions. The controller adds replicas once three brokers are open.
fn thin_internal_topics(evidence: &Evidence<'_>) -> Vec<String> {
    let wanted = evidence.members.open_brokers().count().min(REPLICAS_MIN);
    let describe = |Topic { name, partitions, .. }: &Topic<'_>| {
        let replicas = partitions.iter().map(|state| state.target_replicas().count()).min()?;
        (replicas < wanted).then(|| {
            format!(
                "{name} has {} and could have {wanted}; `tidemark partition move {name} \
                 --replication-factor {wanted}` adds them",
                quantity::counted(replicas as u64, "replica")
            )
        })
    };
    let listed = evidence.topics.iter().filter(|topic| topic.name != AUDIT_TOPIC);
    listed.filter(|topic| is_internal_topic(topic.name)).filter_map(describe).collect()
}

pub(crate) fn advice(evidence: &Evidence<'_>, rights: Rights<'_>) -> Vec<String> {
    let mut notes = changes(evidence);
    if evidence.members.open_brokers().count() < REPLICAS_MIN {
        notes.extend(thin_internal_topics(evidence));
    }
    notes.extend(redundancy(evidence, rights));
    notes.extend(weak_acknowledgements(evidence, rights));
    notes
}

/// Moves, drains, shutdowns, and leaderships that have not returned yet.
fn changes(evidence: &Evidence<'_>) -> Vec<String> {
    let count = |holds: &dyn Fn(&Partition) -> bool| {
        listed(evidence).filter(|partition| holds(partition.state)).count() as u64
    };
    let mut notes = Vec::new();
    if let moving @ 1.. = count(&Partition::is_reassigning) {
        let moving = quantity::counted(moving, "partition");
        notes.push(format!("{moving} moving; `tidemark partition move` shows the progress"));
    }
    for broker in evidence.members.brokers.iter().filter(|broker| !broker.fenced) {
        if broker.draining {
            let held = count(&|state| state.replicas.contains(&broker.id));
            let held = quantity::counted(held, "replica");
            notes.push(format!("broker {} is draining, {held} left", broker.id));
        }
        if broker.shutting_down {
            notes.push(format!("broker {} is stopping", broker.id));
        }
    }
    let is_led_by_another = |state: &Partition| {
        let in_sync = state.target_replicas().next().filter(|id| state.isr.contains(id));
        in_sync.zip(state.leader).is_some_and(|(preferred, leader)| preferred != leader)
    };
    if let displaced @ 1.. = count(&is_led_by_another) {
        notes.push(format!(
            "{} not led by the preferred leader; `tidemark partition elect` restores it",
            quantity::counted(displaced, "partition")
        ));
    }
    notes
}

/// Partitions that survive fewer failures than the cluster's brokers and racks would allow.
fn redundancy(evidence: &Evidence<'_>, rights: Rights<'_>) -> Vec<String> {
    let members = &evidence.members;
    let has_enough_brokers = members.open_brokers().count() >= REPLICAS_MIN;
    // An internal topic with too few replicas is a problem, not a note.
    let thin = listed(evidence).filter(|partition| {
        has_enough_brokers
            && partition.state.target_replicas().count() < REPLICAS_MIN
            && !is_internal_topic(partition.topic.name)
    });
    let thin = list(thin, &format!("with fewer than {REPLICAS_MIN} replicas"), rights).map(|thin| {
        format!(
            "{thin}; `tidemark partition move TOPIC --replication-factor {REPLICAS_MIN}` adds them"
        )
    });
    let open_racks: BTreeSet<_> = members.open_brokers().map(|broker| &broker.rack).collect();
    let crowded = listed(evidence).filter(|partition| {
        let replicas = || partition.state.target_replicas();
        let racks: BTreeSet<_> =
            replicas().filter_map(|id| members.broker(id)).map(|broker| &broker.rack).collect();
        racks.len() < replicas().count() && !open_racks.is_subset(&racks)
    });
    let crowded = list(crowded, "in fewer racks than possible", rights)
        .map(|crowded| format!("{crowded}; `tidemark partition balance` spreads the replicas"));
    thin.into_iter().chain(crowded).collect()
}

/// Topics that have a partition with three replicas, and a minimum ISR of 1.
fn weak_acknowledgements(evidence: &Evidence<'_>, rights: Rights<'_>) -> Vec<String> {
    let mut weak = evidence.topics.iter().filter(|topic| {
        topic.name != AUDIT_TOPIC
            && topic.min_insync_replicas < 2
            && topic.partitions.iter().any(|state| state.target_replicas().count() >= REPLICAS_MIN)
            && (rights.may_describe)(topic.name)
    });
    let advice = |Topic { name, .. }: &Topic<'_>| {
        format!(
            "writes to {name} are acknowledged with one replica in sync; `tidemark topic alter \
             {name} --set min_insync_replicas=2` requires two"
        )
    };
    let mut notes: Vec<_> = weak.by_ref().take(NAMED_MAX).map(advice).collect();
    if let more @ 1.. = weak.count() {
        notes.push(format!("the same holds for {}", quantity::counted(more as u64, "more topic")));
    }
    notes
}

/// Counts all of these partitions, and names the first that the caller may describe. `None` if there
/// are none.
fn list<'a>(
    partitions: impl Iterator<Item = Located<'a>>,
    state: &str,
    rights: Rights<'_>,
) -> Option<String> {
    let (visible, hidden): (Vec<_>, Vec<_>) =
        partitions.partition(|partition| (rights.may_describe)(partition.topic.name));
    let mut names: Vec<_> = visible.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    if visible.len() > NAMED_MAX {
        names.push(format!("and {} more", visible.len() - NAMED_MAX));
    }
    if !hidden.is_empty() {
        names.push(format!("{} in topics that you may not describe", hidden.len()));
    }
    let count = quantity::counted((visible.len() + hidden.len()) as u64, "partition");
    (!names.is_empty()).then(|| format!("{count} {state}: {}", names.join(", ")))
}
