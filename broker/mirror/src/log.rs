//! The local log of a mirrored partition, whether its records are on the disk or in the bucket. Adoption,
//! the check for divergence and `verify` all read it here.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use tidemark_node::Node;
use tidemark_partitions::{
    reads::{self, Wanted},
    view::{PartitionView, Waiter},
};
use tidemark_protocol::{
    ErrorCode, Failure, LeaderEpoch, Offset,
    batch::{Batch, BatchHeader, batches},
    messages::Isolation,
};
use tokio::time::{Instant, timeout_at};

/// How much of either log is read at a time.
pub(super) const PART_BYTES: u32 = 4 << 20;
const DOWNLOAD_TIMEOUT: Duration = Duration::from_mins(2);
/// Most empty batches at the end of a log that are passed in search of one with records.
const EMPTY_BATCHES_MAX: usize = 64;

/// Committed batches, from the one that holds `offset` on.
pub(super) async fn read(
    node: &Node,
    view: &Arc<PartitionView>,
    offset: Offset,
) -> Result<Vec<Batch>, Failure> {
    let (waiter, deadline) = (Arc::new(Waiter::default()), Instant::now() + DOWNLOAD_TIMEOUT);
    let _watching = view.watch(&waiter, 0);
    let max_bytes = PART_BYTES as usize;
    let wanted =
        Wanted { leader_epoch: None, offset, max_bytes, isolation: Isolation::ReadUncommitted };
    loop {
        let read = reads::read(&node.cold_reads, view, wanted, &node.metrics).await?;
        if !read.bytes.is_empty() {
            return Ok(batches(read.bytes.bytes().clone()).map_while(Result::ok).collect());
        }
        // They are being downloaded from the bucket.
        timeout_at(deadline, waiter.changed()).await.map_err(|_| {
            Failure::new(
                ErrorCode::Timeout,
                format!("offset {offset} has not come from the bucket"),
            )
        })?;
    }
}

/// The last batch with records below `end`, committed or not. `None`: the log has none near that end.
pub(super) async fn last_batch(
    node: &Node,
    view: &Arc<PartitionView>,
    epoch: LeaderEpoch,
    mut end: Offset,
) -> Result<Option<BatchHeader>, Failure> {
    let corrupt = |why: String| Failure::new(ErrorCode::CorruptData, why);
    for _ in 0..EMPTY_BATCHES_MAX {
        let header = if end > view.reader.log_start_offset() {
            let (pool, metrics) = (&node.cold_reads, &node.metrics);
            let wanted = reads::ReplicaRead { leader_epoch: epoch, offset: end - 1, max_bytes: 1 };
            let batch = reads::read_to_log_end(pool, view, wanted, metrics, |read| {
                read.lasting().map(|read| Bytes::clone(read.bytes.bytes()))
            });
            BatchHeader::parse(&batch.await?).map_err(|error| corrupt(error.to_string()))?
        } else if end > view.known_log_start_offset()? {
            let first = read(node, view, end - 1).await?.first().map(|batch| batch.header);
            first
                .ok_or_else(|| corrupt(format!("the bucket has no batch at offset {}", end - 1)))?
        } else {
            break;
        };
        if header.record_count > 0 {
            return Ok(Some(header));
        }
        end = header.base_offset;
    }
    Ok(None)
}
