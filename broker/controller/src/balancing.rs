//! Continuous balancing. See `docs/design/balancing.md`.
//!
//! The metadata holds its settings and its recent moves, so that a new active controller neither
//! loses a running move nor reverses a finished one. [`Balancer`] proposes each round, and `decide`
//! checks it against the latest metadata.

mod balancer;
mod decide;
mod pause;

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidemark_protocol::{BrokerId, TimestampMs, TopicPartition, wildcard};

pub use self::{
    balancer::{Balancer, Measurement, Outcome, State},
    decide::{ChangeBalancing, Round},
    pause::Pause,
};
pub use crate::image::balancing::{Balancing, Cancellation, Move, Settings};
use crate::{
    image::{Image, Partition, Topic},
    plan::{Goal, Kind, Step},
    record::BalancingRecord,
};

/// How long a move is remembered and not reversed, and how long an operator's placement is kept.
const MEMORY_MS: TimestampMs = 24 * 60 * 60 * 1000;
/// For so many intervals a new replica or leader stays, and a cancelled move is not tried again.
const STAY_INTERVALS: u64 = 60;

impl Settings {
    pub fn excludes(&self, topic: &str) -> bool {
        self.exclude.iter().any(|pattern| wildcard::matches(pattern, topic))
    }

    fn stay_ms(&self) -> TimestampMs {
        (self.interval_ms * STAY_INTERVALS).cast_signed()
    }
}

impl Move {
    /// Whether a step of the same partition at this time returns to the broker that this move has left.
    fn is_reversed_by(&self, step: &Step, at_ms: TimestampMs) -> bool {
        self.cancelled.is_none()
            && (self.step.kind, self.step.from) == (step.kind, step.to)
            && !has_expired(self.begun_ms, at_ms)
    }
}

/// [`Balancing`] in a snapshot.
#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotBalancing {
    settings: Settings,
    round_ms: TimestampMs,
    moves: Vec<(TopicPartition, Vec<Move>)>,
    held: Vec<(TopicPartition, Option<TimestampMs>)>,
}

impl Balancing {
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    pub fn round_ms(&self) -> TimestampMs {
        self.round_ms
    }

    /// The remembered moves, by partition and then from the oldest.
    pub fn moves(&self) -> impl Iterator<Item = &Move> {
        self.moves.iter().flat_map(|(_, moves)| moves)
    }

    /// Whether a step at this time would neither reverse nor repeat a recent one. Only a full disk
    /// overrides an operator's placement, or reverses a move. It does that once per partition within
    /// [`MEMORY_MS`], so that disks which fill in turn cannot pass a replica back and forth.
    fn permits(&self, step: &Step, now_ms: TimestampMs) -> bool {
        if step.goal != Goal::FullDisk && self.held.contains_key(&step.partition) {
            return false;
        }
        let stay_ms = self.settings.stay_ms();
        let moves = self.moves_of(step.partition);
        let forbids = |earlier: &Move| {
            if let Some((cancelled_ms, _)) = earlier.cancelled {
                return now_ms.saturating_sub(cancelled_ms) < stay_ms;
            }
            let age_ms = now_ms.saturating_sub(earlier.begun_ms);
            let moves_on = earlier.step.kind == step.kind && earlier.step.to == step.from;
            moves_on && age_ms < stay_ms && step.goal != Goal::FullDisk
        };
        let may_return = || step.goal == Goal::FullDisk && first_reversed(moves, now_ms).is_none();
        !moves.iter().any(forbids) && (!self.is_return(step, now_ms) || may_return())
    }

    /// Whether the step goes to a broker that the replica or the leader has left recently.
    fn is_return(&self, step: &Step, now_ms: TimestampMs) -> bool {
        self.moves_of(step.partition).iter().any(|earlier| earlier.is_reversed_by(step, now_ms))
    }

    fn moves_of(&self, id: TopicPartition) -> &[Move] {
        self.moves.get(&id).map_or(&[], Vec::as_slice)
    }

    /// Whether a round has to date an operator's reassignment, or to end a hold that is over.
    fn has_due_holds(&self, now_ms: TimestampMs) -> bool {
        self.held.iter().any(|(_, since_ms)| since_ms.is_none_or(|it| has_expired(it, now_ms)))
    }

    pub(crate) fn to_snapshot(&self) -> Option<SnapshotBalancing> {
        (*self != Self::default()).then(|| SnapshotBalancing {
            settings: Settings::clone(&self.settings),
            round_ms: self.round_ms,
            moves: self.moves.iter().map(|(id, moves)| (*id, moves.clone())).collect(),
            held: self.held.iter().map(|(id, since_ms)| (*id, *since_ms)).collect(),
        })
    }

    pub(crate) fn from_snapshot(snapshot: SnapshotBalancing) -> Self {
        let SnapshotBalancing { settings, round_ms, moves, held } = snapshot;
        let mut this = Self { settings: Arc::new(settings), round_ms, ..Self::default() };
        for (id, moves) in moves {
            this.moves.insert(id, moves);
        }
        for (id, since_ms) in held {
            this.held.insert(id, since_ms);
        }
        this
    }

    pub(crate) fn forget(&mut self, topic: &Topic) {
        for partition in 0..topic.partition_count() {
            let id = TopicPartition { topic_id: topic.id, partition };
            if self.moves.contains_key(&id) {
                self.moves.remove(&id);
            }
            if self.held.contains_key(&id) {
                self.held.remove(&id);
            }
        }
    }
}

fn has_expired(since_ms: TimestampMs, now_ms: TimestampMs) -> bool {
    now_ms.saturating_sub(since_ms) >= MEMORY_MS
}

/// The index of the first of a partition's moves that was reversed within [`MEMORY_MS`].
fn first_reversed(moves: &[Move], now_ms: TimestampMs) -> Option<usize> {
    (0..moves.len()).find(|&at| {
        moves[at + 1..].iter().any(|later| {
            later.cancelled.is_none()
                && !has_expired(later.begun_ms, now_ms)
                && moves[at].is_reversed_by(&later.step, later.begun_ms)
        })
    })
}

impl Image {
    pub fn balancing(&self) -> &Balancing {
        &self.balancing
    }

    /// The balancer's move, if that is the reassignment which the partition is undergoing.
    pub fn running_move(&self, id: TopicPartition) -> Option<&Move> {
        let (last, state) = (self.balancing.moves.get(&id)?.last()?, self.partition(id)?);
        let is_running = state.adding == [last.step.to]
            && state.removing == [last.step.from]
            && last.cancelled.is_none()
            && !self.balancing.held.contains_key(&id);
        is_running.then_some(last)
    }

    pub fn running_moves(&self) -> impl Iterator<Item = &Move> {
        self.balancing.moves.iter().filter_map(|(id, _)| self.running_move(*id))
    }

    /// The replicas that a partition had before its running move, in their order.
    pub(crate) fn replicas_before_move(&self, id: TopicPartition) -> Option<Vec<BrokerId>> {
        let Step { from, to, .. } = self.running_move(id)?.step;
        let target = self.partition(id)?.target_replicas();
        Some(target.map(|broker| if broker == to { from } else { broker }).collect())
    }

    /// `moving`, `moved`, `cancelled`, or `replaced` if an operator or a drain has interfered.
    pub fn status_of_move(&self, one: &Move) -> &'static str {
        let Step { partition: id, kind, to, .. } = one.step;
        let is_last = self.balancing.moves.get(&id).and_then(|moves| moves.last()) == Some(one);
        let is_there =
            |state: &Arc<Partition>| state.replicas.contains(&to) && !state.adding.contains(&to);
        if one.cancelled.is_some() {
            "cancelled"
        } else if self.running_move(id) == Some(one) {
            "moving"
        } else if is_last && kind == Kind::Replica && !self.partition(id).is_some_and(is_there) {
            "replaced"
        } else {
            "moved"
        }
    }

    /// Whether the balancer may touch the partition at all.
    fn is_balanced_automatically(&self, topic: &Topic, id: TopicPartition) -> bool {
        let Some(state) = topic.partition(id.partition) else { return false };
        // The minimum is capped by the number of replicas, so an added one would block writes.
        usize::from(topic.config.min_insync_replicas) <= state.replicas.len()
            && !state.is_reassigning()
            && !self.tiering(id).is_importing
            && !self.balancing.settings.excludes(&topic.name)
    }

    /// Whether the balancer may take this step in a partition that it may touch. All replicas that stay
    /// must be in sync, or the move could not complete.
    fn permits_step(&self, step: &Step, now_ms: TimestampMs) -> bool {
        let is_ready = |state: &Arc<Partition>| {
            self.has_writable_leader(state)
                && state.replicas.iter().all(|id| *id == step.from || state.isr.contains(id))
        };
        self.balancing.permits(step, now_ms) && self.partition(step.partition).is_some_and(is_ready)
    }

    /// Whether the partition is as safe and as available without the replica that a move is adding.
    fn may_cancel(&self, step: &Step) -> bool {
        let Ok((topic, state)) = self.require_partition(step.partition) else { return false };
        let counts = state.isr.contains(&step.to) || state.elr.contains(&step.to);
        let is_spare = state.isr.contains(&step.from)
            && state.isr.len() > usize::from(topic.config.min_insync_replicas);
        self.has_writable_leader(state) && (!counts || is_spare)
    }

    pub(crate) fn apply_balancing(&mut self, record: &BalancingRecord) {
        match record {
            BalancingRecord::Configured(settings) => {
                Arc::make_mut(&mut self.balancing).settings = Arc::new(settings.clone());
            }
            BalancingRecord::Held(partitions) => {
                for id in partitions {
                    Arc::make_mut(&mut self.balancing).held.insert(*id, None);
                }
            }
            BalancingRecord::Round { now_ms, begun, cancelled } => {
                self.expire_balancing(*now_ms);
                let Balancing { moves, round_ms, held, .. } = Arc::make_mut(&mut self.balancing);
                *round_ms = *now_ms;
                for (id, cause) in cancelled {
                    if let Some(last) = moves.get_mut(id).and_then(|all| all.last_mut()) {
                        last.cancelled = Some((*now_ms, *cause));
                    }
                }
                for step in begun {
                    if held.contains_key(&step.partition) {
                        held.remove(&step.partition);
                    }
                    let mut all = moves.get(&step.partition).cloned().unwrap_or_default();
                    all.push(Move { step: *step, begun_ms: *now_ms, cancelled: None });
                    moves.insert(step.partition, all);
                }
            }
        }
    }

    fn expire_balancing(&mut self, now_ms: TimestampMs) {
        let mut next = Balancing::clone(&self.balancing);
        for (id, moves) in self.balancing.moves.iter() {
            let is_old = |one: &Move| has_expired(one.begun_ms, now_ms);
            let needed = first_reversed(moves, now_ms).unwrap_or(moves.len().saturating_sub(1));
            if moves.iter().all(is_old) && self.running_move(*id).is_none() {
                next.moves.remove(id);
            } else if let old @ 1.. = moves.partition_point(is_old).min(needed) {
                next.moves.insert(*id, moves[old..].to_vec());
            }
        }
        for (id, since_ms) in self.balancing.held.iter() {
            match since_ms {
                None => drop(next.held.insert(*id, Some(now_ms))),
                Some(since_ms) if has_expired(*since_ms, now_ms) => drop(next.held.remove(id)),
                Some(_) => {}
            }
        }
        self.balancing = Arc::new(next);
    }
}
