//! Reads from any in-sync replica: the leader, or a follower up to its own high watermark.
//!
//! Whatever keeps a follower from serving a read, it answers `NotLeader`, and every client then
//! returns to the leader. Other codes are not safe. A follower cannot know that an offset is out of
//! range, which makes clients reset their position, and Java's consumer stays with a follower that
//! answers `UnknownLeaderEpoch`.

use std::sync::Arc;

use tidemark_protocol::{ErrorCode, Failure, LeaderEpoch};
use tidemark_runtime::metrics::Metrics;

use super::{ColdReads, Read, Wanted};
use crate::view::PartitionView;

/// Like [`PartitionView::leader_epoch`], but also succeeds on a follower that serves consumers.
pub fn epoch(view: &PartitionView, expected: Option<LeaderEpoch>) -> Result<LeaderEpoch, Failure> {
    match view.leader_epoch(expected) {
        Err(failure) if failure.code == ErrorCode::NotLeader => {}
        led => return led,
    }
    let problem = match view.follower_epoch() {
        None => "it is not in sync with the leader",
        Some(epoch) if expected.is_some_and(|expected| expected != epoch) => {
            "it is in another leader epoch"
        }
        Some(_) if view.reader.damaged_from().is_some() => "its log is corrupt",
        Some(epoch) => return Ok(epoch),
    };
    Err(to_leader(view, problem))
}

/// Checks the outcome of a read that began in `leader_epoch`. A follower that has stopped serving
/// meanwhile may have replaced the records with uncommitted ones.
pub fn confirm<T>(
    view: &PartitionView,
    leader_epoch: LeaderEpoch,
    outcome: Result<T, Failure>,
) -> Result<T, Failure> {
    if view.leader_epoch(Some(leader_epoch)).is_ok() {
        return outcome;
    }
    epoch(view, Some(leader_epoch))?;
    outcome.map_err(|failure| to_leader(view, &failure.message))
}

/// Like [`super::read`].
pub async fn read(
    pool: &ColdReads,
    view: &Arc<PartitionView>,
    wanted: Wanted,
    metrics: &Metrics,
) -> Result<Read, Failure> {
    let leader_epoch = epoch(view, wanted.leader_epoch)?;
    let outcome = match Read::offsets(view, leader_epoch, wanted) {
        Ok(read) => read.load(pool, view, wanted.max_bytes, metrics).await,
        Err(failure) => Err(failure),
    };
    confirm(view, leader_epoch, outcome)
}

fn to_leader(view: &PartitionView, problem: &str) -> Failure {
    let message =
        format!("this replica cannot serve {}: {problem}; read from the leader", view.name());
    Failure::new(ErrorCode::NotLeader, message)
}
