//! The sparse index of a segment: finds a position near an offset or a timestamp.
//!
//! While a segment is written, its index grows in memory ([`SparseIndex`]): one thread appends and
//! any number of readers search, without locks. On disk (`.index`) it is an [`IndexFile`]: the
//! entries, and a *seal*, which stores how much of the segment was durable when the file was
//! written, and the running checksum over the batch headers up to there. Both are caches: without
//! them a log is slower to open and to search, but never wrong. [`memory`] bounds their size.

pub(crate) mod memory;

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, AtomicUsize, Ordering},
};

use arc_swap::ArcSwapOption;
use serde::{Deserialize, Serialize};
use tidemark_protocol::{Offset, TimestampMs, batch::BatchHeader};

use self::memory::IndexMemory;

/// There is no timestamp yet. It is lower than every real one.
pub(crate) const NO_MAX_TIMESTAMP: TimestampMs = i64::MIN;

/// Slots of the first chunk. Each further chunk has twice as many, so that the index of a small
/// segment is small.
const FIRST_CHUNK_SLOTS: usize = 16;
/// Together about 2^17 times the first chunk: more entries than a 2 GiB segment with one entry per
/// KiB needs.
const CHUNKS: usize = 17;
/// The chunks of a small index: 496 entries in 12 KiB.
const SMALL_CHUNKS: usize = 5;
/// A small index grows however short memory is if its entries are this far apart on average, because a
/// read may have to verify all batches between two entries.
const SPARSE_GAP_BYTES: u64 = 256 << 10;

/// A boundary between two batches of a segment, and a digest of the batches before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IndexEntry {
    /// Offset of the batch that starts here, or of the next one to be appended.
    pub offset: Offset,
    /// Bytes from the start of the file.
    pub position: u64,
    /// Running checksum over the headers of all batches before this boundary.
    pub chain: u32,
    /// Newest timestamp of all batches before this boundary, [`NO_MAX_TIMESTAMP`] if there are
    /// none.
    pub max_timestamp: TimestampMs,
}

#[derive(Debug, Default)]
struct Slot {
    relative_offset: AtomicU32,
    /// [`SparseIndex::batches`] at this boundary.
    batches: AtomicU32,
    position: AtomicU32,
    chain: AtomicU32,
    max_timestamp: AtomicI64,
}

/// An index to which one thread appends while others search it without locks.
#[derive(Debug)]
pub(crate) struct SparseIndex {
    base: Offset,
    /// How many batches this process has appended.
    batches: AtomicU32,
    /// From this position on all batches are among these, and have a record for each offset.
    counted_from: AtomicU64,
    /// `None` before the first entry. The writer replaces it to drop entries.
    slots: ArcSwapOption<Slots>,
    /// See [`Self::keep_all`].
    keeps_all: AtomicBool,
    memory: Arc<IndexMemory>,
}

/// The entries of a [`SparseIndex`], in chunks that never move.
#[derive(Debug)]
struct Slots {
    base: Offset,
    len: AtomicUsize,
    chunks: [OnceLock<Box<[Slot]>>; CHUNKS],
    memory: Arc<IndexMemory>,
}

impl SparseIndex {
    pub(crate) fn new(base: Offset, memory: Arc<IndexMemory>) -> Self {
        Self {
            base,
            batches: AtomicU32::new(0),
            counted_from: AtomicU64::new(u64::MAX),
            slots: ArcSwapOption::empty(),
            keeps_all: AtomicBool::new(false),
            memory,
        }
    }

    /// Counts a batch that is appended at `position`, after the entry for it was added and before the next. Only the writer of
    /// the segment may call this.
    pub(crate) fn count(&self, position: u64, header: &BatchHeader) {
        let batches = self.batches.load(Ordering::Relaxed);
        // The next entry publishes both.
        self.batches.store(batches + 1, Ordering::Relaxed);
        if u64::from(header.record_count) != u64::from(header.last_offset_delta) + 1 {
            self.counted_from.store(position + header.batch_bytes as u64, Ordering::Relaxed);
        } else if batches == 0 {
            self.counted_from.store(position, Ordering::Relaxed);
        }
    }

    /// How many batches lie between two entries, if that is known and each of their offsets has a record.
    pub(crate) fn batches_between(&self, from: &IndexEntry, until: &IndexEntry) -> Option<u32> {
        let slots = self.slots.load();
        let slots = slots.as_ref()?;
        let batches_at = |position| {
            let slot = slots.slot(slots.count_where(|it| it.position <= position).checked_sub(1)?);
            let is_it = u64::from(slot.position.load(Ordering::Relaxed)) == position;
            is_it.then(|| slot.batches.load(Ordering::Relaxed))
        };
        let batches = batches_at(until.position)? - batches_at(from.position)?;
        (self.counted_from.load(Ordering::Relaxed) <= from.position).then_some(batches)
    }

    /// Adds an entry after all others. Only the writer of the segment may call this. Entries are
    /// dropped if memory is short, if the index is full, or if they are too far into the segment:
    /// searches then take longer, but their results stay right.
    pub(crate) fn push(&self, entry: IndexEntry) {
        let batches = self.batches.load(Ordering::Relaxed);
        let slots = match self.slots.load().as_ref() {
            Some(slots) if self.has_room(slots, entry.position) => {
                return slots.push(entry, batches);
            }
            Some(slots) => slots.thinned(),
            None => Slots::new(self.base, Arc::clone(&self.memory)),
        };
        slots.push(entry, batches);
        self.slots.store(Some(Arc::new(slots)));
    }

    fn has_room(&self, slots: &Slots, segment_bytes: u64) -> bool {
        let len = slots.len();
        let (chunk, slot) = locate(len);
        if slot > 0 || len == 0 || self.keeps_all.load(Ordering::Relaxed) {
            return true;
        }
        if chunk >= SMALL_CHUNKS {
            return self.memory.may_grow_large(chunk_bytes(chunk));
        }
        self.memory.may_grow_small(chunk_bytes(chunk))
            || segment_bytes / len as u64 >= SPARSE_GAP_BYTES
    }

    /// Drops no more entries, because readers need them to get past damage.
    pub(crate) fn keep_all(&self) {
        self.keeps_all.store(true, Ordering::Relaxed);
    }

    /// The last entry for which `before` is true; `before` must be true for a prefix of the
    /// entries.
    pub(crate) fn last_where(&self, before: impl Fn(&IndexEntry) -> bool) -> Option<IndexEntry> {
        let slots = self.slots.load();
        let slots = slots.as_ref()?;
        slots.count_where(before).checked_sub(1).map(|index| slots.get(index))
    }

    /// The first entry after `position`.
    pub(crate) fn first_after(&self, position: u64) -> Option<IndexEntry> {
        let slots = self.slots.load();
        let slots = slots.as_ref()?;
        let len = slots.len();
        let index = slots.count_where(|entry| entry.position <= position);
        (index < len).then(|| slots.get(index))
    }

    pub(crate) fn to_vec(&self) -> Vec<IndexEntry> {
        let all = |slots: Arc<Slots>| (0..slots.len()).map(|index| slots.get(index)).collect();
        self.slots.load_full().map_or_default(all)
    }
}

impl Slots {
    fn new(base: Offset, memory: Arc<IndexMemory>) -> Self {
        Self { base, len: AtomicUsize::new(0), chunks: [const { OnceLock::new() }; CHUNKS], memory }
    }

    fn push(&self, entry: IndexEntry, batches: u32) {
        let index = self.len.load(Ordering::Relaxed);
        let (chunk, slot) = locate(index);
        let Some(chunk_cell) = self.chunks.get(chunk) else { return };
        let Ok(position) = u32::try_from(entry.position) else { return };
        let Ok(relative_offset) = u32::try_from(entry.offset - self.base) else { return };
        let slots = chunk_cell.get_or_init(|| {
            self.memory.grown(chunk_bytes(chunk));
            std::iter::repeat_with(Slot::default).take(FIRST_CHUNK_SLOTS << chunk).collect()
        });
        let slot = &slots[slot];
        slot.relative_offset.store(relative_offset, Ordering::Relaxed);
        slot.batches.store(batches, Ordering::Relaxed);
        slot.position.store(position, Ordering::Relaxed);
        slot.chain.store(entry.chain, Ordering::Relaxed);
        slot.max_timestamp.store(entry.max_timestamp, Ordering::Relaxed);
        // Publishes the slot: a reader that sees the new length also sees the content of the slot.
        self.len.store(index + 1, Ordering::Release);
    }

    /// A copy with at most three quarters of the entries: the newest quarter, which tail reads use,
    /// and evenly spaced older ones.
    fn thinned(&self) -> Self {
        let (len, thin) = (self.len(), Self::new(self.base, Arc::clone(&self.memory)));
        let newest_from = len - len / 4;
        // With a power of two, each pass keeps a subset of the last one's grid, so gaps stay even.
        let gap_bytes = (self.get(newest_from).position / (len as u64 / 2) + 1).next_power_of_two();
        let mut next_position = 0;
        for index in 0..len {
            let entry = self.get(index);
            if entry.position >= next_position || index >= newest_from {
                thin.push(entry, self.slot(index).batches.load(Ordering::Relaxed));
                next_position = (entry.position / gap_bytes + 1) * gap_bytes;
            }
        }
        self.memory.count_eviction();
        thin
    }

    fn len(&self) -> usize {
        self.len.load(Ordering::Acquire)
    }

    fn slot(&self, index: usize) -> &Slot {
        let (chunk, slot) = locate(index);
        &self.chunks[chunk].get().expect("entries below `len` were published")[slot]
    }

    fn get(&self, index: usize) -> IndexEntry {
        let slot = self.slot(index);
        IndexEntry {
            offset: self.base + u64::from(slot.relative_offset.load(Ordering::Relaxed)),
            position: slot.position.load(Ordering::Relaxed).into(),
            chain: slot.chain.load(Ordering::Relaxed),
            max_timestamp: slot.max_timestamp.load(Ordering::Relaxed),
        }
    }

    fn count_where(&self, before: impl Fn(&IndexEntry) -> bool) -> usize {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low.midpoint(high);
            if before(&self.get(middle)) { low = middle + 1 } else { high = middle }
        }
        low
    }
}

impl Drop for Slots {
    fn drop(&mut self) {
        let allocated = (0..CHUNKS).filter(|chunk| self.chunks[*chunk].get().is_some());
        self.memory.released(allocated.map(chunk_bytes).sum());
    }
}

fn chunk_bytes(chunk: usize) -> usize {
    (FIRST_CHUNK_SLOTS << chunk) * size_of::<Slot>()
}

/// Chunk and slot of the entry with this index: chunk `k` holds `FIRST_CHUNK_SLOTS << k` entries.
fn locate(index: usize) -> (usize, usize) {
    let shifted = index / FIRST_CHUNK_SLOTS + 1;
    let chunk = usize::BITS - 1 - shifted.leading_zeros();
    let chunk = chunk as usize;
    (chunk, index - FIRST_CHUNK_SLOTS * ((1 << chunk) - 1))
}

/// The content of a segment's `.index` file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IndexFile {
    /// The first value of the checksum chain. It ties the file to one segment of one incarnation of
    /// one partition.
    pub salt: u32,
    /// How far the segment was durable and indexed when the file was written.
    pub seal: IndexEntry,
    /// In order, all before the seal.
    pub entries: Vec<IndexEntry>,
}

impl IndexFile {
    /// Whether the file belongs to the segment with this base and salt, and its entries are in
    /// order.
    pub(crate) fn is_consistent(&self, base: Offset, salt: u32) -> bool {
        let mut previous =
            IndexEntry { offset: base, position: 0, chain: salt, max_timestamp: NO_MAX_TIMESTAMP };
        self.salt == salt
            && self.entries.iter().chain([&self.seal]).all(|entry| {
                let ordered = entry.offset >= previous.offset
                    && entry.position >= previous.position
                    && entry.max_timestamp >= previous.max_timestamp;
                previous = *entry;
                ordered
            })
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::batch::{BatchBuilder, Compression};

    use super::*;

    fn entry(index: u64) -> IndexEntry {
        IndexEntry {
            offset: 1000 + index * 10,
            position: index * 4096,
            chain: u32::try_from(index).unwrap(),
            max_timestamp: 5 * i64::try_from(index).unwrap(),
        }
    }

    #[test]
    fn entries_come_back_across_chunk_boundaries() {
        let index = SparseIndex::new(1000, Arc::default());
        for i in 0..1000 {
            index.push(entry(i));
        }
        assert_eq!(index.to_vec(), (0..1000).map(entry).collect::<Vec<_>>());
    }

    fn without_memory() -> (SparseIndex, Arc<IndexMemory>) {
        let memory = Arc::<IndexMemory>::default();
        memory.set_limit(0);
        (SparseIndex::new(1000, Arc::clone(&memory)), memory)
    }

    #[test]
    fn without_memory_old_entries_are_evenly_spaced_and_new_ones_complete() {
        let (index, memory) = without_memory();
        (0..65_536).for_each(|i| index.push(entry(i)));
        assert!(memory.used_bytes() <= 12 << 10, "{}", memory.used_bytes());
        let kept = index.to_vec();
        assert!(kept.ends_with(&(65_536 - 124..65_536).map(entry).collect::<Vec<_>>()));
        assert!(kept.iter().all(|one| *one == entry(one.position / 4096)));
        let gap_bytes = kept.windows(2).map(|pair| pair[1].position - pair[0].position).max();
        assert!(gap_bytes.unwrap() <= 3 << 20, "{gap_bytes:?}");
        index.keep_all();
        (65_536..66_536).for_each(|i| index.push(entry(i)));
        assert!(index.to_vec().starts_with(&kept));
        drop(index);
        assert_eq!(memory.used_bytes(), 0);
    }

    #[test]
    fn many_short_segments_stay_within_the_limit_and_a_long_one_leaves_them_room() {
        const LIMIT_BYTES: usize = 1 << 20;
        let memory = Arc::<IndexMemory>::default();
        memory.set_limit(LIMIT_BYTES);
        let filled = |entries| {
            let index = SparseIndex::new(1000, Arc::clone(&memory));
            (0..entries).for_each(|i| index.push(entry(i)));
            index
        };
        let _long = filled(65_536);
        let short: Vec<_> = (0..1000).map(|_| filled(400)).collect();
        assert!(memory.used_bytes() <= LIMIT_BYTES, "{}", memory.used_bytes());
        assert!(short[..20].iter().all(|index| index.to_vec().len() == 400));
        assert!(short[999].to_vec().ends_with(&(396..400).map(entry).collect::<Vec<_>>()));
    }

    #[test]
    fn a_search_finds_the_last_entry_at_or_before() {
        let index = SparseIndex::new(1000, Arc::default());
        assert_eq!(index.last_where(|e| e.offset <= 5000), None);
        for i in 0..100 {
            index.push(entry(i));
        }
        assert_eq!(index.last_where(|e| e.offset <= 999), None);
        assert_eq!(index.last_where(|e| e.offset <= 1000), Some(entry(0)));
        assert_eq!(index.last_where(|e| e.offset <= 1515), Some(entry(51)));
        assert_eq!(index.last_where(|e| e.max_timestamp < 26), Some(entry(5)));
        assert_eq!(index.last_where(|_| true), Some(entry(99)));
    }

    #[test]
    fn batches_are_counted_from_the_first_append_and_behind_the_last_compacted_one() {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(0, None, None, &[]);
        let mut whole = BatchHeader::parse(&builder.build().unwrap()).unwrap();
        whole.batch_bytes = 2048;
        let mut compacted = whole;
        compacted.last_offset_delta = 4;
        let index = SparseIndex::new(1000, Arc::default());
        let append = |at: u64, header| {
            index.push(entry(at));
            index.count(at * 4096, &whole);
            index.count(at * 4096 + 2048, header);
        };
        let between = |from, until| index.batches_between(&entry(from), &entry(until));
        // As recovery does.
        index.push(entry(0));
        (1..4).for_each(|at| append(at, &whole));
        assert_eq!([between(0, 3), between(1, 3), between(2, 4)], [None, Some(4), None]);
        append(4, &compacted);
        (5..7).for_each(|at| append(at, &whole));
        assert_eq!([between(4, 6), between(5, 6)], [None, Some(2)]);
    }

    #[test]
    fn readers_see_whole_entries_while_the_writer_appends() {
        let (index, _) = without_memory();
        std::thread::scope(|scope| {
            scope.spawn(|| (0..20_000).for_each(|i| index.push(entry(i))));
            scope.spawn(|| {
                while index.last_where(|_| true) != Some(entry(19_999)) {
                    if let Some(last) = index.last_where(|_| true) {
                        assert_eq!(last, entry(last.position / 4096));
                    }
                }
            });
        });
    }

    #[test]
    fn an_index_file_with_another_salt_or_disorder_is_not_consistent() {
        let file = IndexFile { salt: 7, seal: entry(9), entries: vec![entry(3)] };
        assert!(file.is_consistent(1000, 7));
        assert!(!file.is_consistent(1000, 8));
        assert!(!file.is_consistent(1031, 7), "an entry in front of the segment");
        let disorder = IndexFile { entries: vec![entry(4), entry(3)], ..file };
        assert!(!disorder.is_consistent(1000, 7));
    }
}
