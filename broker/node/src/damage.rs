//! Collects the damage on this node that is not repaired yet. Every report is made from this list.

use std::sync::Arc;

use tidemark_partitions::{
    TRANSACTIONS_TOPIC, loss_reports::Loss, problems::ProblemKind, view::PartitionView,
};
use tidemark_protocol::{TopicPartition, ids::AUDIT_TOPIC};

use crate::Node;

/// Most quarantined ranges that a message lists.
const RANGES_MAX: usize = 3;
/// Most producers that a message lists.
const PRODUCERS_MAX: usize = 32;

/// One problem of one replica. The order is that of reports.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    pub kind: ProblemKind,
    pub topic: Arc<str>,
    pub id: TopicPartition,
    /// The cause, and what is being done or has to be done.
    pub message: String,
}

impl Node {
    /// Whether `cluster health` would report damage on this node now. For the simulator.
    #[cfg(feature = "simulation")]
    pub fn reports_damage(&self) -> bool {
        !self.damage().is_empty()
    }

    /// All problems at this moment, the most serious first.
    pub fn damage(&self) -> Vec<Problem> {
        self.damage_among(&self.partitions.all())
    }

    /// The same, for a caller that has listed all partitions.
    pub fn damage_among(&self, views: &[Arc<PartitionView>]) -> Vec<Problem> {
        let (image, mut problems) = (self.image(), Vec::new());
        for view in views {
            let mut found = view.problems.all();
            if view.reader.damaged_from().is_some() {
                let has_peers = image.partition(view.id).is_some_and(|it| it.replicas.len() > 1);
                found.extend(corruption(view, has_peers).map(|it| (ProblemKind::Corrupt, it)));
                if view.reader.is_incomplete() {
                    let is_led = image.partition(view.id).is_some_and(|it| it.leader.is_some());
                    found.insert(ProblemKind::Incomplete, incompleteness(view, has_peers, is_led));
                }
            }
            found.extend(undecided(view).map(|it| (ProblemKind::UnconfirmedTransaction, it)));
            problems.extend(found.into_iter().map(|(kind, message)| Problem {
                kind,
                topic: Arc::clone(&view.topic),
                id: view.id,
                message,
            }));
        }
        for (id, failure) in self.partitions.open_failures() {
            let Some(topic) = image.topic_by_id(id.topic_id) else { continue };
            let message =
                format!("the log cannot be opened, and the broker keeps trying: {failure}");
            let (kind, topic) = (ProblemKind::Unopened, Arc::clone(&topic.name));
            problems.push(Problem { kind, topic, id, message });
        }
        for id in self.partitions.loss_reports.partitions() {
            let Some(topic) = image.topic_by_id(id.topic_id) else { continue };
            let message = format!(
                "the partition may lack records, because its only replica was incomplete when it was \
                 moved or copied: to accept the loss, delete the file `{}` in the data directory",
                Loss::Records.file_of(id)
            );
            let (kind, topic) = (ProblemKind::Incomplete, Arc::clone(&topic.name));
            problems.push(Problem { kind, topic, id, message });
        }
        problems.sort_unstable();
        problems
    }
}

fn corruption(view: &PartitionView, has_peers: bool) -> Option<String> {
    let ranges = view.reader.quarantined();
    let what = if let Some(last) = ranges.last() {
        let listed =
            ranges.iter().take(RANGES_MAX).map(|it| format!("{} to {}", it.start, it.end - 1));
        let more = (ranges.len() > RANGES_MAX).then(|| format!("and more up to {}", last.end - 1));
        let listed: Vec<_> = listed.chain(more).collect();
        format!("offsets {} are damaged and not served", listed.join(", "))
    } else {
        let from = view.reader.damaged_from().filter(|_| !view.reader.is_incomplete())?;
        format!("data from offset {from} is damaged on disk and intact only in memory")
    };
    let action = match (has_peers, ranges.last()) {
        (true, _) => "the broker repairs it from another replica; check the disk".to_owned(),
        (false, None) => {
            "there is no other replica: export the topic before this broker stops".into()
        }
        (false, Some(_)) if &*view.topic == AUDIT_TOPIC => {
            "there is no other replica, and searches of the audit log report the gap".into()
        }
        (false, Some(last)) => format!(
            "there is no other replica: restore the topic from a backup, or give up the records \
             below offset {} with `tidemark topic trim`",
            last.end
        ),
    };
    Some(format!("{what}{}; {action}", cause(view)))
}

fn incompleteness(view: &PartitionView, has_peers: bool, is_led: bool) -> String {
    let action = if has_peers && is_led {
        "the broker copies them from the leader; check the disk".to_owned()
    } else {
        let why = if has_peers {
            "there is no leader, so start every replica that is down. If none is complete"
        } else {
            "there is no other replica"
        };
        format!(
            "{why}: to accept the loss, delete the file `topics/{}/incomplete` in the data directory",
            view.name()
        )
    };
    let cause = view.reader.damage_cause();
    let cause = cause.as_deref().map_or("the journal or a state file was damaged", String::as_str);
    format!("the log may lack its newest records ({cause}); {action}")
}

/// Only on a leader: any other replica may yet be confirmed, and cannot end a transaction.
fn undecided(view: &PartitionView) -> Option<String> {
    let producers = view.unconfirmed.producers(view.leader_epoch(None).ok()?);
    if producers.is_empty() {
        return None;
    }
    let listed: Vec<_> = producers.iter().take(PRODUCERS_MAX).map(ToString::to_string).collect();
    let (listed, count) = (listed.join(","), producers.len());
    let which = if count == 1 {
        format!("producer {listed}")
    } else {
        format!("each of {count} producers")
    };
    let file = Loss::Markers.file_of(view.id);
    if &*view.topic == TRANSACTIONS_TOPIC {
        return Some(format!(
            "the log may have lost a later transaction of {which}, so the end of its last known one waits: \
             delete the file `{file}` in the data directory to let it commit. To hide its open records \
             instead, first run `tidemark txn hanging --producer {listed} --abort`"
        ));
    }
    Some(format!(
        "the open transaction of {which} may have lost its abort marker with the end of the log, so its \
         commit waits: abort it with `tidemark txn hanging --producer {listed} \
         --abort`, or let it commit by deleting the file `{file}` in the data directory"
    ))
}

fn cause(view: &PartitionView) -> String {
    view.reader.damage_cause().map_or_else(String::new, |cause| format!(": {cause}"))
}
