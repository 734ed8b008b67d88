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

/// A committed marker.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ended {
    /// The first offset of the marker's transaction in this partition, or `None` if it has no
    /// records here.
    pub(super) first_offset: Option<Offset>,
    pub(super) commit: bool,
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
    let watermark = replica.high_watermark;
    let undecided = committed.ended.iter().filter(|((_, marker), _)| *marker >= watermark);
    let starts = undecided.filter_map(|(_, ended)| ended.first_offset);
    let stable = starts.chain(committed.open.values().copied()).fold(watermark, Offset::min);
    let shown = replica.stable.last_stable_offset;
    require(shown >= stable, "S29", || {
        format!(
            "node {node} has a transaction open at {shown} of {partition}, none is below {stable}"
        )
    })
}
