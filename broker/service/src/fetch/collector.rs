//! Reads the partitions of one fetch, and fits their records into the response.
//!
//! Records in memory are sliced at once. Cold reads, which may wait for the disk, run concurrently
//! and with a deadline. Results enter the response in queue order whichever read finishes first, so
//! the first partition with records always gets at least one batch.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use tidemark_controller::Image;
use tidemark_partitions::{
    reads::{self, FetchSet, Read, Wanted, in_sync},
    view::{PartitionView, unknown_partition},
};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, LeaderEpoch, TopicId,
    messages::{FetchPartition, FetchResponse, FetchedPartition, Operation, StablePart},
};
use tidemark_storage::disk::FileSlice;
use tokio::{
    sync::mpsc,
    time::{Instant, timeout_at},
};

use super::{Fetch, Fetched, ReadFrom, count_for_rack, is_local};
use crate::throttle::FetchThrottle;

/// Most payload bytes in one response, whatever the request asks for. The first batch may exceed it.
const FETCH_BYTES_MAX: usize = 24 << 20;
/// Most concurrent cold reads of one fetch.
const COLD_READS_MAX: usize = 16;
/// After this time the response is sent without the cold reads that are still running, provided
/// that one has finished. That condition keeps a slow disk from starving lagging partitions.
const COLD_READ_WAIT: Duration = Duration::from_secs(1);
/// After this time they fail in any case. It is well below the request timeout of Kafka's clients.
const COLD_READ_TIMEOUT: Duration = Duration::from_secs(10);

type Outcome = Result<Read, Failure>;

/// A response under construction. A place is an index into the queue of the set, and into the
/// response.
pub(super) struct Collector<'a> {
    fetch: Fetch<'a>,
    set: &'a mut FetchSet,
    max_bytes: usize,
    fetched: Fetched,
    bytes: usize,
    /// The room that is left at each place whose read has stopped before the readable end: at a size
    /// limit, or at the end of a segment or of its written part. As in Kafka, it counts for
    /// `min_bytes`, because waiting would not add these records.
    left_behind: BTreeMap<usize, usize>,
    /// Whether a batch did not fit `max_bytes`. Further partitions are not read then.
    is_full: bool,
    has_error: bool,
    /// Whether cold reads were abandoned at their deadline.
    is_overdue: bool,
    /// During the first pass: the partitions that were read up to the high watermark and have
    /// acknowledged records above it.
    unflushed: Option<Vec<(usize, Arc<PartitionView>)>>,
}

/// One pass over some partitions.
struct Pass<'a> {
    image: &'a Image,
    /// The last topic that passed the ACL check. Partitions of a topic are usually adjacent.
    authorized: Option<TopicId>,
    /// When the first cold read of the pass started.
    cold_since: Option<Instant>,
    has_finished_cold_read: bool,
    cold: Option<ColdBatch>,
}

/// Cold reads in progress, and the results that are queued behind them.
struct ColdBatch {
    /// In queue order.
    entries: Vec<Entry>,
    running: usize,
    /// How much of the response the entries are expected to take.
    reserved_bytes: usize,
    /// Each read sends its index in `entries` and its result. Dropping the receiver cancels the
    /// reads that have not started.
    results: mpsc::Receiver<(usize, Outcome)>,
    sender: mpsc::Sender<(usize, Outcome)>,
}

struct Entry {
    place: usize,
    /// Only the partition's offsets while the read is running.
    outcome: Outcome,
    is_running: bool,
    /// The leader epoch in which a cold read began. `None` for other entries.
    began_in: Option<LeaderEpoch>,
}

/// A read that has to go to the disk.
struct ColdRead {
    view: Arc<PartitionView>,
    read: Read,
    max_bytes: usize,
}

enum Attempt {
    Done(Read),
    Cold(ColdRead),
    /// Only the offsets: the consumer should read from this follower.
    Redirected(Read, BrokerId),
}

impl<'a> Collector<'a> {
    pub(super) fn new(fetch: Fetch<'a>, set: &'a mut FetchSet) -> Self {
        let count = set.queue().len();
        assert_eq!(count, fetch.request.partitions.len(), "the request lists the queue");
        Self {
            fetch,
            set,
            max_bytes: (fetch.request.max_bytes as usize).min(FETCH_BYTES_MAX),
            fetched: Fetched {
                response: FetchResponse { partitions: Vec::with_capacity(count) },
                payload: Vec::with_capacity(count),
                redirects: BTreeMap::new(),
            },
            bytes: 0,
            left_behind: BTreeMap::new(),
            is_full: false,
            has_error: false,
            is_overdue: false,
            unflushed: Some(Vec::new()),
        }
    }

    /// Whether the response should be sent without waiting for more records.
    pub(super) fn is_complete(&self) -> bool {
        let min_bytes = (self.fetch.request.min_bytes as usize).min(self.max_bytes);
        let is_urgent = self.has_error || !self.fetched.redirects.is_empty();
        let is_enough = self.bytes >= min_bytes
            || self.bytes + self.left_behind.values().sum::<usize>() >= min_bytes;
        is_enough || self.is_full || is_urgent || self.is_overdue
    }

    /// Reads every queued partition, including the records that were acknowledged before their
    /// fsync.
    pub(super) async fn read_queued(&mut self) {
        let image = self.fetch.broker.image();
        self.set.set_acls(image.access());
        self.read(&image, 0..self.set.queue().len()).await;
        let unflushed = self.unflushed.take().unwrap_or_default();
        if !unflushed.is_empty() {
            join_all(unflushed.iter().map(|(_, view)| view.await_acknowledged())).await;
            self.reread(unflushed.into_iter().map(|(place, _)| place).collect()).await;
        }
    }

    /// Rereads these places, or all partitions if the ACLs have changed. Returns the metadata that
    /// was used.
    pub(super) async fn reread(&mut self, places: Vec<usize>) -> Arc<Image> {
        let image = self.fetch.broker.image();
        if self.set.set_acls(image.access()) {
            self.read(&image, 0..self.set.queue().len()).await;
        } else {
            self.read(&image, places.into_iter()).await;
        }
        image
    }

    /// Starts to watch the partitions. Returns those that changed between their read and now.
    pub(super) fn watch(&mut self) -> Vec<usize> {
        if !self.set.watch() {
            return Vec::new();
        }
        let read = self.set.queue().iter().zip(&self.fetched.response.partitions).enumerate();
        let stale = read.filter_map(|(place, (&slot, outcome))| {
            let view = self.set.view(slot)?;
            // A download may have ended, which moves no offset.
            let is_stale = view.is_read_remotely(self.wanted(place).offset);
            (!is_current(view, outcome.as_ref().ok()?) || is_stale).then_some(place)
        });
        stale.collect()
    }

    /// Waits until partitions change, and returns their places. Cancel safe.
    pub(super) async fn changed(&mut self) -> Vec<usize> {
        self.set.changed().await
    }

    /// The response. It has no records if the client is too far over its quota.
    pub(super) fn finish(mut self, throttle: &mut FetchThrottle) -> Fetched {
        if !throttle.admit(self.fetch.broker, self.bytes) {
            self.fetched.payload.fill(FileSlice::default());
            for partition in self.fetched.response.partitions.iter_mut().flatten() {
                partition.batch_bytes = 0;
            }
        }
        let Fetch { broker, from, .. } = self.fetch;
        let records = self.set.queue().iter().zip(&self.fetched.payload);
        for (&slot, records) in records.filter(|(_, records)| !records.is_empty()) {
            if let Some(view) = self.set.view(slot) {
                reads::count(view, records, self.fetch.protocol);
                if let ReadFrom::InSyncReplica { rack, .. } = from {
                    count_for_rack(broker, view, is_local(broker, rack), records);
                }
            }
        }
        if let ReadFrom::InSyncReplica { rack, .. } = from
            && let bytes @ 1.. =
                self.fetched.payload.iter().map(|records| records.len()).sum::<usize>()
        {
            broker.rack_bytes(rack).consumed(bytes);
        }
        if let ReadFrom::InSyncReplica { redirects: Some(redirects), .. } = from {
            for &place in self.fetched.redirects.keys() {
                let &FetchPartition { partition, offset, .. } = self.wanted(place);
                redirects.record(
                    partition,
                    offset,
                    broker.clock.now(),
                    &broker.memory.fetch_sessions,
                );
            }
        }
        self.fetched
    }

    fn wanted(&self, place: usize) -> &FetchPartition {
        let listed = self.fetch.request.partitions.get(place);
        listed.unwrap_or_else(|| self.set.wanted(self.set.queue()[place]))
    }

    /// The bytes that the response already has for a partition.
    fn held_bytes(&self, place: usize) -> usize {
        self.fetched.payload.get(place).map_or(0, |records| records.len())
    }

    /// Most bytes for a partition. A reread may always keep what the partition has.
    fn room(&self, place: usize, reserved_bytes: usize) -> usize {
        let held = self.held_bytes(place);
        let left = self.max_bytes.saturating_sub(self.bytes - held + reserved_bytes);
        left.min(self.wanted(place).max_bytes as usize).max(held)
    }

    /// Places that the response does not have yet must come in ascending order.
    async fn read(&mut self, image: &Image, places: impl Iterator<Item = usize>) {
        let mut pass = Pass {
            image,
            authorized: None,
            cold_since: None,
            has_finished_cold_read: false,
            cold: None,
        };
        for place in places {
            self.fetched.redirects.remove(&place);
            let outcome = match self.attempt(place, &mut pass) {
                Ok(Attempt::Cold(cold)) if !self.is_overdue => {
                    pass.cold.get_or_insert_with(ColdBatch::new).start(self.fetch, place, cold);
                    None
                }
                Ok(Attempt::Done(read) | Attempt::Cold(ColdRead { read, .. })) => Some(Ok(read)),
                Ok(Attempt::Redirected(read, follower)) => {
                    self.fetched.redirects.insert(place, follower);
                    Some(Ok(read))
                }
                Err(failure) => Some(Err(failure)),
            };
            match (outcome, &mut pass.cold) {
                (Some(outcome), None) => self.admit(place, outcome),
                (Some(outcome), Some(batch)) => batch.push(place, outcome),
                (None, _) => {}
            }
            let is_saturated = |batch: &mut ColdBatch| {
                batch.running == COLD_READS_MAX
                    || self.bytes + batch.reserved_bytes >= self.max_bytes
            };
            if let Some(batch) = pass.cold.take_if(is_saturated) {
                Box::pin(self.complete(batch, &mut pass)).await;
            }
        }
        if let Some(batch) = pass.cold.take() {
            Box::pin(self.complete(batch, &mut pass)).await;
        }
    }

    /// Reads a partition as far as that is possible without blocking.
    fn attempt(&mut self, place: usize, pass: &mut Pass<'_>) -> Result<Attempt, Failure> {
        self.look_up(place, pass)?;
        let view = self.set.view(self.set.queue()[place]).expect("it was just looked up");
        let leader_epoch = self.wanted(place).leader_epoch;
        let current_epoch = match self.fetch.from {
            ReadFrom::Leader => view.leader_epoch(leader_epoch)?,
            ReadFrom::InSyncReplica { .. } => in_sync::epoch(view, leader_epoch)?,
            ReadFrom::AnyReplica => {
                let partition = pass.image.partition(view.id);
                partition.ok_or_else(|| unknown_partition(view.id))?.leader_epoch
            }
        };
        self.confirm(place, current_epoch, self.attempt_in(current_epoch, place, view, pass))
    }

    /// The rest of [`Self::attempt`], for a partition that this broker may serve.
    fn attempt_in(
        &self,
        current_epoch: LeaderEpoch,
        place: usize,
        view: &Arc<PartitionView>,
        pass: &Pass<'_>,
    ) -> Result<Attempt, Failure> {
        let &FetchPartition { leader_epoch, offset, .. } = self.wanted(place);
        let max_bytes = self.room(place, pass.cold.as_ref().map_or(0, |it| it.reserved_bytes));
        let isolation = self.fetch.request.isolation;
        let wanted = Wanted { leader_epoch, offset, max_bytes, isolation };
        let mut read = Read::offsets(view, current_epoch, wanted)?;
        if view.may_have_artefact_from(offset) {
            read.barriers = self.fetch.barriers;
        }
        if let ReadFrom::InSyncReplica { rack, redirects: Some(redirects) } = self.fetch.from
            && !is_local(self.fetch.broker, rack)
            && !view.is_read_remotely(offset)
            && let now = self.fetch.broker.clock.now()
            && let Some(follower) = redirects.choose(pass.image, view, rack, offset, now)
        {
            return Ok(Attempt::Redirected(read, follower));
        }
        let has_no_room =
            self.bytes > 0 && self.held_bytes(place) == 0 && (self.is_full || max_bytes == 0);
        if has_no_room || read.load_hot(view, max_bytes, &self.fetch.broker.metrics)? {
            return Ok(Attempt::Done(read));
        }
        Ok(Attempt::Cold(ColdRead { view: Arc::clone(view), read, max_bytes }))
    }

    /// See [`in_sync::confirm`].
    fn confirm<T>(
        &self,
        place: usize,
        epoch: LeaderEpoch,
        outcome: Result<T, Failure>,
    ) -> Result<T, Failure> {
        match (self.fetch.from, self.set.view(self.set.queue()[place])) {
            (ReadFrom::InSyncReplica { .. }, Some(view)) => in_sync::confirm(view, epoch, outcome),
            _ => outcome,
        }
    }

    /// Authorizes and finds a partition, unless the set has a live view of it.
    fn look_up(&mut self, place: usize, pass: &mut Pass<'_>) -> Result<(), Failure> {
        let slot = self.set.queue()[place];
        if self.set.view(slot).is_some_and(|view| !view.is_deleted()) {
            return Ok(());
        }
        let (broker, id) = (self.fetch.broker, self.wanted(place).partition);
        if pass.authorized != Some(id.topic_id) {
            broker.require_id(pass.image, Operation::Read, id.topic_id)?;
            // A topic that is newer than this metadata was not checked against the ACLs.
            pass.image.topic_by_id(id.topic_id).ok_or_else(|| unknown_partition(id))?;
            pass.authorized = Some(id.topic_id);
        }
        self.set.attach(slot, broker.node.find_partition(id)?);
        Ok(())
    }

    /// Waits for the cold reads of a batch until their deadline, and admits all its entries.
    async fn complete(&mut self, mut batch: ColdBatch, pass: &mut Pass<'_>) {
        let since = *pass.cold_since.get_or_insert_with(Instant::now);
        while batch.running > 0 {
            let wait = if pass.has_finished_cold_read { COLD_READ_WAIT } else { COLD_READ_TIMEOUT };
            let Ok(Some((index, outcome))) = timeout_at(since + wait, batch.results.recv()).await
            else {
                self.is_overdue = true;
                break;
            };
            let entry = &mut batch.entries[index];
            (entry.outcome, entry.is_running) = (outcome, false);
            batch.running -= 1;
            pass.has_finished_cold_read = true;
        }
        for Entry { place, mut outcome, is_running, began_in } in batch.entries {
            if is_running && !pass.has_finished_cold_read {
                let (id, seconds) = (self.wanted(place).partition, COLD_READ_TIMEOUT.as_secs());
                let message = format!("reading {id} from disk took more than {seconds} s");
                outcome = Err(Failure::new(ErrorCode::Timeout, message));
            }
            if let Some(epoch) = began_in {
                outcome = self.confirm(place, epoch, outcome);
            }
            self.admit(place, outcome);
        }
    }

    fn note_unflushed(&mut self, place: usize, read: &Read) {
        if let Some(unflushed) = &mut self.unflushed
            && read.next_offset >= read.high_watermark
            && let Some(view) = self.set.view(self.set.queue()[place])
            && view.has_acknowledged_from(read.high_watermark)
        {
            unflushed.push((place, Arc::clone(view)));
        }
    }

    /// Puts the result for a partition into the response, without its records if they do not fit.
    fn admit(&mut self, place: usize, outcome: Outcome) {
        let (room, other_bytes) = (self.room(place, 0), self.bytes - self.held_bytes(place));
        let (partition, records) = match outcome {
            Ok(mut read) => {
                self.note_unflushed(place, &read);
                if !read.bytes.is_empty() && !read.unread().is_empty() {
                    self.left_behind.insert(place, room.saturating_sub(read.bytes.len()));
                } else {
                    self.left_behind.remove(&place);
                }
                read.end_before_omitted_barrier(self.wanted(place).offset);
                // Storage returns at least one batch, which only the first partition may oversize.
                if read.bytes.len() > room && other_bytes > 0 {
                    self.is_full |= read.bytes.len() <= self.wanted(place).max_bytes as usize;
                    (read.bytes, read.stable) = (FileSlice::default(), None);
                }
                let last_stable_offset = read.last_stable_offset;
                let no_aborted = StablePart { last_stable_offset, aborted: Vec::new() };
                let partition = FetchedPartition {
                    high_watermark: read.high_watermark,
                    log_start_offset: read.log_start_offset,
                    leader_epoch: read.leader_epoch,
                    batch_bytes: u32::try_from(read.bytes.len())
                        .expect("a segment is shorter than 4 GiB"),
                    stable: read.stable.or(Some(no_aborted)),
                };
                (Ok(partition), read.bytes)
            }
            Err(failure) => {
                self.has_error = true;
                self.set.detach(self.set.queue()[place]);
                (Err(failure), FileSlice::default())
            }
        };
        self.bytes = other_bytes + records.len();
        let Fetched { response, payload, .. } = &mut self.fetched;
        if place == payload.len() {
            response.partitions.push(partition);
            payload.push(records);
        } else {
            (response.partitions[place], payload[place]) = (partition, records);
        }
    }
}

impl ColdBatch {
    fn new() -> Self {
        let (sender, results) = mpsc::channel(COLD_READS_MAX);
        Self { entries: Vec::new(), running: 0, reserved_bytes: 0, results, sender }
    }

    fn push(&mut self, place: usize, outcome: Outcome) {
        self.reserved_bytes += outcome.as_ref().map_or(0, |read| read.bytes.len());
        self.entries.push(Entry { place, outcome, is_running: false, began_in: None });
    }

    /// The read gets its own task: a stalled connection does not poll its requests, and would
    /// otherwise hold on to threads of the pool once they are granted.
    fn start(&mut self, fetch: Fetch<'_>, place: usize, cold: ColdRead) {
        let ColdRead { view, read, max_bytes } = cold;
        let available = usize::try_from(view.bytes_from(read.next_offset)).unwrap_or(usize::MAX);
        self.reserved_bytes += max_bytes.min(available);
        self.running += 1;
        let (index, sender) = (self.entries.len(), self.sender.clone());
        let began_in = Some(read.leader_epoch);
        self.entries.push(Entry { place, outcome: Ok(read.clone()), is_running: true, began_in });
        let node = Arc::clone(&fetch.broker.node);
        fetch.broker.tasks.spawn("cold-read", async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                outcome = read.load(&node.cold_reads, &view, max_bytes, &node.metrics) => {
                    drop(sender.send((index, outcome)).await);
                }
            }
        });
    }
}

/// Whether reading the partition again would find the same offsets.
fn is_current(view: &PartitionView, found: &FetchedPartition) -> bool {
    let last_stable_offset = found.stable.as_ref().map(|stable| stable.last_stable_offset);
    view.high_watermark() == found.high_watermark
        && Some(view.last_stable_offset()) == last_stable_offset
        && view.log_start_offset() == found.log_start_offset
        && in_sync::epoch(view, Some(found.leader_epoch)).is_ok()
}
