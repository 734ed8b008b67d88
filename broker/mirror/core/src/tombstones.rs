//! Finds keys that a copy has although its source has deleted them and removed their tombstones.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tidemark_protocol::{
    Offset,
    batch::{Batch, BatchError},
};

use crate::{Halt, compare::is_identical};

/// Most memory for keys, and what one takes apart from its bytes.
const KEYS_BYTES_MAX: usize = 32 << 20;
const KEY_BYTES: usize = 64;
/// The key of a transaction's commit marker.
const COMMIT_KEY: [u8; 4] = [0, 0, 0, 1];

/// Reads a copy in the order of its offsets. A record that compaction has removed at the source is
/// harmless only if the copy has a later one with the same key.
#[derive(Debug, Default)]
pub struct DeletedKeys {
    /// The keys of such records without a later one so far, with the offsets.
    keys: BTreeMap<Bytes, Offset>,
    bytes: usize,
    /// Whether only a key that is certainly deleted counts. Otherwise one that may be does too.
    needs_proof: bool,
    /// With `needs_proof`: the removed keys of each producer's open transaction.
    undecided: BTreeMap<i64, Vec<Bytes>>,
}

impl DeletedKeys {
    /// Finds only keys that are certainly deleted, and as many as its memory holds.
    pub fn proven() -> Self {
        Self { needs_proof: true, ..Self::default() }
    }

    /// The first offset whose key the source may have deleted.
    pub fn first(&self) -> Option<Offset> {
        self.keys.values().min().copied()
    }

    /// Takes the next batch of the copy, and the source's batches that overlap it. `None`: the batch
    /// only counts as later records.
    pub fn add(&mut self, ours: &Batch, theirs: Option<&[Batch]>) -> Result<(), Halt> {
        let header = &ours.header;
        let theirs = theirs.filter(|all| !all.iter().any(|it| is_identical(it, ours)));
        let invalid = |error: BatchError| Halt::Unsupported(header.base_offset, error);
        if header.is_control() {
            return self.end_transaction(ours).map_err(invalid);
        }
        if theirs.is_none() && self.keys.is_empty() {
            return Ok(());
        }
        let mut kept = BTreeSet::new();
        for batch in theirs.unwrap_or_default() {
            for record in batch.iter_records().map_err(invalid)? {
                let offset = record.map_err(invalid)?.offset;
                kept.extend((offset <= header.last_offset()).then_some(offset));
            }
        }
        for record in ours.iter_records().map_err(invalid)? {
            let record = record.map_err(invalid)?;
            let is_removed = theirs.is_some() && !kept.contains(&record.offset);
            if header.is_transactional() && !self.needs_proof {
                // It may be aborted. So it replaces no record, and its marker may be missing too.
                if is_removed {
                    return Err(Halt::Stale(record.offset));
                }
                continue;
            }
            let Some(key) = record.key else { continue };
            self.forget(&key);
            if !is_removed || record.value.is_none() {
                continue;
            }
            if self.bytes + KEY_BYTES + key.len() > KEYS_BYTES_MAX {
                if self.needs_proof {
                    continue;
                }
                return Err(Halt::Stale(self.first().unwrap_or(record.offset)));
            }
            self.bytes += KEY_BYTES + key.len();
            // A slice would keep the whole batch in memory.
            let key = Bytes::copy_from_slice(&key);
            if header.is_transactional() {
                self.bytes += KEY_BYTES + key.len();
                self.undecided.entry(header.producer_id).or_default().push(key.clone());
            }
            self.keys.insert(key, record.offset);
        }
        Ok(())
    }

    /// Compaction removes aborted records although nothing replaces them.
    fn end_transaction(&mut self, marker: &Batch) -> Result<(), BatchError> {
        let Some(keys) = self.undecided.remove(&marker.header.producer_id) else { return Ok(()) };
        let record = marker.iter_records()?.next().transpose()?;
        let is_commit = record.and_then(|it| it.key).is_some_and(|key| *key == COMMIT_KEY);
        for key in keys {
            self.bytes -= KEY_BYTES + key.len();
            if !is_commit {
                self.forget(&key);
            }
        }
        Ok(())
    }

    fn forget(&mut self, key: &Bytes) {
        if self.keys.remove(key).is_some() {
            self.bytes -= KEY_BYTES + key.len();
        }
    }
}
