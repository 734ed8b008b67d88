//! The manifest of a partition: which objects hold which offsets, now and in the recent past.

mod history;

use std::{collections::BTreeSet, ops::Range};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    LeaderEpoch, Offset, TimestampMs, ids::NO_TIMESTAMP, limits::BATCH_BYTES_MAX,
    messages::AbortedRecords,
};

pub use self::history::Moment;
use self::history::{HISTORY_MAX, PastStart, Superseded};
use crate::{Bucket, BucketError, Mark, document, layout, marks};

/// Largest data object: a full one, and one more batch.
const OBJECT_BYTES_MAX: u64 = 2 * BATCH_BYTES_MAX as u64;
/// Far beyond what a document can list, and low enough that sums of sizes cannot overflow.
const PARTITION_BYTES_MAX: u64 = 1 << 52;
/// An entry with this many marks is not uploaded again with later records.
const MARKS_MAX: usize = 256;

/// A data object, or a manifest page: a separate document with older entries, which keeps manifests small.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub object: String,
    /// The offsets that count. The object may hold more.
    pub base: Offset,
    pub end: Offset,
    /// The size of the data object, or of all those of the page.
    pub bytes: u64,
    /// Of a data object.
    pub crc32c: u32,
    pub max_timestamp: TimestampMs,
    /// By the store's clock, the records were committed after `since_ms` and before `copied_ms`.
    pub since_ms: TimestampMs,
    pub copied_ms: TimestampMs,
    /// The leader epoch of the last batch.
    pub last_epoch: LeaderEpoch,
    /// The greatest timestamp of the last batch, unless compaction has removed records of it. Copies of a
    /// data directory can reach the same epoch with different records, and this tells them apart.
    #[serde(default, skip_serializing_if = "is_default")]
    pub last_timestamp: Option<TimestampMs>,
    /// The aborted transactions with records in a data object.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aborted: Vec<AbortedRecords>,
    /// Empty if an earlier release wrote it. A page has one for all its entries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub marks: Vec<Mark>,
    /// Compaction may have removed records of it because of later ones below this offset.
    #[serde(default, skip_serializing_if = "is_default")]
    pub compacted_to: Offset,
    /// Whether its records were deleted before they were copied. Its object has only empty batches.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_gap: bool,
    /// Whether a data object has batches of transactions. Earlier releases did not record it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_transactional: bool,
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The pages and then the entries cover the offsets up to `end` without a gap. Those below `start`
/// are deleted, and kept only for restores to an earlier time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    /// The manifest pages, oldest first. The stored format calls them chapters.
    pub chapters: Vec<Entry>,
    /// Empty only if there are no pages either.
    pub entries: Vec<Entry>,
    pub(crate) starts: Vec<PastStart>,
    pub(crate) superseded: Vec<Superseded>,
    /// The directories of other partitions in which it may have objects, after a restore.
    pub borrowed: BTreeSet<String>,
    /// For how long an object outlives the last manifest that lists it.
    pub grace_ms: u64,
    /// By the leader's clock, it has all records that were committed before this time.
    #[serde(default)]
    pub complete_ms: TimestampMs,
    /// By the leader's clock, what was deleted or replaced before this time is forgotten.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) history_ms: TimestampMs,
    /// The highest number of a superseded manifest that is forgotten. Unlike that time, it depends on no clock.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) forgotten: u64,
    /// By the store's clock, when the last pass began that read all objects.
    #[serde(default, skip_serializing_if = "is_default")]
    pub verified_ms: TimestampMs,
    /// When the pass in progress began, and the offset that it has reached.
    #[serde(default, skip_serializing_if = "is_default")]
    pub verifying: Option<(TimestampMs, Offset)>,
    /// The bases of some entries whose objects were found missing or corrupt.
    #[serde(default, skip_serializing_if = "is_default")]
    pub damaged: BTreeSet<Offset>,
    /// The offsets with which a restore created the partition.
    #[serde(default, skip_serializing_if = "is_default")]
    pub restored: Option<Range<Offset>>,
}

impl Entry {
    /// The entries from the one that holds `offset`.
    pub fn from_offset(entries: &[Self], offset: Offset) -> &[Self] {
        &entries[entries.partition_point(|entry| entry.end <= offset)..]
    }

    /// The summary of consecutive entries, without a name.
    pub(crate) fn spanning(entries: &[Self]) -> Self {
        let (first, last) = entries.first().zip(entries.last()).expect("a page is not empty");
        let times = |time: fn(&Self) -> TimestampMs| entries.iter().map(time);
        Self {
            base: first.base,
            end: last.end,
            bytes: entries.iter().map(|entry| entry.bytes).sum(),
            max_timestamp: times(|it| it.max_timestamp).max().unwrap_or(NO_TIMESTAMP),
            since_ms: times(|it| it.since_ms).min().unwrap_or(0),
            copied_ms: times(|it| it.copied_ms).max().unwrap_or(0),
            last_epoch: last.last_epoch,
            marks: marks::spanning(entries).into_iter().collect(),
            compacted_to: entries.iter().map(|entry| entry.compacted_to).max().unwrap_or(0),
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
        1 + self.aborted.len() / 2 + self.marks.len() / 6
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
        let first = self.first_offset();
        if first > self.start || self.start > self.end {
            return Err("its start is outside its entries");
        }
        if self.entries.is_empty() && !self.chapters.is_empty() {
            return Err("it has pages but no entries");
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

    /// The pages and then the entries.
    pub fn spans(&self) -> impl DoubleEndedIterator<Item = &Entry> {
        self.chapters.iter().chain(&self.entries)
    }

    /// The size of the objects with records from the start on, to the precision of a page.
    pub fn size_bytes(&self) -> u64 {
        self.spans().filter(|span| span.end > self.start).map(|span| span.bytes).sum()
    }

    /// The greatest timestamp from the start on, to the precision of a page.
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

    /// Removes the offsets from `end` on, which is the end of a batch and at least the first offset.
    pub async fn truncate(&mut self, bucket: &Bucket, end: Offset) -> Result<(), BucketError> {
        if let Some(at) = self.chapters.iter().position(|page| page.end >= end) {
            self.entries = bucket.chapter(&self.chapters[at]).await?;
            self.chapters.truncate(at);
        }
        self.entries.retain(|entry| entry.base < end);
        self.end = self.end.min(end);
        self.start = self.start.min(end);
        self.starts.retain(|past| past.start < end);
        if let Some(last) = self.entries.last_mut() {
            last.last_timestamp.take_if(|_| last.end != self.end);
            last.end = self.end;
            last.set_marks(&last.marks.clone());
        }
        Ok(())
    }

    /// A time by which its newest record was committed, if that is known.
    pub fn newest_mark_ms(&self) -> Option<TimestampMs> {
        Some(self.entries.last()?.marks.last()?.until_ms)
    }

    /// Removes the pages and entries that end at or below `offset`.
    pub(crate) fn forget_below(&mut self, offset: Offset) {
        self.chapters.retain(|page| page.end > offset);
        self.entries.retain(|entry| entry.end > offset);
    }

    /// Moves the oldest entries into pages while there are too many.
    pub(crate) async fn seal(&mut self, bucket: &Bucket, dir: &str) -> Result<(), BucketError> {
        let limit = bucket.page_entries;
        let weight = |entries: &[Entry]| entries.iter().map(Entry::weight).sum::<usize>();
        while self.entries.len() > 1 && weight(&self.entries) > 2 * limit {
            let most = self.entries.len() - 1;
            let count = (1..most).find(|n| weight(&self.entries[..*n]) >= limit).unwrap_or(most);
            self.chapters.push(bucket.put_page(dir, &self.entries[..count]).await?);
            self.entries.drain(..count);
        }
        Ok(())
    }

    /// Removes the small entries at the end that an upload of `bytes` more should include again, so
    /// that objects stay few. A byte is then sent about once for each doubling of its object. Returns
    /// them in order.
    pub fn take_small(&mut self, mut bytes: u64, bytes_max: u64, from: Offset) -> Vec<Entry> {
        let (from, mut taken, mut marks) = (from.max(self.start), Vec::new(), 0);
        while let Some(last) = self.entries.pop_if(|last| {
            let is_small = last.bytes <= bytes && last.bytes + bytes <= bytes_max;
            last.base >= from && is_small && marks + last.marks.len() < MARKS_MAX
        }) {
            (self.end, bytes, marks) = (last.base, bytes + last.bytes, marks + last.marks.len());
            taken.push(last);
        }
        taken.reverse();
        taken
    }

    /// Replaces the entries or the page that have the same offsets as `entries`.
    ///
    /// # Panics
    /// If there are none.
    pub async fn replace(
        &mut self,
        bucket: &Bucket,
        dir: &str,
        entries: Vec<Entry>,
    ) -> Result<(), BucketError> {
        let Entry { base, end, .. } = Entry::spanning(&entries);
        let splice = |all: &mut Vec<Entry>, entries| {
            let from = all.partition_point(|it| it.base < base);
            all.splice(from..all.partition_point(|it| it.base < end), entries);
        };
        let Some(page) = self.chapters.iter_mut().find(|page| page.end >= end) else {
            splice(&mut self.entries, entries);
            return Ok(());
        };
        let is_whole = (page.base, page.end) == (base, end);
        let mut all = if is_whole { Vec::new() } else { bucket.chapter(page).await? };
        splice(&mut all, entries);
        *page = bucket.put_page(dir, &all).await?;
        Ok(())
    }
}

pub(crate) fn decode_page(page: &Entry, bytes: &[u8]) -> Result<Vec<Entry>, BucketError> {
    let entries: Vec<Entry> = document::decode(&page.object, bytes)?;
    let checked = check_sequence(entries.iter(), page.base, page.end);
    let checked = checked.and_then(|()| check_sizes(&entries)).and_then(|()| {
        let bytes: u64 = entries.iter().map(|entry| entry.bytes).sum();
        if bytes == page.bytes { Ok(()) } else { Err("its sizes differ from the manifest") }
    });
    checked.map_err(|problem| BucketError::corrupt(&page.object, problem))?;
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
        if !entry.has_valid_marks() {
            return Err("the times of an entry do not match its offsets");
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
