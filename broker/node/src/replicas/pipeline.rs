//! The pushes of one partition that are on their way to a follower.
//!
//! A follower that appends a push asks next in the following round, from where that push ended. So the
//! leader can answer that fetch before it arrives. If the follower asks for anything else, it ignores
//! those pushes for their round, or its log refuses them for their offset.
//!
//! # Invariants
//!
//! - Only batches are sent ahead. A response that can truncate a log answers a fetch that has arrived.
//! - They continue an answer to an accepted fetch of the same leader epoch and connection. The
//!   follower's log is thus a prefix of the leader's.
//! - A fetch counts as answered only if its epoch, round and offset were all predicted.

use smallvec::SmallVec;
use tidemark_protocol::{LeaderEpoch, Offset};

/// The most pushes in flight. With fewer than a round trip has requests, the rest would wait for the first to return.
const IN_FLIGHT_MAX: usize = 16;

/// What a follower asks for, or will.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fetch {
    pub(super) leader_epoch: LeaderEpoch,
    pub(super) round: u64,
    pub(super) offset: Offset,
}

/// What to send for a fetch that is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Its answer. `is_repeated`: the fetch before it had the same offset.
    Answer { is_repeated: bool },
    /// It is answered. Batches for this later fetch may be sent, if there are any.
    Ahead(Fetch),
    /// It is answered, and enough is in flight.
    Wait,
}

#[derive(Debug, Default)]
pub(super) struct Pipeline {
    /// The fetch that was due last.
    last: Option<Fetch>,
    /// Where each push ends, from the one that answers `last` on.
    ends: SmallVec<Offset, 2>,
}

impl Pipeline {
    pub(super) fn due(&mut self, fetch: Fetch) -> Next {
        let answered = (0..self.ends.len()).find(|index| self.predicted(*index) == Some(fetch));
        let is_repeated = self.last.replace(fetch).is_some_and(|last| last.offset == fetch.offset);
        let Some(index) = answered else {
            self.ends.clear();
            return Next::Answer { is_repeated };
        };
        self.ends.drain(..index);
        let next = self.predicted(self.ends.len()).filter(|_| self.ends.len() < IN_FLIGHT_MAX);
        next.map_or(Next::Wait, Next::Ahead)
    }

    /// Notes the batches that [`Self::due`] has asked for. Pushes must leave in the order of these calls.
    pub(super) fn sent(&mut self, fetch: Fetch, next_offset: Offset) {
        assert_eq!(self.predicted(self.ends.len()), Some(fetch), "pushes leave no gap");
        self.ends.push(next_offset);
    }

    /// The follower's fetch after it has appended so many of the pushes.
    fn predicted(&self, pushes: usize) -> Option<Fetch> {
        let last = self.last?;
        let offset = pushes.checked_sub(1).map_or(last.offset, |index| self.ends[index]);
        Some(Fetch { round: last.round.checked_add(pushes as u64)?, offset, ..last })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANSWER: Next = Next::Answer { is_repeated: false };

    fn fetch(round: u64, offset: Offset) -> Fetch {
        Fetch { leader_epoch: 1, round, offset }
    }

    /// Round 5 has asked for offset 50, and so many pushes of ten records are on their way.
    fn with_pushes(count: u64) -> Pipeline {
        let mut pipeline = Pipeline::default();
        for round in 5..5 + count {
            let next = fetch(round, round * 10);
            let expected = if round == 5 { ANSWER } else { Next::Ahead(next) };
            assert_eq!(pipeline.due(fetch(5, 50)), expected);
            pipeline.sent(next, next.offset + 10);
        }
        pipeline
    }

    #[test]
    fn a_predicted_fetch_is_not_answered_again_and_makes_room() {
        let mut pipeline = with_pushes(IN_FLIGHT_MAX as u64);
        assert_eq!(pipeline.due(fetch(5, 50)), Next::Wait);
        assert_eq!(pipeline.due(fetch(7, 70)), Next::Ahead(fetch(21, 210)));
        assert_eq!(pipeline.due(fetch(21, 210)), ANSWER);
    }

    #[test]
    fn any_other_fetch_is_answered_and_ends_the_predictions() {
        let later_epoch = Fetch { leader_epoch: 2, ..fetch(6, 60) };
        for other in [fetch(6, 50), fetch(7, 60), fetch(6, 70), later_epoch] {
            let mut pipeline = with_pushes(3);
            assert_eq!(pipeline.due(other), Next::Answer { is_repeated: other.offset == 50 });
            assert!(matches!(pipeline.due(fetch(7, 70)), Next::Answer { .. }));
        }
    }
}
