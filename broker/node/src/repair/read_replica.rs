//! Reads or verifies a range of a local replica for a node that is repairing its own, or that is
//! about to remove the others.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use tidemark_partitions::{
    producers::KnownTransactions, reads::read_failure, shard::RepairCommand,
};
use tidemark_protocol::{
    ErrorCode, Failure, Offset,
    messages::{AbortedRecords, ReadReplicaRequest, ReadReplicaResponse},
};
use tidemark_runtime::disk::Reader;
use tidemark_storage::{ReadError, ReadOutcome, Residency, disk::FileSlice};

use crate::Node;

/// Bytes that one request reads or verifies, unless a batch is larger.
pub(crate) const STEP_BYTES: usize = 1 << 20;

pub async fn read_replica(
    node: &Node,
    request: ReadReplicaRequest,
) -> Result<(ReadReplicaResponse, Bytes), Failure> {
    let ReadReplicaRequest { partition, offset, end_offset, verify_only, compact_below, .. } =
        request;
    let view = node.find_partition(partition)?;
    let leader_epoch = view.leader_epoch(None).ok();
    if compact_below > 0 {
        RepairCommand::ask(&view, |it| RepairCommand::RequestCompaction(compact_below, it))
            .await??;
    }
    // Before the read, as the removals come after it: a compaction may be installed in between.
    let cleaned_end =
        RepairCommand::ask(&view, RepairCommand::Inspect).await?.compaction.cleaned_end;
    let end_before = view.reader.log_end_offset();
    let mut known = KnownTransactions::default();
    if !verify_only {
        let transactions = |reply| RepairCommand::Transactions(offset..end_offset, reply);
        known = RepairCommand::ask(&view, transactions).await?;
    }
    let (its_view, metrics) = (Arc::clone(&view), node.metrics.clone());
    let reading = node.cold_reads.run(move || {
        let reader = &its_view.reader;
        let is_known_corrupt = reader.quarantined().iter().any(|range| range.contains(&offset));
        let is_stored = (reader.log_start_offset()..reader.log_end_offset()).contains(&offset);
        let read = if is_known_corrupt || !is_stored {
            Ok((offset, Bytes::new()))
        } else if verify_only {
            verify(reader, offset).map(|next_offset| (next_offset, Bytes::new()))
        } else {
            copy(reader, offset..end_offset)
        };
        read.or_else(|error| match read_failure(&its_view, offset, error, &metrics) {
            Failure { code: ErrorCode::CorruptData | ErrorCode::OffsetOutOfRange, .. } => {
                Ok((offset, Bytes::new()))
            }
            failure => Err(failure),
        })
    });
    let (next_offset, bytes) = reading.await??;
    // Each other node has at most one such request in flight.
    let lease = node.memory.replication.charge(bytes.len());
    let mut response = ReadReplicaResponse::default();
    response.next_offset = next_offset;
    response.log_start_offset = view.reader.log_start_offset();
    response.deleted_below =
        view.remote.boundary().explain(response.log_start_offset).deleted_below;
    response.log_end_offset = view.reader.log_end_offset();
    response.damaged_from = view.reader.damaged_from();
    response.leader_epoch = leader_epoch.filter(|epoch| view.leader_epoch(Some(*epoch)).is_ok());
    response.cleaned_end = cleaned_end;
    // A gap may hide the marker of any earlier batch.
    let has_later_gap = known.gaps.iter().any(|gap| gap.end > offset);
    response.outcomes_end = if has_later_gap { offset } else { end_before };
    let was_read = |records: &AbortedRecords| records.first_offset < next_offset;
    response.aborted = known.aborted.into_iter().filter(was_read).collect();
    response.open = known.open.into_iter().filter(was_read).collect();
    response.removals_end = view.reader.removals_end();
    Ok((response, lease.attach(bytes)))
}

/// Verifies batches from `offset` on, bypassing the page cache. Returns the end of the intact ones.
fn verify(reader: &Reader, offset: Offset) -> Result<Offset, ReadError> {
    let (flushed, end) = (reader.flushed_offset(), reader.log_end_offset());
    // Batches that are not flushed were verified when they were appended.
    let verified_end =
        if offset < flushed { reader.scrub(offset, STEP_BYTES)?.next_offset } else { None };
    let verified_end = verified_end.unwrap_or(end);
    let damaged = reader.ranges_to_repair().into_iter().find(|range| range.end > offset);
    Ok(damaged.map_or(verified_end, |range| verified_end.min(range.start)).max(offset))
}

/// A verified copy of the first batches of `offsets`, and their end.
fn copy(reader: &Reader, offsets: Range<Offset>) -> Result<(Offset, Bytes), ReadError> {
    reader.verify_again(offsets.start);
    // The second attempt is for a batch that reaches beyond the range, as merged empty ones do.
    for (end, max_bytes) in [(offsets.end, STEP_BYTES), (Offset::MAX, 1)] {
        let read = reader.slice(offsets.start, end, max_bytes, Residency::Any)?;
        let ReadOutcome::Batches { bytes, next_offset } = read else { break };
        let (headers_crc, mut copy) = (bytes.headers_crc(), vec![0; bytes.len()]);
        // A follower may truncate and overwrite uncommitted batches meanwhile.
        let is_copied = !copy.is_empty() && bytes.copy_front(&mut copy).is_ok();
        let copy = Bytes::from(copy);
        if is_copied && FileSlice::from(copy.clone()).headers_crc() == headers_crc {
            return Ok((next_offset, copy));
        }
    }
    Ok((offsets.start, Bytes::new()))
}
