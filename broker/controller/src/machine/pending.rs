//! Uncommitted decisions, and the responses that wait for them. Every response, even a rejection,
//! depends on all earlier decisions, so it is held until they are committed.

use std::collections::VecDeque;

use tidemark_protocol::{BrokerId, Failure};

use super::event::Token;
use crate::{command::Answer, quorum::EntryId};

#[derive(Debug)]
pub(super) enum PendingAnswer {
    Command { token: Token, outcome: Result<Answer, Failure> },
    Heartbeat { token: Token, broker_id: BrokerId },
}

#[derive(Debug)]
struct Entry {
    id: EntryId,
    waiting: Vec<PendingAnswer>,
}

#[derive(Debug, Default)]
pub(super) struct Pending {
    entries: VecDeque<Entry>,
    /// Number of commands and heartbeats in all entries.
    pub(super) waiting: usize,
}

impl Pending {
    pub(super) fn push(&mut self, id: EntryId) {
        self.entries.push_back(Entry { id, waiting: Vec::new() });
    }

    /// Queues an answer behind all decisions made so far. Returns it if there are none.
    pub(super) fn wait(&mut self, waiting: PendingAnswer) -> Option<PendingAnswer> {
        let Some(last) = self.entries.back_mut() else { return Some(waiting) };
        last.waiting.push(waiting);
        self.waiting += 1;
        None
    }

    /// Removes the committed entry and returns the answers that waited for it. Empty for entries
    /// that this machine did not propose.
    pub(super) fn settle(&mut self, id: EntryId) -> Vec<PendingAnswer> {
        let Some(first) = self.entries.front() else { return Vec::new() };
        assert!(first.id.index >= id.index, "entry {id:?} is committed before {:?}", first.id);
        if first.id.index > id.index {
            return Vec::new();
        }
        assert_eq!(first.id, id, "a leader's entry was replaced in its own term");
        let settled = self.entries.pop_front().expect("there is a first entry").waiting;
        self.waiting -= settled.len();
        settled
    }

    /// Returns all answers in order, when the outcome of their decisions will not be known.
    pub(super) fn abandon(&mut self) -> impl Iterator<Item = PendingAnswer> + use<> {
        self.waiting = 0;
        std::mem::take(&mut self.entries).into_iter().flat_map(|entry| entry.waiting)
    }
}
