//! Repairs corrupt logs from other replicas, whatever the role of this one, or else from the bucket.
//!
//! One segment is rewritten at a time, and the corrupt partitions take turns. What cannot be
//! repaired is reported and tried again. `docs/design/corruption.md` has the rules.

mod aborted;
mod backup;
pub mod damage_watch;
pub mod leader_handoff;
pub mod move_verifier;
mod others;
pub mod read_replica;
pub mod scrubber;
mod segment;

use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use tidemark_partitions::{problems::ProblemKind, shard::RepairCommand, view::PartitionView};
use tidemark_protocol::{Failure, LeaderEpoch, Offset, TopicPartition, backoff::Schedule};
use tidemark_replication::Fallback;
use tidemark_runtime::{disk::watch::DiskState, long_scan::long_scan, tasks::Shutdown};
use tokio::time::{Instant, sleep};

pub(super) use self::others::OtherReplicas;
use self::segment::{Obstacle, SegmentRepair};
use crate::Node;

/// How often the logs are checked. Also the first pause after a failed attempt.
const INTERVAL: Duration = Duration::from_millis(500);
/// The pauses between the attempts for one partition.
const RETRY: Schedule = Schedule::doubling(INTERVAL, Duration::from_secs(8));
/// Bytes per second that repairs write at most.
const BYTES_PER_SECOND: u64 = 128 << 20;

/// When a partition is tried again.
struct Retry {
    at: Instant,
    failures: u32,
    /// A new leader epoch ends the pause, because a follower waits for the next attempt.
    leader_epoch: Option<LeaderEpoch>,
}

/// Runs until `shutdown`.
pub async fn run(node: Arc<Node>, shutdown: Shutdown) {
    let repairing = async {
        let mut retries = BTreeMap::new();
        loop {
            if !round(&node, &mut retries).await {
                sleep(INTERVAL).await;
            }
        }
    };
    shutdown.or_stop(repairing).await;
}

/// Makes one attempt for each corrupt partition that is due. Returns whether any has progressed.
async fn round(node: &Node, retries: &mut BTreeMap<TopicPartition, Retry>) -> bool {
    let partitions = &node.partitions;
    if retries.is_empty() && !long_scan(partitions.count(), || partitions.are_damaged()) {
        return false;
    }
    let mut views = partitions.all();
    views.retain(|view| view.reader.damaged_from().is_some() || retries.contains_key(&view.id));
    views.sort_unstable_by_key(|view| view.id);
    retries.retain(|id, _| partitions.get(*id).is_some());
    let (mut others, mut has_progressed) = (OtherReplicas::new(node), false);
    for view in views {
        if view.reader.take_unreported_damage() {
            node.metrics.disk().checksum_failed();
        }
        let leader_epoch = node.image().partition(view.id).map(|state| state.leader_epoch);
        let retry = retries.get(&view.id).filter(|retry| retry.leader_epoch == leader_epoch);
        let is_due = retry.is_none_or(|retry| retry.at <= Instant::now());
        if is_due && node.disk_watch.state() != DiskState::Failed {
            let attempt = attempt(node, &view, &mut others).await;
            let (failures, pause) = if attempt == Ok(true) {
                has_progressed = true;
                (0, Duration::ZERO)
            } else {
                let failures = retry.map_or(1, |it| it.failures.saturating_add(1));
                (failures, RETRY.pause(failures, node.id.into()))
            };
            retries.insert(view.id, Retry { at: Instant::now() + pause, failures, leader_epoch });
        }
        if view.reader.ranges_to_repair().is_empty() {
            retries.remove(&view.id);
            view.problems.clear(ProblemKind::NoIntactCopy);
            // A scrub may have found the range intact after all. An error means that the log is gone.
            drop(RepairCommand::ask(&view, |reply| RepairCommand::Conclude(None, reply)).await);
        }
    }
    has_progressed
}

/// Repairs the first segment that can be repaired. Returns whether there was one. An error means
/// that the partition is gone or the broker is stopping.
async fn attempt<'a>(
    node: &'a Node,
    view: &Arc<PartitionView>,
    others: &mut OtherReplicas<'a>,
) -> Result<bool, Failure> {
    let (mut first_obstacle, mut tried_end) = (None, 0);
    for range in view.reader.ranges_to_repair() {
        let mut offset = range.start.max(tried_end);
        while offset < range.end {
            let Some(mut repair) = SegmentRepair::new(node, view, others) else { return Ok(false) };
            let Err(obstacle) = repair.run(offset..range.end).await else { return Ok(true) };
            tried_end = repair.tried_end();
            first_obstacle.get_or_insert(obstacle);
            offset = if tried_end > offset { tried_end } else { range.end };
        }
    }
    let Some(obstacle) = first_obstacle else { return Ok(false) };
    if !matches!(obstacle, Obstacle::Transient) {
        RepairCommand::ask(view, RepairCommand::Pause).await?;
    }
    let will_truncate = match obstacle {
        Obstacle::Transient => return Ok(false),
        Obstacle::Superseded => {
            // A fetch deletes the damage at less cost, but only if the leader accepts the position.
            let may_truncate = RepairCommand::ask(view, RepairCommand::Inspect).await?.is_diverging;
            fall_back(node, view, others, may_truncate).await?
        }
        Obstacle::Diverged => {
            let may_truncate = may_discard_diverged(node, view).await?;
            fall_back(node, view, others, may_truncate).await?
        }
        Obstacle::NoCopy { .. }
        | Obstacle::AwaitsCompaction(_)
        | Obstacle::AwaitsOutcome(_)
        | Obstacle::Local(_) => fall_back(node, view, others, true).await?,
    };
    match obstacle {
        Obstacle::NoCopy { offsets, reasons } if !will_truncate => {
            let has_peers = node.image().partition(view.id).is_some_and(|it| it.replicas.len() > 1);
            report(view, &offsets, &reasons, has_peers);
        }
        Obstacle::Local(failure) => {
            tracing::warn!(partition = %view.name(), %failure, "cannot repair a corrupt log yet");
        }
        Obstacle::AwaitsCompaction(broker) if !will_truncate => {
            view.problems.clear(ProblemKind::NoIntactCopy);
            let partition = view.name();
            tracing::info!(%partition, broker, "the repair waits until that broker has compacted its copy");
        }
        Obstacle::AwaitsOutcome(broker) if !will_truncate => {
            view.problems.clear(ProblemKind::NoIntactCopy);
            tracing::warn!(
                partition = %view.name(),
                broker,
                "the repair waits until that broker can tell whether a transaction was aborted: it must catch \
                 up, be repaired itself, and run 0.6.0 or later"
            );
        }
        _ => view.problems.clear(ProblemKind::NoIntactCopy),
    }
    Ok(false)
}

/// Whether a follower may truncate before damaged records that its leader does not have. An ISR member
/// fetches instead, which is faster. But the leader's response may lead into the damage, where the log
/// cannot be cut, and the follower then drops out of the ISR.
async fn may_discard_diverged(node: &Node, view: &PartitionView) -> Result<bool, Failure> {
    let is_in_sync = node.image().partition(view.id).is_none_or(|it| it.isr.contains(&node.id));
    let Some(first) = view.reader.damaged_from().filter(|_| !is_in_sync) else { return Ok(false) };
    Ok(!RepairCommand::ask(view, |reply| RepairCommand::IsProtected(first, reply)).await?)
}

fn report(view: &PartitionView, offsets: &Range<Offset>, reasons: &[String], has_peers: bool) {
    let reasons = if reasons.is_empty() {
        "there is no other replica".to_owned()
    } else {
        reasons.join("; ")
    };
    let Range { start, end } = offsets;
    let message = if has_peers {
        format!(
            "no replica has an intact copy of offsets {start} to {} ({reasons}); nothing is discarded. \
             Start any replica that is down, or give up all records before offset {end} with \
             `tidemark topic trim {} --partition {} --before {end}`",
            end - 1,
            view.topic,
            view.id.partition
        )
    } else {
        // The report of the corruption itself has the offsets and the cure.
        format!(
            "no replica has an intact copy of the damaged records ({reasons}); nothing is discarded"
        )
    };
    if view.problems.all().get(&ProblemKind::NoIntactCopy) != Some(&message) {
        tracing::error!(partition = %view.name(), "{message}");
    }
    view.problems.raise(ProblemKind::NoIntactCopy, message);
}

/// Tells a follower that waits for its repair to truncate its log if the leader has an intact copy
/// of all that it would discard, and to fetch with its damage otherwise. Returns whether it is to
/// truncate.
async fn fall_back(
    node: &Node,
    view: &PartitionView,
    others: &mut OtherReplicas<'_>,
    may_truncate: bool,
) -> Result<bool, Failure> {
    let image = node.image();
    let Some(state) = image.partition(view.id) else { return Ok(false) };
    let (Some(leader), epoch) = (state.leader, state.leader_epoch) else { return Ok(false) };
    let Some(first) = view.reader.ranges_to_repair().first().cloned() else { return Ok(false) };
    if !RepairCommand::ask(view, RepairCommand::Inspect).await?.awaits_repair {
        return Ok(false);
    }
    let discarded = first.start..view.reader.log_end_offset();
    // An eligible leader replica never truncates.
    let verified = if may_truncate && !state.elr.contains(&node.id) {
        others.verify_leader(leader, epoch, view, discarded).await
    } else {
        Ok(false)
    };
    // After an error the follower could not fetch from this leader either.
    let Ok(is_verified) = verified else { return Ok(false) };
    let fallback = if is_verified {
        Fallback::Truncate { verified_from: first.start }
    } else {
        Fallback::Keep
    };
    let conclude = |reply| RepairCommand::Conclude(Some((epoch, fallback)), reply);
    RepairCommand::ask(view, conclude).await?;
    Ok(is_verified)
}

/// Waits as long as `bytes` take at the highest rate.
pub(super) async fn pace(bytes: usize) {
    let pause = Duration::from_micros(bytes as u64 * 1_000_000 / BYTES_PER_SECOND);
    // A timer would round a shorter pause up.
    if pause >= Duration::from_millis(1) {
        sleep(pause).await;
    }
}
