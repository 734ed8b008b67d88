//! What a queue tells operators: records by state, why delivery has stopped, and counters.

use std::ops::AddAssign;

use tidemark_protocol::{
    Offset, TopicPartition,
    messages::{QueuePartition, QueueStall, RecordCounts, RecordState, UnfinishedRecord},
    queue::setting,
};

use super::Queue;
use crate::{
    Now,
    keys::Keys,
    unfinished::{Entry, State},
};

/// Numbers of records, by what has happened to them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    pub delivered: u64,
    pub accepted: u64,
    pub released: u64,
    pub rejected: u64,
    pub renewed: u64,
    pub timed_out: u64,
    pub dead_letters: u64,
    /// Deleted by retention or compaction before they were finished.
    pub expired: u64,
    pub skipped: u64,
    /// With a delay header that is not a number.
    pub malformed_headers: u64,
}

impl AddAssign for Counters {
    fn add_assign(&mut self, other: Self) {
        self.delivered += other.delivered;
        self.accepted += other.accepted;
        self.released += other.released;
        self.rejected += other.rejected;
        self.renewed += other.renewed;
        self.timed_out += other.timed_out;
        self.dead_letters += other.dead_letters;
        self.expired += other.expired;
        self.skipped += other.skipped;
        self.malformed_headers += other.malformed_headers;
    }
}

impl Queue {
    /// What has happened since the last call.
    pub fn take_counters(&mut self) -> Counters {
        std::mem::take(&mut self.counters)
    }

    /// The unfinished records that have been scanned.
    pub fn counts(&self) -> RecordCounts {
        self.unfinished.counts()
    }

    pub fn log_start_offset(&self) -> Offset {
        self.log_start_offset
    }

    /// The state of a partition whose high watermark is `end`, as it will be once the gap is reported.
    pub fn describe(&self, partition: TopicPartition, end: Offset) -> QueuePartition {
        let frontier = self.frontier.max(self.log_start_offset);
        let first = self.spans_outside_gap(0).find(|(_, entry)| entry.state != State::Kept);
        let start = first.map_or(frontier, |(offsets, _)| offsets.start);
        let mut described = QueuePartition::new(partition, start, frontier);
        described.first_kept = self.unfinished.kept().next().map(|(offsets, _)| offsets.start);
        (described.end_offset, described.records) = (Some(end), self.counts());
        for (offsets, entry) in self.scanned_gap() {
            *described.records.get_mut(entry.state.shown()) -= offsets.end - offsets.start;
        }
        let unscanned = end.saturating_sub(frontier);
        let state = if self.resumes_at_ms.is_some() {
            RecordState::Delayed
        } else {
            RecordState::Available
        };
        *described.records.get_mut(state) += unscanned;
        described.stall = self.stall(unscanned > 0 && !self.has_gap());
        described
    }

    fn stall(&self, has_unscanned: bool) -> Option<QueueStall> {
        let counts = self.counts();
        let is_locked_out = counts.available > 0 && self.free_locks() == 0;
        let (reason, message) = if is_locked_out && counts.acquired >= self.settings.locks_max {
            let cure = format!("acknowledge sooner, or raise {}", setting::LOCKS_MAX);
            (
                "locks",
                format!("workers hold {} records, which is the limit; {cure}", counts.acquired),
            )
        } else if has_unscanned && self.is_full() {
            let (name, limit) = (setting::WAITING_MAX, self.settings.waiting_max);
            (
                "waiting",
                format!("more than {limit} records wait, so later ones do too; raise {name}"),
            )
        } else if is_locked_out
            || self.lacks_memory_for_keys()
            || (has_unscanned && self.is_out_of_memory())
        {
            ("memory", "the broker's memory for queues is used up; raise memory_bytes".to_owned())
        } else if counts.parked > 0 {
            ("parked", "failed records block their keys; redrive or skip them".to_owned())
        } else {
            return None;
        };
        Some(QueueStall::new(reason, message))
    }

    /// The key with the most unfinished records: their number, and the offset of the first. It looks at
    /// every record.
    pub fn longest_key(&self) -> Option<(u64, Offset)> {
        self.keys.as_ref().and_then(Keys::longest)
    }

    /// The unfinished records from an offset on, without their keys. Kept ones only if they are `wanted`.
    pub fn records(
        &self,
        now: Now,
        from: Offset,
        wanted: Option<RecordState>,
    ) -> impl Iterator<Item = UnfinishedRecord> {
        let spans = self.spans_outside_gap(from);
        let spans = spans.filter(move |(_, Entry { state, .. })| {
            wanted.map_or(*state != State::Kept, |wanted| wanted == state.shown())
        });
        spans.flat_map(move |(offsets, entry)| offsets.map(move |offset| show(now, offset, entry)))
    }
}

fn show(now: Now, offset: Offset, Entry { state, deliveries }: Entry) -> UnfinishedRecord {
    let mut record = UnfinishedRecord::new(offset, state.shown(), deliveries);
    match state {
        State::Acquired { holder, deadline_ms, .. } => {
            let left_ms = deadline_ms.saturating_sub(now.mono_ms);
            record.until_ms = Some(now.wall_ms.saturating_add_unsigned(left_ms));
            record.delivery_count = deliveries.saturating_add(1);
            // With the whole lease, the reader could acknowledge the record.
            record.lease = Some(holder & !u64::from(u32::MAX));
        }
        State::Delayed { due_ms } => record.until_ms = Some(due_ms),
        State::Available
        | State::Blocked
        | State::Archiving { .. }
        | State::Parked
        | State::Kept
        | State::Reported { .. } => {}
    }
    record
}
