//! A queue with what its host provides: a log, a store and a clock.

use std::collections::BTreeMap;

use bytes::Bytes;
use tidemark_protocol::{
    Compression, Failure, Offset, TimestampMs, TopicId, TopicPartition,
    batch::{Batch, BatchBuilder, RecordHeader, stamp},
    messages::{QueueOutcome, QueuePage, RecordState, UnfinishedRecord},
    queue::{Acknowledgement, DELIVER_AT_HEADER},
};
use tidemark_queue::{Acquisition, Demand, Holder, Now, Queue, Settings, scan::Batches};

pub(crate) const PARTITION: TopicPartition =
    TopicPartition { topic_id: TopicId::ZERO, partition: 0 };
pub(crate) const LOCK_MS: u64 = 1_000;
pub(crate) const START_MS: TimestampMs = 1_800_000_000_000;

/// The key and the due time of a record.
pub(crate) type Job = (Option<u32>, Option<TimestampMs>);

pub(crate) struct Rig {
    pub(crate) queue: Queue,
    pub(crate) now: Now,
    pub(crate) end: Offset,
    /// The deleted records that acquisitions have reported.
    pub(crate) reported: u64,
    log: Vec<Batch>,
    frontier: Offset,
    pub(crate) pages: BTreeMap<u32, QueuePage>,
}

impl Rig {
    pub(crate) fn new(settings: &[(&str, &str)]) -> Self {
        let given = settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let queue = Queue::open(Settings::of(&given.collect()), 0, Vec::new(), 0).unwrap();
        Self {
            queue,
            now: Now::new(0, START_MS),
            end: 0,
            reported: 0,
            log: Vec::new(),
            frontier: 0,
            pages: BTreeMap::new(),
        }
    }

    pub(crate) fn append(&mut self, jobs: impl IntoIterator<Item = Job>) {
        let now_ms = self.now.wall_ms;
        self.append_dated(jobs.into_iter().map(|job| (job, now_ms)));
    }

    /// Appends one batch of records with these timestamps.
    pub(crate) fn append_dated(&mut self, jobs: impl IntoIterator<Item = (Job, TimestampMs)>) {
        let mut builder = BatchBuilder::new(Compression::None);
        for ((key, due_ms), timestamp_ms) in jobs {
            let value = due_ms.map(|due_ms| due_ms.to_string().into());
            let header =
                value.is_some().then(|| RecordHeader { key: DELIVER_AT_HEADER.to_owned(), value });
            let key = key.map(u32::to_be_bytes);
            builder.push(timestamp_ms, key.as_ref().map(|key| &key[..]), None, header.as_slice());
        }
        let mut bytes = builder.build().unwrap().to_vec();
        stamp(&mut bytes, self.end, 0);
        let batch = Batch::parse(&mut Bytes::from(bytes)).unwrap();
        self.end = batch.header.next_offset();
        self.log.push(batch);
    }

    /// Scans one batch, if the queue wants to.
    pub(crate) fn scan(&mut self) -> bool {
        self.scan_batches(1)
    }

    pub(crate) fn scan_batches(&mut self, count: usize) -> bool {
        let Some(request) = self.queue.wanted_scan(self.now, self.end, true) else { return false };
        let first = self.log.partition_point(|it| it.header.next_offset() <= request.from);
        let read = self.log[first..].iter().take(count);
        let bytes: Vec<_> = read.clone().flat_map(|it| it.bytes().iter().copied()).collect();
        let batches = Batches::new(bytes.into(), read.map(|it| it.header).collect(), Vec::new());
        self.queue.scanned(&request, &request.run(&batches, self.now.wall_ms, usize::MAX).unwrap());
        true
    }

    /// Stores one write, if there are changes.
    pub(crate) fn write(&mut self, pages_max: usize) -> bool {
        let Some(write) = self.queue.take_write(pages_max) else { return false };
        self.frontier = write.frontier;
        for page in &write.pages {
            self.pages.remove(&page.number);
            self.pages.extend((!page.ranges.is_empty()).then(|| (page.number, page.clone())));
        }
        self.queue.written(&write);
        true
    }

    /// Scans and writes until the queue wants neither.
    pub(crate) fn settle(&mut self) {
        while self.scan() || self.write(512) {}
    }

    /// The queue of a new leader.
    pub(crate) fn reopened(&self) -> Queue {
        let pages = self.pages.values().cloned().collect();
        Queue::open(self.queue.settings().clone(), self.frontier, pages, self.end).unwrap()
    }

    /// The stored frontier, and the unfinished records below it.
    pub(crate) fn stored(&self) -> (Offset, Vec<UnfinishedRecord>) {
        (self.frontier, self.listed(&self.reopened()).collect())
    }

    /// The unfinished records of a queue, with the kept ones last.
    pub(crate) fn listed<'a>(
        &self,
        queue: &'a Queue,
    ) -> impl Iterator<Item = UnfinishedRecord> + use<'a> {
        queue.records(self.now, 0, None).chain(queue.records(self.now, 0, Some(RecordState::Kept)))
    }

    pub(crate) fn wait(&mut self, ms: u64) {
        self.now = Now::new(self.now.mono_ms + ms, self.now.wall_ms + ms.cast_signed());
        self.queue.tick(self.now);
    }

    /// The offsets with their delivery counts.
    pub(crate) fn acquire(&mut self, holder: Holder, count: u64) -> Vec<(Offset, u16)> {
        let Acquisition { ranges, deleted_records, .. } =
            self.queue.acquire(self.now, Demand::new(holder, count, LOCK_MS));
        self.reported += deleted_records;
        ranges
            .iter()
            .flat_map(|range| range.offsets().map(|at| (at, range.delivery_count)))
            .collect()
    }

    pub(crate) fn acknowledge(
        &mut self,
        holder: Holder,
        offset: Offset,
        outcome: QueueOutcome,
    ) -> Result<(), Failure> {
        let one = Acknowledgement::new(offset..offset + 1, outcome);
        self.queue.acknowledge(self.now, (holder, LOCK_MS), &[one])
    }
}
