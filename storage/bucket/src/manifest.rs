//! The manifest of a partition: which objects hold which offsets, now and in the recent past.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    LeaderEpoch, Offset, TimestampMs, ids::NO_TIMESTAMP, limits::BATCH_BYTES_MAX,
    messages::AbortedRecords,
};

use crate::{Bucket, BucketError, document, layout};

/// Largest data object: a full one, and one more batch.
const OBJECT_BYTES_MAX: u64 = 2 * BATCH_BYTES_MAX as u64;
/// Far beyond what a document can list, and low enough that sums of sizes cannot overflow.
const PARTITION_BYTES_MAX: u64 = 1 << 52;
/// Most earlier log starts, and most superseded manifests.
const HISTORY_MAX: usize = 256;

/// A data object, or a chapter: a separate document with older entries, which keeps manifests small.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Entry {
    pub object: String,
    /// The offsets that count. The object may hold more.
    pub base: Offset,
    pub end: Offset,
    /// The size of the data object, or of all those of the chapter.
    pub bytes: u64,
    /// Of a data object.
    pub crc32c: u32,
    pub max_timestamp: TimestampMs,
    /// By the store's clock, the records were committed after `since_ms` and before `copied_ms`.
    pub since_ms: TimestampMs,
    pub copied_ms: TimestampMs,
    /// The leader epoch of the last batch.
    pub last_epoch: LeaderEpoch,
    /// The aborted transactions with records in a data object.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aborted: Vec<AbortedRecords>,
}

/// A log start that held until a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PastStart {
    pub(crate) start: Offset,
    pub(crate) until_ms: TimestampMs,
}

/// An earlier manifest that is kept, because the next one replaced its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Superseded {
    pub(crate) number: u64,
    pub(crate) at_ms: TimestampMs,
}

/// The chapters and then the entries cover the offsets up to `end` without a gap. Those below `start`
/// are deleted, and kept only for restores to an earlier time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Manifest {
    /// From its name. 0: the partition has no manifest.
    #[serde(skip)]
    pub number: u64,
    /// The leader epoch of its writer.
    pub epoch: LeaderEpoch,
    /// Unique to each attempt to commit.
    pub(crate) writer: String,
    /// The topic's name, for people.
    pub topic: String,
    pub start: Offset,
    pub end: Offset,
    pub chapters: Vec<Entry>,
    /// Empty only if there are no chapters either.
    pub entries: Vec<Entry>,
    pub(crate) starts: Vec<PastStart>,
    pub(crate) superseded: Vec<Superseded>,
    /// The directories of other partitions in which it may have objects, after a restore.
    pub borrowed: BTreeSet<String>,
    /// For how long an object outlives the last manifest that lists it.
    pub grace_ms: u64,
}

impl Entry {
    /// The entries from the one that holds `offset`.
    pub fn from_offset(entries: &[Self], offset: Offset) -> &[Self] {
        &entries[entries.partition_point(|entry| entry.end <= offset)..]
    }

    /// The summary of consecutive entries, without a name.
    pub(crate) fn spanning(entries: &[Self]) -> Self {
        let (first, last) = entries.first().zip(entries.last()).expect("a chapter is not empty");
        let times = |time: fn(&Self) -> TimestampMs| entries.iter().map(time);
        Self {
            base: first.base,
            end: last.end,
            bytes: entries.iter().map(|entry| entry.bytes).sum(),
            max_timestamp: times(|it| it.max_timestamp).max().unwrap_or(NO_TIMESTAMP),
            since_ms: times(|it| it.since_ms).min().unwrap_or(0),
            copied_ms: times(|it| it.copied_ms).max().unwrap_or(0),
            last_epoch: last.last_epoch,
            ..Self::default()
        }
    }

    /// When its newest record was written, as far as can be told. As for a segment, a missing or
    /// future timestamp must not keep it forever.
    pub fn written_ms(&self) -> TimestampMs {
        if self.max_timestamp < 0 { self.copied_ms } else { self.max_timestamp.min(self.copied_ms) }
    }

    /// Its share of a document's size.
    fn weight(&self) -> usize {
        1 + self.aborted.len() / 2
    }
}

impl Manifest {
    /// Decodes and validates the object of that name. The bytes may be anything.
    pub fn decode(name: &str, bytes: &[u8]) -> Result<Self, BucketError> {
        let mut manifest: Self = document::decode(name, bytes)?;
        manifest.number = layout::number_of(name).unwrap_or(0);
        manifest.check().map_err(|problem| BucketError::corrupt(name, problem))?;
        if manifest.spans().map(|span| span.bytes).sum::<u64>() > PARTITION_BYTES_MAX {
            return Err(BucketError::corrupt(name, "its sizes are impossible"));
        }
        Ok(manifest)
    }

    pub fn encode(&self) -> Bytes {
        document::encode(self)
    }

    pub(crate) fn check(&self) -> Result<(), &'static str> {
        let first = self.spans().next().map_or(self.end, |first| first.base);
        if first > self.start || self.start > self.end {
            return Err("its start is outside its entries");
        }
        if self.entries.is_empty() && !self.chapters.is_empty() {
            return Err("it has chapters but no entries");
        }
        if self.starts.len().max(self.superseded.len()) > HISTORY_MAX {
            return Err("its history is too long");
        }
        if !self.starts.iter().map(|past| past.start).chain([self.start]).is_sorted() {
            return Err("its earlier starts are out of order");
        }
        if !self.borrowed.iter().all(|dir| layout::is_valid(dir)) {
            return Err("it names an invalid directory");
        }
        check_sizes(&self.entries)?;
        check_sequence(self.spans(), first, self.end)
    }

    /// The chapters and then the entries.
    pub fn spans(&self) -> impl DoubleEndedIterator<Item = &Entry> {
        self.chapters.iter().chain(&self.entries)
    }

    /// The size of the objects with records from the start on, to the precision of a chapter.
    pub fn size_bytes(&self) -> u64 {
        self.spans().filter(|span| span.end > self.start).map(|span| span.bytes).sum()
    }

    /// The greatest timestamp from the start on, to the precision of a chapter.
    pub fn max_timestamp(&self) -> TimestampMs {
        let live = self.spans().filter(|span| span.end > self.start);
        live.map(|span| span.max_timestamp).max().unwrap_or(NO_TIMESTAMP)
    }

    /// Appends an entry that begins at the end.
    pub fn push(&mut self, entry: Entry) {
        assert_eq!(entry.base, self.end, "an upload begins where the manifest ends");
        self.end = entry.end;
        self.entries.push(entry);
    }

    /// Removes the small entries at the end that an upload of `bytes` more should include again, so
    /// that objects stay few. A byte is then sent about once for each doubling of its object. Returns
    /// the earliest `since_ms` among them.
    pub fn reopen(&mut self, mut bytes: u64, bytes_max: u64, from: Offset) -> Option<TimestampMs> {
        let (from, mut since_ms) = (from.max(self.start), None);
        while let Some(last) = self.entries.pop_if(|last| {
            last.base >= from && last.bytes <= bytes && last.bytes + bytes <= bytes_max
        }) {
            (self.end, since_ms) = (last.base, Some(last.since_ms));
            bytes += last.bytes;
        }
        since_ms
    }

    /// Deletes the records below `start`, if that is above the present start.
    pub fn raise_start(&mut self, start: Offset, now_ms: TimestampMs) {
        if start > self.end {
            self.start_over(start, now_ms);
        } else if start > self.start {
            self.starts.push(PastStart { start: self.start, until_ms: now_ms });
            self.start = start;
            self.thin_out_starts();
        }
    }

    /// Joins the two shortest neighbouring periods in favour of the lower start: a restore gets more,
    /// never less. The first period never grows, so that it expires.
    fn thin_out_starts(&mut self) {
        let gap = |at: &usize| self.starts[*at].until_ms.abs_diff(self.starts[at - 2].until_ms);
        if self.starts.len() > HISTORY_MAX
            && let Some(at) = (2..self.starts.len()).min_by_key(gap)
        {
            self.starts[at - 1].until_ms = self.starts.remove(at).until_ms;
        }
    }

    /// Empties the manifest and continues at `offset`.
    pub fn start_over(&mut self, offset: Offset, now_ms: TimestampMs) {
        self.supersede(now_ms);
        (self.start, self.end) = (offset, offset);
        (self.chapters, self.entries, self.starts) = (Vec::new(), Vec::new(), Vec::new());
    }

    /// Keeps the committed manifest for restores, before records of it are replaced.
    pub fn supersede(&mut self, now_ms: TimestampMs) {
        let is_kept = self.superseded.last().is_some_and(|last| last.number == self.number);
        if !self.entries.is_empty() && !is_kept {
            if self.superseded.len() == HISTORY_MAX {
                self.superseded.remove(0);
            }
            self.superseded.push(Superseded { number: self.number, at_ms: now_ms });
        }
    }

    /// Removes the offsets from `end` on, which is the end of a batch and at least the first offset.
    pub async fn truncate(&mut self, bucket: &Bucket, end: Offset) -> Result<(), BucketError> {
        if let Some(at) = self.chapters.iter().position(|chapter| chapter.end >= end) {
            self.entries = bucket.chapter(&self.chapters[at]).await?;
            self.chapters.truncate(at);
        }
        self.entries.retain(|entry| entry.base < end);
        self.end = self.end.min(end);
        self.start = self.start.min(end);
        self.starts.retain(|past| past.start < end);
        if let Some(last) = self.entries.last_mut() {
            last.end = self.end;
        }
        Ok(())
    }

    /// Removes the chapters and entries that end at or below `offset`.
    pub(crate) fn forget_below(&mut self, offset: Offset) {
        self.chapters.retain(|chapter| chapter.end > offset);
        self.entries.retain(|entry| entry.end > offset);
    }

    /// Forgets what was deleted or replaced before `before_ms`, so that a sweep deletes its objects.
    pub async fn expire_history(
        &mut self,
        bucket: &Bucket,
        dir: &str,
        before_ms: TimestampMs,
    ) -> Result<(), BucketError> {
        self.starts.retain(|past| past.until_ms > before_ms);
        self.superseded.retain(|superseded| superseded.at_ms > before_ms);
        let oldest = self.starts.first().map_or(self.start, |past| past.start);
        self.forget_below(oldest);
        if let Some(first) = self.chapters.first_mut().filter(|first| first.base < oldest) {
            let entries = bucket.chapter(first).await?;
            let kept = Entry::from_offset(&entries, oldest);
            if kept.len() < entries.len() {
                *first = bucket.put_chapter(dir, kept).await?;
            }
        }
        if !self.borrowed.is_empty() {
            let entries = bucket.entries(self).await?;
            let names = self.chapters.iter().chain(&entries).map(|entry| entry.object.as_str());
            let dirs: BTreeSet<_> = names.filter_map(layout::partition_of).collect();
            self.borrowed.retain(|borrowed| dirs.contains(borrowed.as_str()));
        }
        Ok(())
    }

    /// Moves the oldest entries into chapters while there are too many.
    pub(crate) async fn seal(&mut self, bucket: &Bucket, dir: &str) -> Result<(), BucketError> {
        let limit = bucket.chapter_entries;
        let weight = |entries: &[Entry]| entries.iter().map(Entry::weight).sum::<usize>();
        while self.entries.len() > 1 && weight(&self.entries) > 2 * limit {
            let most = self.entries.len() - 1;
            let count = (1..most).find(|n| weight(&self.entries[..*n]) >= limit).unwrap_or(most);
            self.chapters.push(bucket.put_chapter(dir, &self.entries[..count]).await?);
            self.entries.drain(..count);
        }
        Ok(())
    }
}

pub(crate) fn decode_chapter(chapter: &Entry, bytes: &[u8]) -> Result<Vec<Entry>, BucketError> {
    let entries: Vec<Entry> = document::decode(&chapter.object, bytes)?;
    let checked = check_sequence(entries.iter(), chapter.base, chapter.end);
    let checked = checked.and_then(|()| check_sizes(&entries)).and_then(|()| {
        let bytes: u64 = entries.iter().map(|entry| entry.bytes).sum();
        if bytes == chapter.bytes { Ok(()) } else { Err("its sizes differ from the manifest") }
    });
    checked.map_err(|problem| BucketError::corrupt(&chapter.object, problem))?;
    Ok(entries)
}

fn check_sizes(entries: &[Entry]) -> Result<(), &'static str> {
    let fit = entries.iter().all(|entry| entry.bytes <= OBJECT_BYTES_MAX);
    if fit { Ok(()) } else { Err("it lists an object that is too large") }
}

fn check_sequence<'a>(
    entries: impl Iterator<Item = &'a Entry>,
    mut next: Offset,
    end: Offset,
) -> Result<(), &'static str> {
    let mut bytes = 0_u64;
    for entry in entries {
        if entry.base != next || entry.end <= entry.base {
            return Err("its entries overlap or leave a gap");
        }
        if !layout::is_valid(&entry.object) {
            return Err("it lists an invalid name");
        }
        bytes = bytes.checked_add(entry.bytes).ok_or("its sizes overflow")?;
        next = entry.end;
    }
    let is_possible = next == end && i64::try_from(end).is_ok();
    if is_possible { Ok(()) } else { Err("its entries do not reach its end") }
}
