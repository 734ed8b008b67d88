//! S18, transaction atomicity: a transaction is decided once. Each of its partitions gets one
//! marker with that decision, every response agrees with it, and the transaction completes only
//! when all markers are committed.

use tidemark_coordinator::producer_state::Marker;
use tidemark_protocol::{TopicPartition, batch::BatchHeader};

use super::{
    Verdict, require,
    scan::{Committed, Coordinated, Epoch, Scan},
};

pub(super) fn check_decision(
    coordinated: &Coordinated,
    id: &str,
    epoch: Epoch,
    commit: bool,
) -> Verdict {
    let before = coordinated.decisions.get(&epoch);
    require(before.is_none(), "S18", || {
        format!("{id} is decided again in {epoch:?} (commit: {commit}), after {before:?}")
    })
}

pub(super) fn check_marker(
    coordinated: &Coordinated,
    committed: &Committed,
    partition: TopicPartition,
    header: &BatchHeader,
    marker: Marker,
) -> Verdict {
    let epoch = (header.producer_id, header.producer_epoch);
    let at = header.base_offset;
    let decision = coordinated.decisions.get(&epoch);
    let is_decided = decision.is_some_and(|decision| {
        decision.commit == marker.commit && decision.partitions.contains(&partition)
    });
    require(is_decided, "S18", || {
        format!(
            "{partition}: {marker:?} of {epoch:?} at {at} contradicts the decision {decision:?}"
        )
    })?;
    // If retention, offloading or compaction has removed the first marker and all state of its
    // producer, a coordinator that missed the response writes the marker again. That is harmless,
    // because the producer has no open transaction in the partition.
    let known = committed.known(header.producer_id);
    let forgets = known.is_none_or(|producer| producer.last_offset < committed.compacted_end);
    let before =
        committed.markers.get(&epoch).filter(|before| !forgets || **before != marker.commit);
    require(before.is_none(), "S18", || {
        format!("{partition}: a second marker of {epoch:?} at {at}")
    })
}

pub(super) fn check_complete(
    scan: &Scan,
    id: &str,
    epoch: Epoch,
    is_intact: &impl Fn(TopicPartition) -> bool,
) -> Verdict {
    let Some(decision) = scan.coordinated.decisions.get(&epoch) else { return Ok(()) };
    let has_marker = |partition: &TopicPartition| {
        let committed = scan.partitions.get(partition);
        committed.is_some_and(|committed| committed.markers.contains_key(&epoch))
    };
    let mut partitions = decision.partitions.iter();
    let missing = partitions.find(|partition| !has_marker(partition) && is_intact(**partition));
    require(missing.is_none(), "S18", || {
        format!("{id} in {epoch:?} is complete, but {missing:?} has no marker")
    })
}

/// Checks the outcome that a producer was given. `producer` has the transaction's epoch, and its
/// markers have the next one.
pub(super) fn check_told(coordinated: &Coordinated, producer: Epoch, commit: bool) -> Verdict {
    let (id, epoch) = producer;
    let decision = coordinated.decisions.get(&(id, epoch + 1));
    require(decision.is_some_and(|it| it.commit == commit), "S18", || {
        format!("{producer:?} was told commit: {commit}, but the decision was {decision:?}")
    })
}
