//! Truncation detection in `Fetch` (KIP-595).
//!
//! From version 12 on, a consumer may send the leader epoch of its last record, as kafka-python 3
//! does. If that epoch ends before the fetch offset in this log, the consumer has read records that an
//! unclean election removed. It gets the end of the epoch instead of records.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use tidemark_partitions::reads::in_sync;
use tidemark_protocol::{
    LeaderEpoch, Offset,
    kafka::messages::{FetchRequest, fetch_response::EpochEndOffset},
    messages::{self, FetchPartition, Operation},
};
use tidemark_service::{Guarded, offset_for_epoch::end_for_clients};
use tidemark_storage::EpochEnd;

use crate::signed;

enum Mismatch {
    Diverges(EpochEnd),
    OutOfRange,
}

/// The epochs that the request has, each with the index of its partition among those of all topics.
pub(super) fn last_fetched_epochs(request: &FetchRequest) -> Vec<(usize, LeaderEpoch)> {
    let partitions = request.topics.iter().flat_map(|topic| &topic.partitions).enumerate();
    let epochs = partitions
        .filter_map(|(place, asked)| Some((place, asked.last_fetched_epoch.try_into().ok()?)));
    epochs.collect()
}

/// The diverging epochs by partition index. Changes `wanted` so that it is answered at once if there
/// are any, and so that an unknown epoch is out of range, as in Kafka.
pub(super) async fn find(
    broker: &Guarded,
    wanted: &mut messages::FetchRequest,
    last_epochs: Vec<(usize, LeaderEpoch)>,
) -> BTreeMap<usize, EpochEndOffset> {
    let mut diverging = BTreeMap::new();
    if last_epochs.is_empty() {
        return diverging;
    }
    let checks =
        last_epochs.iter().map(|(place, epoch)| check(broker, &wanted.partitions[*place], *epoch));
    let mismatches = join_all(checks).await;
    for ((place, _), mismatch) in last_epochs.into_iter().zip(mismatches) {
        match mismatch {
            None => {}
            Some(Mismatch::OutOfRange) => wanted.partitions[place].offset = Offset::MAX,
            Some(Mismatch::Diverges(EpochEnd { epoch, end_offset })) => {
                wanted.partitions[place].offset = end_offset;
                wanted.max_wait_ms = 0;
                let end = EpochEndOffset::default()
                    .with_epoch(i32::try_from(epoch).unwrap_or(i32::MAX))
                    .with_end_offset(signed(end_offset));
                diverging.insert(place, end);
            }
        }
    }
    diverging
}

/// `None` also if the partition cannot be read at that offset: the fetch then returns the error.
async fn check(broker: &Guarded, asked: &FetchPartition, epoch: LeaderEpoch) -> Option<Mismatch> {
    let image = broker.image();
    let view = broker.find_partition(&image, Operation::Read, asked.partition).ok()?;
    let is_current = in_sync::epoch(&view, asked.leader_epoch).ok()? == epoch;
    let is_in_log = asked.offset <= view.reader.log_end_offset();
    if (is_current && is_in_log) || asked.offset < view.log_start_offset() {
        return None;
    }
    match end_for_clients(&image, &view, epoch).await.ok()? {
        Some(end) if end.end_offset >= asked.offset => None,
        Some(end) if view.leader_epoch(asked.leader_epoch).is_ok() => Some(Mismatch::Diverges(end)),
        // A follower may only be behind. It refuses an offset that is out of range as `NotLeader`.
        _ => Some(Mismatch::OutOfRange),
    }
}
