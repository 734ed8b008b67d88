//! Subscribe: pushes batches as they become readable, while the subscriber has credit.
//!
//! One task per subscription. It serves its partitions round-robin, one push each, so that a busy
//! partition does not starve the others. It waits for credit, for room on its connection and for
//! data, and holds at most the read that it is about to push.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
};

use tidemark_controller::{Access, Image};
use tidemark_partitions::{
    reads::{self, Read, Wanted, in_sync},
    view::{PartitionView, Waiter, Watching},
};
use tidemark_protocol::{
    ErrorCode, Failure, LeaderEpoch, Offset, TopicPartition,
    limits::HEADER_BYTES_MAX,
    messages::{
        FetchedPartition, Isolation, Operation, PushHeader, SubscribePartition, SubscribeRequest,
        SubscribedPartition,
    },
};
use tidemark_runtime::{
    metrics::{Protocol, RackBytes},
    tasks::Shutdown,
};
use tidemark_storage::disk::FileSlice;
use tokio::{
    sync::{Notify, watch},
    time::sleep,
};

use crate::{
    Guarded,
    fetch::{count_for_rack, is_local},
    throttle::FetchThrottle,
};

/// Most payload bytes in one push, whatever the request asks for. A larger batch is still sent
/// whole.
const PUSH_BYTES_MAX: u32 = 4 << 20;

/// Most aborted transactions that one push may name, so that its header fits a frame.
const ABORTED_MAX: usize = HEADER_BYTES_MAX / 32;

/// Bytes that the broker may still push.
#[derive(Debug, Default)]
pub struct Credit {
    bytes: AtomicI64,
    added: Notify,
}

impl Credit {
    pub fn add(&self, bytes: u32) {
        self.bytes.fetch_add(i64::from(bytes), Ordering::AcqRel);
        self.added.notify_one();
    }

    fn spend(&self, bytes: usize) {
        // A push is shorter than a frame.
        self.bytes.fetch_sub(i64::try_from(bytes).unwrap_or(i64::MAX), Ordering::AcqRel);
    }

    /// Waits for credit, and returns how much there is, at most `max`.
    async fn available(&self, max: u32) -> u32 {
        loop {
            let bytes = self.bytes.load(Ordering::Acquire);
            if bytes > 0 {
                return u32::try_from(bytes).unwrap_or(u32::MAX).min(max);
            }
            self.added.notified().await;
        }
    }
}

/// The connection that pushes are sent to.
pub trait Pushes: Send + Sync + 'static {
    /// Waits for room on the connection. An error means that the connection is gone.
    fn push(
        &self,
        header: PushHeader,
        payload: FileSlice,
    ) -> impl Future<Output = Result<(), Gone>> + Send;
}

/// The subscriber's connection is gone.
#[derive(Debug)]
pub struct Gone;

/// An accepted subscription that has not started.
pub struct Subscription {
    broker: Guarded,
    images: watch::Receiver<Arc<Image>>,
    /// The ACLs that the members were last checked against.
    rules: Arc<Access>,
    credit: Arc<Credit>,
    max_push_bytes: u32,
    isolation: Isolation,
    /// Whether the subscriber is in this broker's rack, and the counters of its rack. `None`: it names
    /// no rack, and reads only from leaders.
    rack: Option<(bool, Arc<RackBytes>)>,
    waiter: Arc<Waiter>,
    /// By slot; `None` after an error.
    members: Vec<Option<Member>>,
}

struct Member {
    view: Arc<PartitionView>,
    leader_epoch: LeaderEpoch,
    offset: Offset,
    _watching: Watching,
}

/// Checks each partition. Those without an error become members of the subscription. With a `rack`,
/// in-sync followers serve it too.
pub fn subscribe(
    broker: &Guarded,
    request: &SubscribeRequest,
    credit: Arc<Credit>,
) -> (Vec<Result<SubscribedPartition, Failure>>, Subscription) {
    let mut images = broker.images.clone();
    let image = Arc::clone(&images.borrow_and_update());
    credit.add(request.credit_bytes);
    let rack = request.rack.as_deref().filter(|rack| !rack.is_empty());
    let rack = rack.map(|rack| (is_local(broker, rack), broker.rack_bytes(rack)));
    let waiter = Arc::new(Waiter::default());
    let mut outcomes = Vec::with_capacity(request.partitions.len());
    let mut members = Vec::with_capacity(request.partitions.len());
    for (wanted, slot) in request.partitions.iter().zip(0..) {
        let admitted = admit(broker, &image, wanted, rack.is_some(), &waiter, slot);
        let (outcome, member) = match admitted {
            Ok((subscribed, member)) => (Ok(subscribed), Some(member)),
            Err(failure) => (Err(failure), None),
        };
        outcomes.push(outcome);
        members.push(member);
    }
    let push_bytes_max = FetchThrottle::new(broker, "").limit(PUSH_BYTES_MAX);
    let max_push_bytes = request.max_push_bytes.clamp(1, push_bytes_max);
    let (broker, isolation) = (broker.clone(), request.isolation);
    let rules = Arc::clone(image.access());
    let subscription = Subscription {
        broker,
        images,
        rules,
        credit,
        max_push_bytes,
        isolation,
        rack,
        waiter,
        members,
    };
    (outcomes, subscription)
}

fn admit(
    broker: &Guarded,
    image: &Image,
    wanted: &SubscribePartition,
    has_rack: bool,
    waiter: &Arc<Waiter>,
    slot: u32,
) -> Result<(SubscribedPartition, Member), Failure> {
    let view = broker.find_partition(image, Operation::Read, wanted.partition)?;
    let watching = view.watch(waiter, slot);
    let epoch = if has_rack { in_sync::epoch } else { PartitionView::leader_epoch };
    let leader_epoch = epoch(&view, wanted.leader_epoch)?;
    let (high_watermark, offset) = (view.high_watermark(), wanted.offset);
    view.require_imported(high_watermark)?;
    let log_start_offset = view.log_start_offset();
    // As in a fetch, an offset between the high watermark and the log end is valid.
    if offset < log_start_offset || offset > view.reader.log_end_offset() {
        let name = view.name();
        let message =
            format!("{name} has offsets {log_start_offset} to {high_watermark}, not {offset}");
        let failure = Failure::new(ErrorCode::OffsetOutOfRange, message);
        return in_sync::confirm(&view, leader_epoch, Err(failure));
    }
    let subscribed = SubscribedPartition { high_watermark, log_start_offset, leader_epoch };
    Ok((subscribed, Member { view, leader_epoch, offset, _watching: watching }))
}

impl Subscription {
    /// Pushes until `cancelled`, until every partition has failed, or until the connection is gone.
    /// In the first two cases a final push tells the subscriber why.
    pub async fn run(mut self, pushes: &impl Pushes, cancelled: &Shutdown) {
        let pushing = cancelled.or_stop(self.push_all(pushes)).await;
        if let Some(Err(Gone)) = pushing {
            return;
        }
        let ended = if cancelled.has_started() {
            Failure::new(ErrorCode::Cancelled, "the subscription was cancelled")
        } else {
            Failure::new(ErrorCode::Cancelled, "no partition is left in the subscription")
        };
        // An error only means that the connection is gone.
        drop(
            pushes
                .push(PushHeader { partition: None, outcome: Err(ended) }, FileSlice::default())
                .await,
        );
    }

    async fn push_all(&mut self, pushes: &impl Pushes) -> Result<(), Gone> {
        let mut turns: VecDeque<u32> = (0..).take(self.members.len()).collect();
        let mut queued = vec![true; self.members.len()];
        loop {
            self.end_forbidden(pushes).await?;
            if self.members.iter().all(Option::is_none) {
                return Ok(());
            }
            let max_bytes = tokio::select! {
                biased;
                max_bytes = self.credit.available(self.max_push_bytes) => max_bytes,
                Ok(()) = self.images.changed() => continue,
            };
            let Some(slot) = turns.pop_front() else {
                let changed = tokio::select! {
                    biased;
                    slots = self.waiter.changed() => slots,
                    Ok(()) = self.images.changed() => continue,
                };
                for slot in changed {
                    if !std::mem::replace(&mut queued[slot as usize], true) {
                        turns.push_back(slot);
                    }
                }
                continue;
            };
            queued[slot as usize] = false;
            if self.push_one(slot, max_bytes, pushes).await? {
                queued[slot as usize] = true;
                turns.push_back(slot);
            }
        }
    }

    /// Removes the partitions that the subscriber is no longer authorized to read.
    async fn end_forbidden(&mut self, pushes: &impl Pushes) -> Result<(), Gone> {
        let newer = {
            let image = self.images.borrow();
            let is_newer = !Arc::ptr_eq(image.access(), &self.rules);
            is_newer.then(|| Arc::clone(&image))
        };
        let Some(image) = newer else { return Ok(()) };
        self.rules = Arc::clone(image.access());
        for slot in &mut self.members {
            let Some(id) = slot.as_ref().map(|member| member.view.id) else { continue };
            if let Err(failure) = self.broker.require_id(&image, Operation::Read, id.topic_id) {
                *slot = None;
                pushes.push(header(id, Err(failure)), FileSlice::default()).await?;
            }
        }
        Ok(())
    }

    /// Pushes what one partition has to read. Returns whether there may be more.
    async fn push_one(
        &mut self,
        slot: u32,
        max_bytes: u32,
        pushes: &impl Pushes,
    ) -> Result<bool, Gone> {
        let Some(member) = &mut self.members[slot as usize] else { return Ok(false) };
        let id = member.view.id;
        let wanted = Wanted {
            leader_epoch: Some(member.leader_epoch),
            offset: member.offset,
            max_bytes: max_bytes as usize,
            isolation: self.isolation,
        };
        let (pool, metrics) = (&self.broker.cold_reads, &self.broker.metrics);
        let read = if self.rack.is_some() {
            in_sync::read(pool, &member.view, wanted, metrics).await
        } else {
            reads::read(pool, &member.view, wanted, metrics).await
        };
        let read = match read.and_then(check_aborted) {
            Ok(read) => read,
            Err(failure) => {
                self.members[slot as usize] = None;
                pushes.push(header(id, Err(failure)), FileSlice::default()).await?;
                return Ok(false);
            }
        };
        if read.bytes.is_empty() {
            return Ok(false);
        }
        let mut throttle = FetchThrottle::new(&self.broker, "");
        if !throttle.admit(&self.broker, read.bytes.len()) {
            sleep(throttle.wait(&self.broker, 0).await).await;
            return Ok(true);
        }
        let pause = throttle.wait(&self.broker, read.bytes.len()).await;
        member.offset = read.next_offset;
        let more = !read.unread().is_empty();
        self.credit.spend(read.bytes.len());
        reads::count(&member.view, &read.bytes, Protocol::Native);
        if let Some((is_local, bytes)) = &self.rack {
            count_for_rack(&self.broker, &member.view, *is_local, &read.bytes);
            bytes.consumed(read.bytes.len());
        }
        let pushed = FetchedPartition {
            high_watermark: read.high_watermark,
            log_start_offset: read.log_start_offset,
            leader_epoch: read.leader_epoch,
            batch_bytes: u32::try_from(read.bytes.len()).expect("a segment is shorter than 4 GiB"),
            stable: read.stable,
        };
        pushes.push(header(id, Ok(pushed)), read.bytes).await?;
        if !pause.is_zero() {
            sleep(pause).await;
        }
        let isolation = self.isolation;
        let member = self.members[slot as usize].as_ref();
        Ok(more || member.is_some_and(|member| member.has_more(isolation)))
    }
}

impl Member {
    fn has_more(&self, isolation: Isolation) -> bool {
        let end = match isolation {
            Isolation::ReadUncommitted => self.view.high_watermark(),
            Isolation::ReadCommitted => self.view.last_stable_offset(),
        };
        end > self.offset
    }
}

/// Rejects a read whose aborted transactions do not fit the header of a push.
fn check_aborted(read: Read) -> Result<Read, Failure> {
    let aborted = read.stable.as_ref().map_or(0, |stable| stable.aborted.len());
    if aborted > ABORTED_MAX {
        let message = format!(
            "{aborted} transactions were aborted there: one push names at most {ABORTED_MAX}"
        );
        return Err(Failure::new(ErrorCode::TooLarge, message));
    }
    Ok(read)
}

fn header(id: TopicPartition, outcome: Result<FetchedPartition, Failure>) -> PushHeader {
    PushHeader { partition: Some(id), outcome }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::{
        frame::{FrameKind, encode_head},
        messages::{AbortedRecords, StablePart},
    };

    use super::*;

    #[test]
    fn a_push_names_no_more_aborted_transactions_than_fit_its_header() {
        let read = |count| {
            let (first_offset, last_offset) = (Offset::MAX, Offset::MAX);
            let one = AbortedRecords { producer_id: i64::MAX, first_offset, last_offset };
            let stable = StablePart { last_stable_offset: Offset::MAX, aborted: vec![one; count] };
            Read {
                bytes: FileSlice::default(),
                next_offset: 1,
                high_watermark: 1,
                last_stable_offset: 1,
                log_start_offset: 0,
                leader_epoch: 1,
                stable: Some(stable),
                barriers: reads::Barriers::Stored,
            }
        };
        let most = check_aborted(read(ABORTED_MAX)).unwrap();
        encode_head(FrameKind::Push, 0, 1, &most.stable, 0).expect("it fits");
        assert_eq!(check_aborted(read(ABORTED_MAX + 1)).unwrap_err().code, ErrorCode::TooLarge);
    }
}
