//! Checks Raft's own properties in every state of every run, from outside.

use std::collections::BTreeMap;

use tidemark_controller::{Committed, EntryId, Image, Record};
use tidemark_protocol::{NodeId, messages::VoterId};

/// Everything observed so far.
#[derive(Debug, Default)]
pub(crate) struct Oracle {
    /// The leader of each term.
    leaders: BTreeMap<u64, VoterId>,
    /// Term and records of all delivered entries, by index.
    committed: BTreeMap<u64, (u64, Vec<Record>)>,
    /// The predecessor of every entry that has been in any log.
    before: BTreeMap<EntryId, Option<EntryId>>,
    /// The image at each index.
    images: BTreeMap<u64, Image>,
}

/// The durable part of a log: its start, and the terms from there on.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogView {
    pub first: u64,
    pub terms: Vec<u64>,
}

impl LogView {
    /// `end` places a log that a snapshot has left empty.
    pub(crate) fn new(entries: impl Iterator<Item = EntryId>, end: u64) -> Self {
        let mut view = Self { first: end, terms: Vec::new() };
        for entry in entries {
            if view.terms.is_empty() {
                view.first = entry.index;
            }
            view.terms.push(entry.term);
        }
        view
    }

    /// Whether an entry is in the log or before its start.
    pub(crate) fn has(&self, entry: EntryId) -> bool {
        let Some(place) = entry.index.checked_sub(self.first) else { return true };
        self.terms.get(usize::try_from(place).unwrap()) == Some(&entry.term)
    }
}

impl Oracle {
    /// The first entry of a cluster is committed without a leader.
    pub(crate) fn begin(&mut self) {
        self.committed.insert(0, (1, Vec::new()));
    }

    pub(crate) fn committed_end(&self) -> u64 {
        self.committed.last_key_value().map_or(0, |(index, _)| index + 1)
    }

    pub(crate) fn is_committed(&self, entry: EntryId) -> bool {
        self.committed.get(&entry.index).is_some_and(|(term, _)| *term == entry.term)
    }

    /// Checks election safety and leader completeness.
    pub(crate) fn leads(&mut self, who: VoterId, term: u64, log: &LogView) {
        let leader = *self.leaders.entry(term).or_insert(who);
        assert_eq!(leader, who, "two leaders in term {term}");
        for (index, (committed_term, _)) in &self.committed {
            if *committed_term < term {
                let entry = EntryId { index: *index, term: *committed_term };
                assert!(log.has(entry), "{who:?} leads term {term} without {entry:?}");
            }
        }
    }

    /// Checks state machine safety, and that a majority of the voters has the entry. The voters are
    /// those that the delivering node knew before or after the delivery, because a change of voters
    /// counts from its application on and may be committed together with later entries.
    /// `electorates` are the logs of either set.
    pub(crate) fn delivered(
        &mut self,
        who: NodeId,
        entry: &Committed,
        electorates: &[Vec<LogView>],
    ) {
        let id = EntryId { index: entry.index, term: entry.term };
        if let Some((term, records)) = self.committed.get(&entry.index) {
            assert_eq!(*term, entry.term, "node {who}: another entry at {}", entry.index);
            assert_eq!(*records, entry.records, "node {who}: {id:?} has other records");
            return;
        }
        assert_eq!(entry.index, self.committed_end(), "node {who}: a gap");
        let counts = electorates.iter().map(|logs| {
            let count = logs.iter().filter(|log| log.has(id)).count();
            (count, logs.len())
        });
        let counts: Vec<_> = counts.collect();
        let is_majority = counts.iter().any(|(count, of)| *count > of / 2);
        assert!(is_majority, "node {who}: {id:?} is on {counts:?} of the voters");
        self.committed.insert(entry.index, (entry.term, entry.records.clone()));
    }

    /// Checks that all nodes have the same image at an index.
    pub(crate) fn stands_at(&mut self, who: NodeId, image: &Image) {
        let index = image.metadata_index();
        let known = self.images.entry(index).or_insert_with(|| image.clone());
        assert!(*known == *image, "node {who} has a different image at {index}");
    }

    /// Checks log matching: the predecessor of an entry is the same in every log.
    pub(crate) fn log(&mut self, who: NodeId, log: &LogView) {
        let mut previous = None;
        for (place, term) in log.terms.iter().enumerate() {
            let entry = EntryId { index: log.first + place as u64, term: *term };
            if previous.is_some() {
                let known = *self.before.entry(entry).or_insert(previous);
                assert_eq!(known, previous, "node {who}: logs differ before {entry:?}");
            }
            previous = Some(entry);
        }
    }
}
