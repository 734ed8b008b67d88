//! Data objects: record batches and nothing else, as in a segment file.

use bytes::{Bytes, BytesMut};
use tidemark_protocol::{
    Offset, TimestampMs,
    batch::{Batch, BatchError, BatchHeader, batches, crc32c, fillers, stamp},
    ids::NO_TIMESTAMP,
    messages::AbortedRecords,
};

use crate::{BucketError, Entry};

/// Bytes of batches for each entry of an object's index.
const INDEX_INTERVAL_BYTES: usize = 64 << 10;
/// An object is complete when it has this many aborted transactions, which its entry lists.
const ABORTED_MAX: usize = 2048;
/// Most offsets of an object, gaps included. An import fills each gap with batches.
const OFFSETS_MAX: u64 = 1 << 44;

/// Collects batches for one upload.
#[derive(Debug)]
pub struct ObjectBuilder {
    entry: Entry,
    content: Vec<u8>,
}

impl ObjectBuilder {
    pub fn new(base: Offset, capacity_bytes: usize) -> Self {
        let entry = Entry { base, end: base, max_timestamp: NO_TIMESTAMP, ..Entry::default() };
        Self { entry, content: Vec::with_capacity(capacity_bytes) }
    }

    /// The offset after the last batch.
    pub fn end(&self) -> Offset {
        self.entry.end
    }

    /// How many more bytes fit an object of `bytes_max`.
    pub fn room(&self, bytes_max: usize) -> usize {
        let is_open = self.entry.aborted.len() < ABORTED_MAX;
        if is_open { bytes_max.saturating_sub(self.content.len()) } else { 0 }
    }

    /// The entry, which has no name yet, and the content. See [`Entry::since_ms`].
    pub fn finish(self, since_ms: TimestampMs, copied_ms: TimestampMs) -> (Entry, Bytes) {
        let (bytes, crc32c) = (self.content.len() as u64, crc32c(&self.content));
        (Entry { bytes, crc32c, since_ms, copied_ms, ..self.entry }, self.content.into())
    }

    /// Appends `bytes` of whole batches, which `copy` provides, and verifies the copy: the source may
    /// be a mapped file that changes. Leading batches that end at or below `from` are left out. After an
    /// error the builder is useless.
    pub fn extend<E: From<BatchError>>(
        &mut self,
        from: Offset,
        bytes: usize,
        copy: impl FnOnce(&mut [u8]) -> Result<(), E>,
        aborted: &[AbortedRecords],
    ) -> Result<(), E> {
        let mut at = self.content.len();
        self.content.reserve_exact(bytes);
        self.content.resize(at + bytes, 0);
        copy(&mut self.content[at..])?;
        let mut first = at;
        while let Ok(header) = whole(&self.content[first..])
            && header.next_offset() <= from
        {
            first += header.batch_bytes;
        }
        self.content.drain(at..first);
        while at < self.content.len() {
            let header = verified(&self.content[at..])?;
            if header.next_offset() <= self.entry.end {
                return Err(BatchError::Header("its offset is out of order").into());
            }
            (self.entry.end, self.entry.last_epoch) = (header.next_offset(), header.leader_epoch);
            self.entry.max_timestamp = self.entry.max_timestamp.max(header.max_timestamp);
            self.entry.last_timestamp = uncompacted_timestamp(&header);
            self.entry.is_transactional |= header.is_transactional();
            at += header.batch_bytes;
        }
        self.entry.aborted.extend_from_slice(aborted);
        self.entry.aborted.sort_unstable_by_key(|one| one.last_offset);
        self.entry.aborted.dedup();
        Ok(())
    }

    /// Fills an empty builder with batches that stand for records that were never copied.
    #[must_use]
    pub fn gap_until(mut self, end: Offset) -> Self {
        assert!(self.content.is_empty(), "a gap is an object of its own");
        let end = end.min(self.entry.base + OFFSETS_MAX);
        for batch in fillers(self.entry.base..end) {
            self.content.extend_from_slice(batch.bytes());
        }
        (self.entry.end, self.entry.is_gap) = (end, true);
        self
    }
}

impl Entry {
    /// Whether this batch of a log, which has the entry's last offset, can be the entry's last batch.
    pub fn may_end_with(&self, header: &BatchHeader) -> bool {
        let both = self.last_timestamp.zip(uncompacted_timestamp(header));
        both.is_none_or(|(ours, theirs)| ours == theirs && header.next_offset() == self.end)
    }
}

fn uncompacted_timestamp(header: &BatchHeader) -> Option<TimestampMs> {
    (header.record_count > header.last_offset_delta).then_some(header.max_timestamp)
}

/// The header of the first batch, if that is complete.
fn whole(bytes: &[u8]) -> Result<BatchHeader, BatchError> {
    let header = BatchHeader::parse(bytes)?;
    let (needed_bytes, available_bytes) = (header.batch_bytes, bytes.len());
    if needed_bytes > available_bytes {
        return Err(BatchError::Truncated { needed_bytes, available_bytes });
    }
    Ok(header)
}

fn verified(bytes: &[u8]) -> Result<BatchHeader, BatchError> {
    let header = whole(bytes)?;
    let computed = crc32c(&bytes[BatchHeader::CRC_FROM..header.batch_bytes]);
    if computed != header.crc {
        return Err(BatchError::Crc { stored: header.crc, computed });
    }
    Ok(header)
}

/// A downloaded data object that matches its entry.
#[derive(Debug)]
pub struct Object {
    content: Bytes,
    /// The base offsets and positions of some batches, the first one included.
    index: Vec<(Offset, usize)>,
}

impl Object {
    /// Verifies the content, which may be anything. An object that a restore has inherited has
    /// another partition's leader epochs. They become 0, so that clients do not wait for such a leader.
    pub fn parse(entry: &Entry, content: Bytes, is_inherited: bool) -> Result<Self, BucketError> {
        let corrupt = |problem: String| BucketError::corrupt(&entry.object, problem);
        if content.len() as u64 != entry.bytes || crc32c(&content) != entry.crc32c {
            return Err(corrupt("its size or checksum does not match the manifest".to_owned()));
        }
        if entry.end.saturating_sub(entry.base) > OFFSETS_MAX {
            return Err(corrupt("it spans too many offsets".to_owned()));
        }
        let mut content = BytesMut::from(content);
        let (mut index, mut at, mut next) = (Vec::<(Offset, usize)>::new(), 0, entry.base);
        while at < content.len() {
            let header = whole(&content[at..]).map_err(|error| corrupt(error.to_string()))?;
            if header.next_offset() <= next {
                return Err(corrupt("its offsets are out of order".to_owned()));
            }
            if index.last().is_none_or(|(_, last)| at - last >= INDEX_INTERVAL_BYTES) {
                index.push((header.base_offset, at));
            }
            if is_inherited {
                stamp(&mut content[at..], header.base_offset, 0);
            }
            (at, next) = (at + header.batch_bytes, header.next_offset());
        }
        if next < entry.end {
            return Err(corrupt(format!("it ends at offset {next}, not {}", entry.end)));
        }
        Ok(Self { content: content.freeze(), index })
    }

    /// Replaces the content with the same bytes under another owner, for example one that counts them.
    #[must_use]
    pub fn owned_by(self, wrap: impl FnOnce(Bytes) -> Bytes) -> Self {
        Self { content: wrap(self.content), index: self.index }
    }

    /// The batches with offsets in the range, one by one.
    pub fn batches(&self, from: Offset, end: Offset) -> impl Iterator<Item = Batch> + use<> {
        let all = batches(self.content.slice(self.position(from)..)).map_while(Result::ok);
        let rest = all.skip_while(move |batch| batch.header.next_offset() <= from);
        rest.take_while(move |batch| batch.header.base_offset < end)
    }

    /// About `max_bytes` of those batches, at least one, and the offset after them. Like a log, it
    /// skips batches that compaction has emptied if others follow.
    pub fn slice(&self, from: Offset, end: Offset, max_bytes: usize) -> (Bytes, Offset) {
        let mut at = self.position(from);
        let (mut range, mut next, mut has_records) = (at..at, from, false);
        while let Ok(header) = BatchHeader::parse(&self.content[at..]) {
            let after = at + header.batch_bytes;
            if header.base_offset >= end || (has_records && after - range.start > max_bytes) {
                break;
            }
            if header.next_offset() > from {
                range = if has_records { range.start..after } else { at..after };
                next = header.next_offset();
                has_records |= header.record_count > 0;
            }
            at = after;
        }
        (self.content.slice(range), next)
    }

    /// The first record at these offsets with this timestamp or a later one, and its timestamp. Transaction markers
    /// do not count. It may decompress a batch of the largest size.
    pub fn offset_for_timestamp(
        &self,
        offsets: std::ops::Range<Offset>,
        timestamp_ms: TimestampMs,
    ) -> Result<Option<(Offset, TimestampMs)>, BatchError> {
        let may_have = |batch: &Batch| {
            batch.header.max_timestamp >= timestamp_ms && !batch.header.is_control()
        };
        for batch in self.batches(offsets.start, offsets.end).filter(may_have) {
            for record in batch.iter_records()? {
                let record = record?;
                if offsets.contains(&record.offset) && record.timestamp_ms >= timestamp_ms {
                    return Ok(Some((record.offset, record.timestamp_ms)));
                }
            }
        }
        Ok(None)
    }

    /// The position of a batch at or before the one that holds `offset`.
    fn position(&self, offset: Offset) -> usize {
        let after = self.index.partition_point(|(base, _)| *base <= offset);
        after.checked_sub(1).map_or(0, |at| self.index[at].1)
    }
}
