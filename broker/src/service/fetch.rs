//! Reads committed records, and waits for them if there are too few.

use std::sync::Arc;

use futures_util::future::join_all;
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{FetchRequest, FetchResponse, FetchedPartition, Isolation, Operation, StablePart},
};
use tidemark_storage::disk::FileSlice;
use tokio::time::Instant;

use super::{Guarded, throttle::FetchThrottle, timeout};
use crate::{
    broker::Broker,
    metrics::Protocol,
    partitions::{
        reads::{self, Wanted},
        view::{PartitionView, Waiter, unknown_partition},
    },
};

/// Most payload bytes in one answer, whatever the request asks for. The first batch may exceed it.
const FETCH_BYTES_MAX: usize = 24 << 20;

/// An answer and its payload: the batches of each partition, in order.
#[derive(Clone, Debug)]
pub(crate) struct Fetched {
    pub(crate) response: FetchResponse,
    pub(crate) payload: Vec<FileSlice>,
}

/// Which replica may answer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReadFrom {
    Leader,
    /// For tools that compare replicas.
    AnyReplica,
}

/// The result of one pass over all partitions.
struct Look {
    fetched: Fetched,
    bytes: usize,
    any_failed: bool,
    /// Whether a partition was read to its high watermark and has acknowledged records above it.
    lacks_acknowledged: bool,
}

/// Answers when enough can be read, when a partition fails, when the request's longest wait is
/// over, or when the broker stops.
pub(crate) async fn fetch(
    broker: &Guarded,
    request: &FetchRequest,
    protocol: Protocol,
    throttle: &mut FetchThrottle,
) -> Fetched {
    let mut fetched = fetch_from(ReadFrom::Leader, broker, request, protocol, throttle).await;
    if request.isolation == Isolation::ReadUncommitted {
        for partition in fetched.response.partitions.iter_mut().flatten() {
            partition.stable = None;
        }
    }
    fetched
}

/// Like [`fetch`], from this kind of replica, and with the last stable offset at either isolation
/// level.
pub(crate) async fn fetch_from(
    source: ReadFrom,
    broker: &Guarded,
    request: &FetchRequest,
    protocol: Protocol,
    throttle: &mut FetchThrottle,
) -> Fetched {
    let deadline = Instant::now() + timeout(request.max_wait_ms);
    let image = broker.image();
    let mut views = Vec::with_capacity(request.partitions.len());
    for wanted in &request.partitions {
        views.push(broker.find_partition(&image, Operation::Read, wanted.partition));
    }
    // Waiting for more than an answer may hold would never end.
    let min_bytes = (request.min_bytes as usize).min(max_bytes(request));
    let mut first = look(source, broker, request, &views).await;
    if first.lacks_acknowledged {
        join_all(views.iter().flatten().map(PartitionView::await_acknowledged)).await;
        first = look(source, broker, request, &views).await;
    }
    if first.bytes >= min_bytes || first.any_failed || request.max_wait_ms == 0 {
        return first.hand_over(broker, &views, protocol, throttle);
    }
    let waiter = Arc::new(Waiter::default());
    let watched: Vec<_> = views.iter().flatten().zip(0..).collect();
    let _watching: Vec<_> =
        watched.into_iter().map(|(view, slot)| view.watch(&waiter, slot)).collect();
    let mut image = image;
    loop {
        // A right that was taken away counts at once, also for a request that has it already.
        let newest = broker.image();
        if !Arc::ptr_eq(newest.access(), image.access()) {
            for (wanted, view) in request.partitions.iter().zip(&mut views) {
                let id = wanted.partition.topic_id;
                if let Err(failure) = broker.require_id(&newest, Operation::Read, id) {
                    *view = Err(failure);
                }
            }
            image = newest;
        }
        // Looks again before the first wait: something may have changed before the partitions were
        // watched.
        let found = look(source, broker, request, &views).await;
        if found.bytes >= min_bytes || found.any_failed {
            return found.hand_over(broker, &views, protocol, throttle);
        }
        // The deadline comes before changes, so that a busy partition cannot postpone it.
        tokio::select! {
            biased;
            () = broker.rules_changed(&image), if image.access().is_used() => {}
            () = tokio::time::sleep_until(deadline) => return found.hand_over(broker, &views, protocol, throttle),
            () = broker.tasks.shutdown().started() => return found.hand_over(broker, &views, protocol, throttle),
            _slots = waiter.changed() => {}
        }
    }
}

fn max_bytes(request: &FetchRequest) -> usize {
    (request.max_bytes as usize).min(FETCH_BYTES_MAX)
}

async fn look(
    source: ReadFrom,
    broker: &Broker,
    request: &FetchRequest,
    views: &[Result<Arc<PartitionView>, Failure>],
) -> Look {
    let max_bytes = max_bytes(request);
    let mut look = Look {
        fetched: Fetched {
            response: FetchResponse { partitions: Vec::with_capacity(views.len()) },
            payload: Vec::with_capacity(views.len()),
        },
        bytes: 0,
        any_failed: false,
        lacks_acknowledged: false,
    };
    for (wanted, view) in request.partitions.iter().zip(views) {
        let room = max_bytes.saturating_sub(look.bytes).min(wanted.max_bytes as usize);
        let read = match view {
            Ok(view) => {
                let wanted = Wanted {
                    leader_epoch: wanted.leader_epoch,
                    offset: wanted.offset,
                    max_bytes: room,
                    isolation: request.isolation,
                };
                read_one(source, broker, view, wanted, look.bytes == 0).await
            }
            Err(failure) => Err(failure.clone()),
        };
        match read {
            Ok(PartitionRead { partition, bytes, lacks_acknowledged }) => {
                look.lacks_acknowledged |= lacks_acknowledged;
                look.bytes += bytes.len();
                look.fetched.response.partitions.push(Ok(partition));
                look.fetched.payload.push(bytes);
            }
            Err(failure) => {
                look.any_failed = true;
                look.fetched.response.partitions.push(Err(failure));
                look.fetched.payload.push(FileSlice::default());
            }
        }
    }
    look
}

struct PartitionRead {
    partition: FetchedPartition,
    bytes: FileSlice,
    lacks_acknowledged: bool,
}

async fn read_one(
    source: ReadFrom,
    broker: &Broker,
    view: &Arc<PartitionView>,
    wanted: Wanted,
    is_first: bool,
) -> Result<PartitionRead, Failure> {
    let leader_epoch = match source {
        ReadFrom::Leader => view.leader_epoch(wanted.leader_epoch)?,
        ReadFrom::AnyReplica => {
            broker
                .image()
                .partition(view.id)
                .ok_or_else(|| unknown_partition(view.id))?
                .leader_epoch
        }
    };
    // Before the read loads the high watermark, so that it is not above it.
    let last_stable_offset = view.last_stable_offset();
    let mut read =
        reads::read_replica(&broker.cold_reads, view, leader_epoch, wanted, &broker.metrics)
            .await?;
    // Storage returns at least one batch, which is too much when earlier partitions have filled the
    // answer.
    if read.bytes.len() > wanted.max_bytes && !is_first {
        read.bytes = FileSlice::default();
    }
    let batch_bytes = u32::try_from(read.bytes.len()).map_err(|_too_long| {
        Failure::new(ErrorCode::Internal, "a read is longer than it was asked to be")
    })?;
    let partition = FetchedPartition {
        high_watermark: read.high_watermark,
        log_start_offset: read.log_start_offset,
        leader_epoch: read.leader_epoch,
        batch_bytes,
        stable: read.stable.or(Some(StablePart { last_stable_offset, aborted: Vec::new() })),
    };
    let lacks_acknowledged =
        read.next_offset >= read.high_watermark && view.has_acknowledged_from(read.high_watermark);
    Ok(PartitionRead { partition, bytes: read.bytes, lacks_acknowledged })
}

impl Look {
    /// Without the records if the client is too far over its quota.
    fn hand_over(
        mut self,
        broker: &Guarded,
        views: &[Result<Arc<PartitionView>, Failure>],
        protocol: Protocol,
        throttle: &mut FetchThrottle,
    ) -> Fetched {
        if !throttle.admit(broker, self.bytes) {
            self.fetched.payload.fill(FileSlice::default());
            for partition in self.fetched.response.partitions.iter_mut().flatten() {
                partition.batch_bytes = 0;
            }
        }
        for (view, bytes) in views.iter().zip(&self.fetched.payload) {
            if let Ok(view) = view {
                reads::count(view, bytes, protocol);
            }
        }
        self.fetched
    }
}
