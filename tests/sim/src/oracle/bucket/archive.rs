//! An archive of every record that was ever committed in a partition, including those deleted
//! since.

use std::{collections::BTreeMap, ops::Range};

use tidemark_protocol::{
    Offset,
    batch::{Batch, BatchHeader, Record},
    messages::Isolation,
};

use super::timeline::Timeline;
use crate::{
    oracle::{Verdict, scan::marker},
    sim::core::Micros,
};

#[derive(Debug)]
pub(super) struct Committed {
    pub(super) header: BatchHeader,
    /// Empty for a transaction marker.
    records: Vec<Record>,
    pub(super) is_aborted: bool,
    pub(super) appended_us: Micros,
    /// The offset of the marker that has ended its transaction.
    pub(super) ended_at: Option<Offset>,
}

#[derive(Debug, Default)]
pub(super) struct Archive {
    pub(super) batches: Vec<Committed>,
    /// For each producer, the indexes in `batches` of its open transaction's batches.
    open: BTreeMap<i64, Vec<usize>>,
    /// Whether the topic has ever had a policy that compacts.
    pub(super) is_compacted: bool,
    pub(super) timeline: Timeline,
}

impl Archive {
    pub(super) fn end(&self) -> Offset {
        self.batches.last().map_or(0, |last| last.header.next_offset())
    }

    pub(super) fn decided_end(&self) -> Offset {
        let firsts = self.open.values().map(|places| self.batches[places[0]].header.base_offset);
        firsts.min().unwrap_or(self.end())
    }

    /// Appends the next committed batch.
    pub(super) fn push(&mut self, batch: &Batch, appended_us: Micros) -> Verdict {
        let (header, mut records) = (batch.header, super::decode(batch)?);
        if header.is_control() {
            let is_aborted = marker(batch).is_some_and(|marker| !marker.commit);
            for place in self.open.remove(&header.producer_id).unwrap_or_default() {
                let ended = &mut self.batches[place];
                (ended.is_aborted, ended.ended_at) = (is_aborted, Some(header.base_offset));
            }
            records.clear();
        } else if header.is_transactional() {
            self.open.entry(header.producer_id).or_default().push(self.batches.len());
        }
        self.batches.push(Committed {
            header,
            records,
            is_aborted: false,
            appended_us,
            ended_at: None,
        });
        Ok(())
    }

    /// The batches from the one that contains `offset` on.
    pub(super) fn from(&self, offset: Offset) -> &[Committed] {
        &self.batches[self.batches.partition_point(|it| it.header.next_offset() <= offset)..]
    }

    pub(super) fn records(
        &self,
        Range { start, end }: Range<Offset>,
        isolation: Isolation,
    ) -> impl Iterator<Item = &Record> {
        let batches = self.from(start).iter().take_while(move |it| it.header.base_offset < end);
        let shown =
            batches.filter(move |it| !it.is_aborted || isolation == Isolation::ReadUncommitted);
        shown.flat_map(|it| &it.records).filter(move |it| (start..end).contains(&it.offset))
    }

    /// Describes how `got` differs from the committed records at these offsets. A compacted log may
    /// lack any record, and every log may lack those in the `gaps`.
    pub(super) fn difference(
        &self,
        (offsets, gaps): (&Range<Offset>, &[Range<Offset>]),
        isolation: Isolation,
        got: &[Record],
    ) -> Option<String> {
        let mut got = got.iter().peekable();
        for record in self.records(offsets.clone(), isolation) {
            let is_in_gap = || gaps.iter().any(|gap| gap.contains(&record.offset));
            if got.next_if_eq(&record).is_none() && !self.is_compacted && !is_in_gap() {
                let instead = got.next().map(|it| it.offset);
                return Some(format!(
                    "record {} is missing, and {instead:?} is next",
                    record.offset
                ));
            }
        }
        got.next()
            .map(|it| format!("record {} is aborted, repeated or was never committed", it.offset))
    }

    /// Finds a key whose last record in `got` is not its last committed record at these offsets. A
    /// tombstone may be missing, but only together with all records of its key.
    pub(super) fn stale_key<'a>(
        &self,
        offsets: &Range<Offset>,
        got: impl Iterator<Item = &'a Record>,
    ) -> Option<String> {
        let held: BTreeMap<_, _> = got.map(|it| (&it.key, it.offset)).collect();
        let all = self.records(offsets.clone(), Isolation::ReadCommitted);
        let last: BTreeMap<_, _> =
            all.filter(|it| it.key.is_some()).map(|it| (&it.key, it)).collect();
        let is_stale =
            |it: &&Record| held.get(&it.key).map_or(it.value.is_some(), |at| *at != it.offset);
        let Record { key, offset, .. } = last.into_values().find(is_stale)?;
        Some(format!("key {key:?} is at {:?}, but its last record is {offset}", held.get(key)))
    }
}
