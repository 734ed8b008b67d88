//! S29, transaction markers: regardless of what compaction removed or a replica missed, the replica
//! has the marker of every transaction for which it has a batch, consumers skip exactly the aborted
//! records, and only a transaction that is still open holds back the last stable offset.

use std::{collections::BTreeMap, ops::Range};

use bytes::Bytes;
use tidemark_protocol::{
    Offset,
    batch::{Batch, BatchHeader, batches},
    messages::{AbortedRecords, StablePart},
};

use super::{
    ReplicaKey, Verdict, require,
    scan::{Committed, marker},
};

/// The first and the last offset of a transaction's records in one partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    pub(super) first: Offset,
    pub(super) last: Offset,
}

/// A committed marker.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ended {
    /// `None` if its transaction has no records in this partition.
    pub(super) span: Option<Span>,
    pub(super) commit: bool,
}

/// What a replica that serves consumers would tell them.
#[derive(Debug)]
pub struct Served {
    pub key: ReplicaKey,
    /// From the local log start to the high watermark.
    pub offsets: Range<Offset>,
    pub stable: StablePart,
    /// Whether the broker knows that this log is damaged.
    pub knows_damage: bool,
}

/// The committed part of a replica's log.
#[derive(Debug)]
pub struct Replica {
    pub key: ReplicaKey,
    pub offsets: Range<Offset>,
    pub bytes: Bytes,
    pub high_watermark: Offset,
    pub stable: StablePart,
}

/// The records that a Kafka consumer skips. A fetch response gives it only the producer and the
/// first offset of each aborted transaction, and it skips that producer's batches up to the next
/// abort marker.
pub fn skipped_by_kafka_consumer(
    listed: impl Iterator<Item = (i64, Offset)>,
    bytes: &Bytes,
) -> Vec<AbortedRecords> {
    let is_abort =
        |batch: &Batch| batch.header.is_control() && marker(batch).is_some_and(|it| !it.commit);
    let aborts = batches(bytes.clone()).map_while(Result::ok).filter(is_abort);
    let aborts: Vec<_> = aborts.map(|it| (it.header.producer_id, it.header.base_offset)).collect();
    let skipped = listed.map(|(producer_id, first_offset)| {
        let next = aborts.iter().find(|(id, at)| *id == producer_id && *at > first_offset);
        let last_offset = next.map_or(Offset::MAX, |(_, at)| *at);
        AbortedRecords { producer_id, first_offset, last_offset }
    });
    skipped.collect()
}

/// The number of committed markers that the replica does not have any more.
pub(super) fn count_removed(committed: &Committed, replica: &Replica) -> usize {
    let all = committed.ended.keys().filter(|(_, at)| replica.offsets.contains(at)).count();
    let held = batches(replica.bytes.clone()).map_while(Result::ok);
    all.saturating_sub(held.filter(|batch| batch.header.is_control()).count())
}

pub(super) fn check(committed: &Committed, replica: &Replica) -> Verdict {
    let (node, partition) = replica.key;
    let headers = batches(replica.bytes.clone()).map_while(Result::ok).map(|batch| batch.header);
    let held: BTreeMap<_, _> = headers.map(|header| (header.base_offset, header)).collect();
    let listed = replica.stable.aborted.iter().map(|one| (one.producer_id, one.first_offset));
    let skipped = skipped_by_kafka_consumer(listed, &replica.bytes);
    for (&at, header) in held.iter().filter(|(_, it)| it.is_transactional() && !it.is_control()) {
        let id = header.producer_id;
        let next = committed.ended.range((id, at)..(id, replica.offsets.end)).next();
        let Some((&(_, marker), ended)) = next else { continue };
        require(held.get(&marker).is_some_and(BatchHeader::is_control), "S29", || {
            format!("node {node} has batch {at} of {partition}, but not its marker at {marker}")
        })?;
        let is_skipped = skipped
            .iter()
            .any(|one| one.producer_id == id && (one.first_offset..one.last_offset).contains(&at));
        require(header.record_count == 0 || is_skipped != ended.commit, "S29", || {
            format!("node {node} has consumers skip {skipped:?}; {at} of {partition} is {ended:?}")
        })?;
    }
    check_not_held_back(committed, replica.key, replica.high_watermark, &replica.stable)
}

/// Checks a replica without reading its log, which is cheap enough to be done all the time.
pub(super) fn check_served(
    committed: &Committed,
    served: &Served,
    is_readable: impl Fn(Offset) -> bool,
) -> Verdict {
    let Served { key: key @ (node, partition), offsets, stable, knows_damage } = served;
    // A damaged marker leaves its transaction undecided until the repair.
    if !knows_damage {
        check_not_held_back(committed, *key, offsets.end, stable)?;
    }
    let listed =
        stable.aborted.iter().map(|it| ((it.producer_id, it.last_offset), it.first_offset));
    let listed: BTreeMap<_, _> = listed.collect();
    // `check` covers the compacted part.
    let shown = offsets.start.max(committed.compacted_end)..stable.last_stable_offset;
    for (&(id, _), ended) in &committed.ended {
        let bounds = ended.span.iter().flat_map(|span| [span.first, span.last]);
        for at in bounds.filter(|at| shown.contains(at)) {
            let next = listed.range((id, at)..=(id, Offset::MAX)).next();
            let is_skipped = next.is_some_and(|(_, first)| *first <= at);
            require(is_skipped != ended.commit || !is_readable(at), "S29", || {
                format!("node {node} has consumers skip {next:?}; {at} of {partition} is {ended:?}")
            })?;
        }
    }
    Ok(())
}

fn check_not_held_back(
    committed: &Committed,
    (node, partition): ReplicaKey,
    watermark: Offset,
    told: &StablePart,
) -> Verdict {
    let undecided = committed.ended.iter().filter(|((_, marker), _)| *marker >= watermark);
    let spans =
        undecided.filter_map(|(_, ended)| ended.span).chain(committed.open.values().copied());
    let stable = spans.map(|span| span.first).fold(watermark, Offset::min);
    let shown = told.last_stable_offset;
    require(shown >= stable, "S29", || {
        format!(
            "node {node} has a transaction open at {shown} of {partition}, none is below {stable}"
        )
    })
}
