//! The read-only view of a partition.
//!
//! The shard publishes its offsets and leadership here, and any task reads them without going
//! through the shard.

mod aborted;

use std::{
    collections::VecDeque,
    fmt,
    ops::Range,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, RwLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use tidemark_coordinator::producer_state::AbortedTransaction;
use tidemark_protocol::{BrokerId, ErrorCode, Failure, LeaderEpoch, Offset, TopicPartition};
use tidemark_replication::{FollowerStatus, LagOrigin};
use tidemark_runtime::{disk::Reader, metrics::TopicMetrics};
use tokio::sync::Notify;

use crate::{
    candidacy::Candidacy,
    loss_reports::LossReports,
    problems::{ProblemKind, Problems},
    remote::Remote,
    shard::ShardHandle,
    traffic::TrafficMeter,
    unconfirmed::Unconfirmed,
};

/// Value of `PartitionView::leadership` while this broker does not lead the partition.
const NOT_LEADING: u64 = 0;
/// Value of `PartitionView::followership` while this broker serves no consumers as a follower.
const NOT_SERVING: u64 = 0;
/// Maximum time that a request waits for the fsync of acknowledged records.
const ACKNOWLEDGED_WAIT_MAX: Duration = Duration::from_secs(5);

/// The published state of one partition of this broker.
#[derive(Debug)]
pub struct PartitionView {
    pub id: TopicPartition,
    pub topic: Arc<str>,
    pub metrics: Arc<TopicMetrics>,
    pub traffic: TrafficMeter,
    /// The local log. Older records may be in the bucket.
    pub reader: Reader,
    pub remote: Remote,
    pub problems: Problems,
    /// Whether the disk has failed a read since the node last checked its health.
    pub has_failed_read: AtomicBool,
    pub candidacy: Candidacy,
    pub unconfirmed: Unconfirmed,
    /// The shard that owns the log.
    pub shard: ShardHandle,
    high_watermark: AtomicU64,
    /// At most the high watermark.
    last_stable: AtomicU64,
    /// The local log has no committed barrier from this offset on.
    artefacts_end: AtomicU64,
    /// End of the records that were acknowledged in this leader epoch, before their fsync, by the only
    /// in-sync replica.
    acknowledged: AtomicU64,
    /// Aborted transactions, ordered by their end. Most partitions never have any.
    aborted: RwLock<VecDeque<AbortedTransaction>>,
    has_aborted: AtomicBool,
    aborted_version: AtomicU64,
    /// The offsets that `aborted` says nothing about, because they were corrupt when it was built.
    gaps: Mutex<Vec<Range<Offset>>>,
    has_gaps: AtomicBool,
    /// Deleted offsets that had no record.
    markers: Mutex<Range<Offset>>,
    /// The epoch in which this broker leads, plus one.
    leadership: AtomicU64,
    /// When that leadership began, on the monotonic clock.
    leads_since_ms: AtomicU64,
    /// The leader epoch in which this broker may serve consumers as a follower, plus one.
    followership: AtomicU64,
    /// Whether the high watermark covers everything that consumers may have seen under earlier
    /// leaders.
    watermark_known: AtomicBool,
    /// The state of the followers, as of the last report or append.
    followers: Mutex<Vec<(FollowerStatus, LagOrigin)>>,
    /// The ISR size and `min_insync_replicas`. `None` if this broker is not the leader.
    in_sync: Mutex<Option<(usize, usize)>>,
    /// The number of segments that were repaired.
    repairs: AtomicU64,
    /// Until when the topic's deletion keeps records out, on the monotonic clock.
    closed_until_ms: AtomicU64,
    deleted: AtomicBool,
    waiters: Waiters,
}

/// How far a follower is behind its leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FollowerLag {
    pub records: u64,
    /// An estimate.
    pub bytes: u64,
    pub ms: u64,
}

impl PartitionView {
    pub fn new(
        id: TopicPartition,
        topic: Arc<str>,
        metrics: Arc<TopicMetrics>,
        reader: Reader,
        shard: ShardHandle,
    ) -> Self {
        Self {
            id,
            topic,
            metrics,
            traffic: TrafficMeter::default(),
            unconfirmed: Unconfirmed::new(id, LossReports::default()),
            reader,
            remote: Remote::default(),
            problems: Problems::default(),
            candidacy: Candidacy::default(),
            shard,
            high_watermark: AtomicU64::new(0),
            last_stable: AtomicU64::new(0),
            artefacts_end: AtomicU64::new(0),
            acknowledged: AtomicU64::new(0),
            aborted: RwLock::default(),
            has_aborted: AtomicBool::new(false),
            aborted_version: AtomicU64::new(0),
            gaps: Mutex::default(),
            has_failed_read: AtomicBool::new(false),
            markers: Mutex::default(),
            has_gaps: AtomicBool::new(false),
            leadership: AtomicU64::new(NOT_LEADING),
            leads_since_ms: AtomicU64::new(0),
            followership: AtomicU64::new(NOT_SERVING),
            watermark_known: AtomicBool::new(false),
            followers: Mutex::default(),
            in_sync: Mutex::default(),
            repairs: AtomicU64::new(0),
            closed_until_ms: AtomicU64::new(0),
            deleted: AtomicBool::new(false),
            waiters: Waiters::default(),
        }
    }

    /// Refuses records, from the shard's next command on, so that the bucket gets all records
    /// before the topic is deleted.
    pub fn close_until(&self, until_ms: u64) {
        self.closed_until_ms.fetch_max(until_ms, Ordering::Release);
    }

    pub fn is_closed(&self, now_ms: u64) -> bool {
        now_ms < self.closed_until_ms.load(Ordering::Acquire)
    }

    /// `topic/partition`.
    pub fn name(&self) -> impl fmt::Display {
        fmt::from_fn(|out| write!(out, "{}/{}", self.topic, self.id.partition))
    }

    /// Exclusive end of committed records.
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark.load(Ordering::Acquire)
    }

    /// Exclusive end for `ReadCommitted` consumers: no transaction below it is open.
    pub fn last_stable_offset(&self) -> Offset {
        self.last_stable.load(Ordering::Acquire)
    }

    /// Whether records at or above `offset` were acknowledged without waiting for the high watermark.
    pub fn has_acknowledged_from(&self, offset: Offset) -> bool {
        self.acknowledged.load(Ordering::Acquire) > offset
    }

    /// Waits until the records acknowledged so far are committed.
    ///
    /// With one in-sync replica, Kafka commits a record before it acknowledges it, so clients read
    /// their own writes with `acks=1`. Here the high watermark waits for the fsync. Readers wait for it
    /// too, so that producers need not.
    pub async fn await_acknowledged(self: &Arc<Self>) {
        let end = self.acknowledged.load(Ordering::Acquire);
        // A change of leadership resets `acknowledged`.
        let is_pending = || {
            let high_watermark = self.high_watermark();
            high_watermark < end && self.has_acknowledged_from(high_watermark) && !self.is_deleted()
        };
        if !is_pending() {
            return;
        }
        let waiter = Arc::new(Waiter::default());
        let _watching = self.watch(&waiter, 0);
        let committed = async {
            while is_pending() {
                waiter.changed().await;
            }
        };
        // If the disk stalls, the request sees only the committed records.
        tokio::time::timeout(ACKNOWLEDGED_WAIT_MAX, committed).await.ok();
    }

    /// Checks that this broker leads the partition, and in the expected epoch if the caller names
    /// one. Returns the epoch.
    pub fn leader_epoch(&self, expected: Option<LeaderEpoch>) -> Result<LeaderEpoch, Failure> {
        if self.is_deleted() {
            return Err(unknown_partition(self.id));
        }
        let led = self.leadership.load(Ordering::Acquire).checked_sub(1);
        let led = led.map(|epoch| LeaderEpoch::try_from(epoch).expect("stored from an epoch"));
        check_epoch(&self.name(), led, expected)
    }

    /// The leader epoch, if this broker is an in-sync follower that hears from its leader.
    pub fn follower_epoch(&self) -> Option<LeaderEpoch> {
        let followed = self.followership.load(Ordering::Acquire).checked_sub(1);
        followed.map(|epoch| LeaderEpoch::try_from(epoch).expect("stored from an epoch"))
    }

    /// Whether a fetch, a fetch session or a subscription has watched the partition since the last
    /// call. A consumer without a session does not watch it between two fetches.
    pub fn take_watched(&self) -> bool {
        self.waiters.was_added.swap(false, Ordering::Relaxed)
            || self.waiters.any.load(Ordering::Relaxed)
    }

    /// The bytes that a follower has yet to copy, estimated. All of them until it reports.
    pub fn lag_bytes(&self, follower: &FollowerStatus) -> u64 {
        self.bytes_from(follower.log_end_offset)
    }

    /// Bytes from `offset` to the end of the log, estimated by its share of the offsets.
    pub fn bytes_from(&self, offset: Offset) -> u64 {
        let start = self.reader.log_start_offset();
        // The log may have restarted at another offset since.
        let end = self.reader.log_end_offset().max(start);
        let held = offset.clamp(start, end);
        let lacking = end - held;
        let all = (end - start).max(1);
        let bytes = u128::from(self.reader.size_bytes()) * u128::from(lacking) / u128::from(all);
        u64::try_from(bytes).unwrap_or(u64::MAX)
    }

    /// The followers and their lags. Empty if this broker is not the leader.
    pub fn follower_lags(&self, now_ms: u64) -> Vec<(FollowerStatus, FollowerLag)> {
        let end = self.reader.log_end_offset();
        let measure = |(follower, origin): (FollowerStatus, LagOrigin)| {
            let records = end.saturating_sub(origin.offset);
            if follower.is_known && records == 0 {
                return (follower, FollowerLag::default());
            }
            let bytes = self.bytes_from(origin.offset);
            let ms = now_ms.saturating_sub(origin.at_ms);
            (follower, FollowerLag { records, bytes, ms })
        };
        let followers = lock(&self.followers).clone();
        followers.into_iter().map(measure).collect()
    }

    /// Called by the shard, before the local start rises.
    pub(crate) fn set_deleted_markers(&self, offsets: Range<Offset>) {
        *lock(&self.markers) = offsets;
    }

    /// The last deleted offsets that are known to have had no record.
    pub fn deleted_markers(&self) -> Range<Offset> {
        lock(&self.markers).clone()
    }

    /// The first offset from `offset` on that may have had a record.
    pub fn skip_markers(&self, offset: Offset) -> Offset {
        let known = lock(&self.markers);
        if known.contains(&offset) { known.end } else { offset }
    }

    pub fn is_deleted(&self) -> bool {
        self.deleted.load(Ordering::Acquire)
    }

    /// The high watermark, if it is known. A new leader may not know yet what its predecessor
    /// committed.
    pub fn latest_offset(&self) -> Result<Offset, Failure> {
        if !self.watermark_known.load(Ordering::Acquire) {
            let message =
                format!("the leader of {} does not know yet what is committed", self.name());
            return Err(Failure::new(ErrorCode::OffsetNotAvailable, message));
        }
        let high_watermark = self.high_watermark();
        self.require_imported(high_watermark).map(|()| high_watermark)
    }

    /// Whether the committed batches from this offset on may include the barrier of a promotion, or an empty batch.
    pub fn may_have_artefact_from(&self, offset: Offset) -> bool {
        offset < self.artefacts_end.load(Ordering::Acquire).max(self.reader.log_start_offset())
    }

    /// Call it before readers can get such a batch.
    pub(crate) fn set_artefacts_end(&self, offset: Offset) {
        self.artefacts_end.store(offset, Ordering::Release);
    }

    /// The state of the followers. Empty if this broker is not the leader.
    pub fn followers(&self) -> Vec<FollowerStatus> {
        lock(&self.followers).iter().map(|(follower, _)| *follower).collect()
    }

    /// Whether the follower is in the ISR or proposed for it, so that commits wait for it.
    pub fn waits_for(&self, follower: BrokerId) -> bool {
        let is_it = |known: &FollowerStatus| {
            known.id == follower && (known.is_in_sync || known.is_proposed)
        };
        lock(&self.followers).iter().any(|(known, _)| is_it(known))
    }

    /// An explanation if the ISR is below `min_insync_replicas`, so that the leader rejects writes.
    pub fn too_few_in_sync(&self) -> Option<String> {
        let (in_sync, min) = (*lock(&self.in_sync))?;
        (in_sync < min).then(|| in_sync_of(in_sync, min))
    }

    /// Changes whenever corrupt records may have been repaired or deleted.
    pub fn repair_version(&self) -> (u64, Offset) {
        (self.repairs.load(Ordering::Acquire), self.reader.log_start_offset())
    }

    /// Counts a repaired segment, and wakes waiting readers. Called only by the shard.
    pub fn count_repair(&self) {
        self.repairs.fetch_add(1, Ordering::Release);
        self.waiters.wake();
    }

    /// Whether the local log is corrupt and leadership is about to move to another ISR member.
    pub fn is_about_to_be_given_up(&self) -> bool {
        let has_successor = lock(&self.in_sync).is_some_and(|(in_sync, _)| in_sync > 1);
        has_successor
            && self.reader.damaged_from().is_some()
            && !self.problems.all().contains_key(&ProblemKind::NoIntactCopy)
    }

    /// Advances the high watermark and wakes waiting readers. Called only by the shard.
    ///
    /// The two offsets are a consistent pair. A reader that loads the last stable offset first
    /// never finds it above the high watermark.
    pub fn set_high_watermark(&self, offset: Offset, last_stable: Offset) {
        self.high_watermark.store(offset, Ordering::Release);
        self.last_stable.store(last_stable, Ordering::Release);
        self.waiters.wake();
    }

    /// Called only by the shard, before it sends the acknowledgement.
    pub(crate) fn set_acknowledged(&self, end: Offset) {
        let before = self.acknowledged.fetch_max(end, Ordering::Release);
        if before <= self.high_watermark() {
            // The next fetch of a session has to visit the partition and wait for these records.
            self.waiters.for_each(Waiter::mark);
        }
    }

    /// Wakes waiting readers, because the log start has moved or something has come from the bucket.
    pub fn wake_readers(&self) {
        self.waiters.wake();
    }

    /// Called only by the shard, after it sets the high watermark.
    pub(crate) fn set_watermark_known(&self, known: bool) {
        self.watermark_known.store(known, Ordering::Release);
    }

    /// Called only by the shard.
    pub(crate) fn set_followers(
        &self,
        followers: impl Iterator<Item = (FollowerStatus, LagOrigin)>,
    ) {
        let mut known = lock(&self.followers);
        known.clear();
        known.extend(followers);
    }

    /// Called only by the shard, before it sets the leader epoch, which wakes readers that need
    /// both.
    pub(crate) fn set_in_sync(&self, in_sync: Option<(usize, usize)>) {
        *lock(&self.in_sync) = in_sync;
    }

    pub fn leads_since_ms(&self) -> u64 {
        self.leads_since_ms.load(Ordering::Acquire)
    }

    /// Notes the time if the epoch is new. Called only by the shard, before it sets that epoch.
    pub(crate) fn begin_leading(&self, epoch: LeaderEpoch, now_ms: u64) {
        if self.leadership.load(Ordering::Relaxed) != u64::from(epoch) + 1 {
            self.leads_since_ms.store(now_ms, Ordering::Release);
        }
    }

    /// Called only by the shard.
    pub fn set_leader_epoch(&self, epoch: Option<LeaderEpoch>) {
        let leadership = epoch.map_or(NOT_LEADING, |epoch| u64::from(epoch) + 1);
        if self.leadership.load(Ordering::Relaxed) != leadership {
            self.remote.set_leader_epoch(epoch, self.reader.log_end_offset() == 0);
            self.leadership.store(leadership, Ordering::Release);
            self.acknowledged.store(0, Ordering::Release);
        }
        self.waiters.wake();
    }

    /// Sets [`Self::follower_epoch`], and wakes waiting readers if it changes. Called only by the
    /// shard.
    pub(crate) fn set_follower_epoch(&self, epoch: Option<LeaderEpoch>) {
        let followership = epoch.map_or(NOT_SERVING, |epoch| u64::from(epoch) + 1);
        if self.followership.load(Ordering::Relaxed) != followership {
            self.followership.store(followership, Ordering::Release);
            self.waiters.wake();
        }
    }

    /// Marks the partition as deleted and wakes waiting readers. Called only by the shard.
    pub fn set_deleted(&self) {
        self.deleted.store(true, Ordering::Release);
        self.waiters.wake();
    }

    /// Notifies `waiter` under `slot` of every change until the result is dropped. Read the
    /// partition after this call, or a change in between is missed.
    pub fn watch(self: &Arc<Self>, waiter: &Arc<Waiter>, slot: u32) -> Watching {
        self.add_waiter(waiter, slot);
        Watching { view: Arc::clone(self), waiter: Arc::clone(waiter), slot }
    }

    /// Like [`Self::watch`], for a caller that holds the view and the waiter anyway, and calls
    /// [`Self::remove_waiter`].
    pub(super) fn add_waiter(&self, waiter: &Arc<Waiter>, slot: u32) {
        self.waiters.add(Arc::clone(waiter), slot);
    }

    pub(super) fn remove_waiter(&self, waiter: &Arc<Waiter>, slot: u32) {
        self.waiters.remove(waiter, slot);
    }
}

/// Checks the epoch that a request expects against the leader's.
pub(crate) fn check_epoch(
    name: &impl fmt::Display,
    led: Option<LeaderEpoch>,
    expected: Option<LeaderEpoch>,
) -> Result<LeaderEpoch, Failure> {
    let fail = |code, message| Err(Failure::new(code, message));
    match (led, expected) {
        (None, _) => fail(ErrorCode::NotLeader, format!("this broker does not lead {name}")),
        (Some(led), Some(expected)) if expected < led => {
            let message =
                format!("{name} is in leader epoch {led}, the request is from epoch {expected}");
            fail(ErrorCode::FencedLeaderEpoch, message)
        }
        (Some(led), Some(expected)) if expected > led => {
            let message =
                format!("{name} is in leader epoch {led} here, epoch {expected} is not known yet");
            fail(ErrorCode::UnknownLeaderEpoch, message)
        }
        (Some(led), _) => Ok(led),
    }
}

/// Formats the number of in-sync replicas.
pub(crate) fn in_sync_of(in_sync: usize, min: usize) -> String {
    format!("{in_sync} in sync, min_insync_replicas is {min}")
}

pub fn unknown_partition(id: TopicPartition) -> Failure {
    Failure::new(ErrorCode::UnknownTopicOrPartition, format!("there is no partition {id}"))
}

/// Waits for changes in several partitions.
#[derive(Debug, Default)]
pub struct Waiter {
    changed: Mutex<Changed>,
    notify: Notify,
}

/// The changed slots, without duplicates.
#[derive(Debug, Default)]
struct Changed {
    slots: Vec<u32>,
    is_listed: Vec<bool>,
}

impl Changed {
    fn add(&mut self, slot: u32) {
        let index = slot as usize;
        if self.is_listed.len() <= index {
            self.is_listed.resize(index + 1, false);
        }
        if !std::mem::replace(&mut self.is_listed[index], true) {
            self.slots.push(slot);
        }
    }

    fn take(&mut self) -> Vec<u32> {
        for slot in &self.slots {
            self.is_listed[*slot as usize] = false;
        }
        std::mem::take(&mut self.slots)
    }
}

impl Waiter {
    /// Waits until a watched partition changes. Returns all slots that changed since the last call,
    /// without duplicates.
    pub async fn changed(&self) -> Vec<u32> {
        loop {
            let changed = self.take();
            if !changed.is_empty() {
                return changed;
            }
            self.notify.notified().await;
        }
    }

    /// The slots that changed since the last call, without duplicates.
    pub fn take(&self) -> Vec<u32> {
        lock(&self.changed).take()
    }

    /// Records a change without waking the task.
    fn mark(&self, slot: u32) {
        lock(&self.changed).add(slot);
    }

    fn wake(&self, slot: u32) {
        self.mark(slot);
        self.notify.notify_one();
    }
}

/// Removes a waiter from a partition when dropped.
#[derive(Debug)]
pub struct Watching {
    view: Arc<PartitionView>,
    waiter: Arc<Waiter>,
    slot: u32,
}

impl Drop for Watching {
    fn drop(&mut self) {
        self.view.waiters.remove(&self.waiter, self.slot);
    }
}

/// The waiters of one partition. If there are none, a change costs the shard a fence and one load.
#[derive(Debug, Default)]
struct Waiters {
    any: AtomicBool,
    was_added: AtomicBool,
    list: Mutex<Vec<(Arc<Waiter>, u32)>>,
}

impl Waiters {
    fn add(&self, waiter: Arc<Waiter>, slot: u32) {
        let mut list = lock(&self.list);
        list.push((waiter, slot));
        self.any.store(true, Ordering::Relaxed);
        self.was_added.store(true, Ordering::Relaxed);
        // Pairs with the fence in `for_each`: either the shard sees the waiter, or the waiter sees
        // the change.
        std::sync::atomic::fence(Ordering::SeqCst);
    }

    fn remove(&self, waiter: &Arc<Waiter>, slot: u32) {
        let mut list = lock(&self.list);
        // One waiter may watch a partition under several slots.
        let is_it = |(other, its_slot): &(Arc<Waiter>, u32)| {
            *its_slot == slot && Arc::ptr_eq(other, waiter)
        };
        if let Some(at) = list.iter().position(is_it) {
            list.swap_remove(at);
        }
        self.any.store(!list.is_empty(), Ordering::Relaxed);
    }

    fn wake(&self) {
        self.for_each(Waiter::wake);
    }

    fn for_each(&self, visit: impl Fn(&Waiter, u32)) {
        std::sync::atomic::fence(Ordering::SeqCst);
        if self.any.load(Ordering::Relaxed) {
            for (waiter, slot) in lock(&self.list).iter() {
                visit(waiter, *slot);
            }
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
