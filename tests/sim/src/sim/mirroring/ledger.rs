//! Everything that the source has ever committed, against which each commit of the copy is checked.

use std::collections::BTreeMap;

use bytes::Bytes;
use tidemark_coordinator::producer_state::Marker;
use tidemark_protocol::{
    Offset, PartitionIndex,
    batch::{Batch, Record, batches, is_barrier},
};

use super::{
    calls::NamedPartition,
    pair::Side,
    survivor::is_of_survivor,
    workload::{KEYED, LOCAL, PLAIN, TRIMMED},
};
use crate::oracle::{Verdict, require, violation};

#[derive(Clone, Debug, PartialEq, Eq)]
struct Entry {
    record: Record,
    producer_id: i64,
    is_transactional: bool,
    /// For a marker: whether it commits.
    commits: Option<bool>,
}

#[derive(Default)]
struct Partition {
    /// The source's records by offset. An offset has several if the source has truncated its log or
    /// re-created its topic.
    source: BTreeMap<Offset, Vec<Entry>>,
    /// Pairs of records that were adjacent in some log of the source, by the offset of the second.
    successions: BTreeMap<Offset, Vec<[Entry; 2]>>,
    /// The first offset that clients of the copy may write to.
    local_from: Option<Offset>,
    /// The copy's records. A leader's disk may lack the one before those that it commits.
    copied: BTreeMap<Offset, Entry>,
}

#[derive(Default)]
pub(in crate::sim) struct Ledger(BTreeMap<(String, PartitionIndex), Partition>);

fn entries(batch: &Batch) -> impl Iterator<Item = Entry> + use<> {
    let header = batch.header;
    batch.records().expect("no disk corrupts data").into_iter().map(move |record| {
        let (key, value) = (record.key.clone(), record.value.clone());
        let marker = key.zip(value).filter(|_| header.is_control());
        let marker = marker.and_then(|(key, value)| Marker::decode(&key, &value).ok()?);
        Entry {
            record,
            producer_id: header.producer_id,
            is_transactional: header.is_transactional(),
            commits: marker.map(|marker| marker.commit),
        }
    })
}

pub(super) fn is_local(record: &Record) -> bool {
    record.value.as_ref().is_some_and(|value| value.starts_with(LOCAL.as_bytes()))
}

impl Ledger {
    /// Records the committed batches of a source leader, or checks those of a leader of the copy.
    /// The batches are consecutive, and those below `end` are committed.
    pub(super) fn committed(
        &mut self,
        side: Side,
        target: NamedPartition<'_>,
        bytes: Bytes,
        end: Offset,
    ) -> Verdict {
        if target.0.starts_with("__") {
            return Ok(());
        }
        let known = self.0.entry((target.0.to_owned(), target.1)).or_default();
        let (mut before, is_whole) = (None::<Entry>, ![KEYED, TRIMMED].contains(&target.0));
        for batch in batches(bytes).map_while(Result::ok).filter(|it| it.header.base_offset < end) {
            let offset = batch.header.base_offset;
            if is_barrier(&batch) {
                known.local_from.get_or_insert(offset);
                continue;
            }
            let is_filler = batch.header.record_count == 0;
            require(!is_filler || !is_whole, "M2", || {
                format!("{target:?} has a filler at {offset}")
            })?;
            for entry in entries(&batch) {
                let offset = entry.record.offset;
                let previous = before.replace(entry.clone());
                match side {
                    Side::East => {
                        // The source offloads this topic, which has one history.
                        let earlier = offset.checked_sub(1).filter(|_| target.0 == PLAIN);
                        let earlier = earlier.and_then(|it| known.source.get(&it)?.first());
                        known.add(previous.or(earlier.cloned()).filter(|_| is_whole), entry);
                    }
                    Side::West => {
                        let earlier = offset.checked_sub(1).and_then(|it| known.copied.get(&it));
                        let previous = previous.or(earlier.cloned()).filter(|_| is_whole);
                        known.check(target, previous, &entry)?;
                        known.copied.insert(offset, entry);
                    }
                }
            }
        }
        Ok(())
    }

    /// The offset after the last record that the copy has committed.
    pub(super) fn copied_end(&self, target: NamedPartition<'_>) -> Offset {
        let known = self.0.get(&(target.0.to_owned(), target.1));
        known.and_then(|it| it.copied.keys().last()).map_or(0, |last| last + 1)
    }

    /// Checks the records that a `read_committed` consumer of the copy has received.
    pub(super) fn check_visible(&self, target: NamedPartition<'_>, records: &[Record]) -> Verdict {
        let Some(known) = self.0.get(&(target.0.to_owned(), target.1)) else { return Ok(()) };
        for record in records.iter().filter(|record| !is_local(record) && !is_of_survivor(record)) {
            let mut later = known.source.range(record.offset..).flat_map(|(_, entries)| entries);
            let missing = || violation("M1", format!("{target:?} serves {record:?}"));
            let entry = later.find(|it| it.record == *record).ok_or_else(missing)?;
            let outcome =
                later.filter(|it| it.producer_id == entry.producer_id).find_map(|it| it.commits);
            require(!entry.is_transactional || outcome == Some(true), "M5", || {
                format!(
                    "{target:?} shows offset {}, which the source has not committed",
                    record.offset
                )
            })?;
        }
        Ok(())
    }
}

impl Partition {
    fn add(&mut self, previous: Option<Entry>, entry: Entry) {
        let offset = entry.record.offset;
        let successions = self.successions.entry(offset).or_default();
        let succession = previous.map(|previous| [previous, entry.clone()]);
        successions.extend(succession.filter(|it| !successions.contains(it)));
        let entries = self.source.entry(offset).or_default();
        if !entries.contains(&entry) {
            entries.push(entry);
        }
    }

    fn check(
        &mut self,
        target: NamedPartition<'_>,
        previous: Option<Entry>,
        entry: &Entry,
    ) -> Verdict {
        let offset = entry.record.offset;
        if offset == 0 && is_local(&entry.record) {
            // An empty log needs no barrier.
            self.local_from = Some(0);
        }
        let is_promoted = self.local_from.is_some_and(|from| from <= offset);
        if entry.commits == Some(false) {
            // A promotion aborts the open transactions, so an abort marker need not come from the
            // source.
            return Ok(());
        }
        let is_in_place = is_local(&entry.record) == is_promoted || is_of_survivor(&entry.record);
        require(is_in_place, "M4", || {
            format!("{target:?} is promoted at {:?}, and has {entry:?}", self.local_from)
        })?;
        if is_promoted {
            return Ok(());
        }
        let is_known = self.source.get(&offset).is_some_and(|all| all.contains(entry));
        require(is_known, "M1", || format!("the source never had {entry:?} in {target:?}"))?;
        let Some(previous) = previous else { return Ok(()) };
        let pair = [previous, entry.clone()];
        let continues = self.successions.get(&offset).is_some_and(|all| all.contains(&pair));
        require(continues, "M3", || format!("{target:?} joins two logs of the source at {offset}"))
    }
}
