//! Reads a log of a stopped broker as a `read_committed` consumer would, and keeps track of what it
//! has to leave out.
//!
//! No index of aborted transactions is needed: at the first transactional batch, a separate pass
//! over the rest of the log finds the marker of each transaction.

use std::{
    collections::{BTreeMap, HashMap},
    ops::Range,
};

use bytes::Bytes;
use tidemark_protocol::{
    Offset,
    batch::{Batch, BatchHeader},
};
use tidemark_storage::{ReadError, StoppedLog};

/// The keys of control records: version 0, then the type.
const ABORT_KEY: [u8; 4] = [0, 0, 0, 0];
const COMMIT_KEY: [u8; 4] = [0, 0, 0, 1];

/// What a log has at an offset.
#[derive(Clone, Debug)]
enum Found {
    Batch(Batch),
    Corrupt(Range<Offset>),
    /// Nothing can be read from this offset on, for this reason.
    Unreadable(Offset, String),
}

/// What was left out, apart from aborted transactions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::commands::topic) struct Omitted {
    pub(in crate::commands::topic) corrupt: Vec<Range<Offset>>,
    pub(in crate::commands::topic) unreadable: Option<(Offset, String)>,
    /// Records of transactions whose marker is not in the log, or may be among the corrupt offsets.
    pub(in crate::commands::topic) undecided_records: u64,
}

/// Passes every batch to `keep` whose records are not transactional, or committed.
pub(in crate::commands::topic) fn read_committed<E>(
    log: &StoppedLog,
    keep: impl FnMut(Batch) -> Result<(), E>,
) -> Result<Omitted, E> {
    let offsets = log.offsets();
    let scan = |offset| Scan { log, offsets: offset..offsets.end, read: Bytes::new() };
    filter(offsets.start, scan, keep)
}

fn filter<I: Iterator<Item = Found>, E>(
    start: Offset,
    scan: impl Fn(Offset) -> I,
    mut keep: impl FnMut(Batch) -> Result<(), E>,
) -> Result<Omitted, E> {
    let (mut omitted, mut uncommitted) = (Omitted::default(), None);
    for found in scan(start) {
        match found {
            Found::Corrupt(range) => match omitted.corrupt.last_mut() {
                Some(last) if last.end == range.start => last.end = range.end,
                _ => omitted.corrupt.push(range),
            },
            Found::Unreadable(offset, why) => omitted.unreadable = Some((offset, why)),
            Found::Batch(batch) if !has_data(&batch.header) => {}
            Found::Batch(batch) if !batch.header.is_transactional() => keep(batch)?,
            Found::Batch(batch) => {
                let from = batch.header.base_offset.max(start);
                let uncommitted = uncommitted.get_or_insert_with(|| Uncommitted::find(scan(from)));
                match uncommitted.outcome(&batch.header) {
                    None => keep(batch)?,
                    Some(Outcome::Aborted) => {}
                    Some(Outcome::Unknown) => {
                        omitted.undecided_records += u64::from(batch.header.record_count);
                    }
                }
            }
        }
    }
    Ok(omitted)
}

/// False for markers, and for batches that compaction has emptied.
fn has_data(header: &BatchHeader) -> bool {
    !header.is_control() && header.record_count > 0
}

/// The batches of a log in order, verified.
struct Scan<'a> {
    log: &'a StoppedLog,
    /// Those that were not returned yet.
    offsets: Range<Offset>,
    read: Bytes,
}

impl Scan<'_> {
    fn advance(&mut self) -> Result<Found, String> {
        let Range { start, end } = self.offsets;
        if self.read.is_empty() {
            match self.log.read(start) {
                Ok(bytes) => self.read = bytes,
                Err(ReadError::Corrupt { range }) if range.end > start => {
                    self.offsets.start = range.end;
                    return Ok(Found::Corrupt(start..range.end.min(end)));
                }
                Err(error) => return Err(error.to_string()),
            }
        }
        let batch = Batch::parse(&mut self.read).map_err(|error| error.to_string())?;
        // The log verified another copy of these bytes.
        batch.verify_crc().map_err(|error| error.to_string())?;
        self.offsets.start = batch.header.next_offset();
        Ok(Found::Batch(batch))
    }
}

impl Iterator for Scan<'_> {
    type Item = Found;

    fn next(&mut self) -> Option<Found> {
        if self.offsets.is_empty() {
            return None;
        }
        Some(self.advance().unwrap_or_else(|why| {
            Found::Unreadable(std::mem::replace(&mut self.offsets.start, Offset::MAX), why)
        }))
    }
}

#[derive(Clone, Copy, Debug)]
enum Outcome {
    Aborted,
    Unknown,
}

/// The transactions that are not known to be committed: their last offset and outcome, by producer
/// id and first offset.
#[derive(Debug, Default)]
struct Uncommitted(BTreeMap<(i64, Offset), (Offset, Outcome)>);

impl Uncommitted {
    fn find(scan: impl Iterator<Item = Found>) -> Self {
        let mut found = Self::default();
        // The first and the last offset of each producer's open transaction.
        let mut open: HashMap<i64, (Offset, Offset)> = HashMap::new();
        for next in scan {
            let Found::Batch(batch) = next else {
                // The gap may hide an abort marker, and the next marker may commit a later transaction.
                found.add(open.drain(), Outcome::Unknown);
                continue;
            };
            let BatchHeader { producer_id, base_offset, .. } = batch.header;
            if has_data(&batch.header) && batch.header.is_transactional() {
                open.entry(producer_id).or_insert((base_offset, base_offset)).1 = base_offset;
            } else if let Some(is_commit) = marker(&batch) {
                let ended = open.remove_entry(&producer_id);
                found.add(ended.filter(|_| !is_commit), Outcome::Aborted);
            }
        }
        found.add(open, Outcome::Unknown);
        found
    }

    fn add(&mut self, ended: impl IntoIterator<Item = (i64, (Offset, Offset))>, outcome: Outcome) {
        self.0.extend(ended.into_iter().map(|(id, (first, last))| ((id, first), (last, outcome))));
    }

    /// `None`: the transactional batch is committed.
    fn outcome(&self, header: &BatchHeader) -> Option<Outcome> {
        let (id, offset) = (header.producer_id, header.base_offset);
        let (_, (last, outcome)) = self.0.range((id, 0)..=(id, offset)).next_back()?;
        (offset <= *last).then_some(*outcome)
    }
}

/// Whether the batch commits or aborts a transaction, if it is a marker.
fn marker(batch: &Batch) -> Option<bool> {
    if !batch.header.is_control() {
        return None;
    }
    let key = batch.iter_records().ok()?.next()?.ok()?.key?;
    match *key.first_chunk()? {
        COMMIT_KEY => Some(true),
        ABORT_KEY => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::batch::{BatchBuilder, Compression, stamp};

    use super::*;

    /// One offset for each word: `-` is a plain record, `1` a record in a transaction of producer
    /// 1, `1c` and `1a` its commit and abort markers, and `?` corruption.
    fn found(offset: Offset, word: &str) -> Found {
        let mut builder = BatchBuilder::new(Compression::None);
        let (producer, key) = match word.split_at(1) {
            ("?", _) => return Found::Corrupt(offset..offset + 1),
            (producer, "c") => (producer, COMMIT_KEY),
            (producer, _) => (producer, ABORT_KEY),
        };
        if let Ok(id) = producer.parse() {
            builder.set_producer(id, 0, 0);
            builder.set_transactional();
        }
        if word.len() > 1 {
            builder = builder.into_control();
        }
        builder.push(5, Some(&key), Some(&[0; 6]), &[]);
        let mut bytes = builder.build().unwrap().to_vec();
        stamp(&mut bytes, offset, 1);
        Found::Batch(Batch::parse(&mut Bytes::from(bytes)).unwrap())
    }

    fn kept(log: &str) -> (Vec<Offset>, Omitted) {
        let scan = |from| {
            let words = (0..).zip(log.split(' ')).filter(move |(offset, _)| *offset >= from);
            words.map(|(offset, word)| found(offset, word))
        };
        let mut offsets = Vec::new();
        let omitted = filter(0, scan, |batch| {
            offsets.push(batch.header.base_offset);
            Ok::<_, ()>(())
        });
        (offsets, omitted.unwrap())
    }

    #[test]
    fn interleaved_transactions_follow_their_own_markers() {
        assert_eq!(kept("- 1 2 - 1 1a 1 2c 1c 2 2a"), (vec![0, 2, 3, 6], Omitted::default()));
    }

    #[test]
    fn an_open_transaction_is_counted_and_hides_no_later_record() {
        let omitted = Omitted { undecided_records: 2, ..Omitted::default() };
        assert_eq!(kept("1 1c 1 - 2 1 2c"), (vec![0, 3, 4], omitted));
    }

    #[test]
    fn a_marker_after_corruption_commits_nothing_before_it() {
        let (offsets, omitted) = kept("1 ? ? 1 1c - ?");
        assert_eq!((offsets, omitted.undecided_records), (vec![3, 5], 1));
        assert_eq!(omitted.corrupt, [1..3, 6..7]);
    }
}
