//! The follower: fetches records from its leader, appends them, and truncates its log to where it
//! agrees with the leader's.
//!
//! It truncates only to an offset in a response of the leader, never to its own high watermark. It
//! accepts a response only if the leader epoch and the round are those of its last fetch.
//!
//! The broker repairs damaged records in place. Until it has tried, a damaged follower reports
//! nothing, so that the leader does not count records that it lacks. If a repair is impossible, the
//! log is truncated before the damage and fetched again, but only if the leader has verified its
//! own copy and the replica is not electable: the controller and the leader rely on the log of an
//! electable replica, even if part of it is damaged.

use std::time::Duration;

use tidemark_protocol::{
    BrokerId, LeaderEpoch, Offset, backoff::Schedule, messages::Position, quantity::millis,
};

use crate::{
    core::Core,
    event::{Answer, Assignment, Effect, Event, Fetched, LogState},
};

/// The pause before the next fetch after a refusal. It starts short, because a leader that has not
/// received the metadata of its epoch yet will do so soon, and doubles up to the maximum, because
/// each attempt during a long failure is logged.
const RETRY: Schedule = Schedule::doubling(Duration::from_millis(5), Duration::from_millis(800));

#[derive(Debug)]
pub(crate) struct Follower {
    pub(crate) leader: BrokerId,
    pub(crate) epoch: LeaderEpoch,
    state: FollowerState,
    /// Failed fetches in a row.
    failures: u32,
    membership: Membership,
    /// A position was sent to the leader in this epoch, so it may know where this log ends.
    has_reported: bool,
    /// The leader's last response said that the logs diverge, so it has counted no report.
    pub(crate) is_diverging: bool,
    /// Everything in the log was copied from this leader in this epoch.
    is_copy: bool,
    /// The leader's last response asked for a truncation to this offset, which would remove
    /// committed records.
    pub(crate) refused_truncation: Option<Offset>,
    /// What to do about damage that was not repaired. `None`: the broker is still trying.
    fallback: Option<Fallback>,
}

/// What a follower does with damaged records that cannot be repaired in place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fallback {
    /// It keeps them, and fetches.
    Keep,
    /// It may truncate its log: the leader has verified its own copy from this offset on.
    Truncate { verified_from: Offset },
}

/// Whether the controller may elect this replica, according to the metadata that it has seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Membership {
    /// In sync, and electable.
    Isr,
    /// An eligible leader replica: not in sync, but electable.
    Elr,
    /// Not electable: no decision depends on what this replica holds.
    Neither,
}

impl Membership {
    pub(crate) fn of(me: BrokerId, assignment: &Assignment) -> Self {
        if assignment.isr.contains(&me) {
            Self::Isr
        } else if assignment.elr.contains(&me) {
            Self::Elr
        } else {
            Self::Neither
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FollowerState {
    /// A fetch is open at the leader.
    Fetching,
    /// The last fetch failed; the next is sent at this time.
    Paused { until_ms: u64 },
    /// Batches are being appended. The leader's high watermark and log start came with them.
    Appending { high_watermark: Offset, log_start_offset: Offset },
    /// The log is being truncated. `before` is its state until then.
    Truncating { before: LogState },
    /// The log is damaged. The replica sends nothing until it is repaired, or until the leader has
    /// removed it from the in-sync set so that it can truncate.
    Silent,
}

impl Follower {
    pub(crate) fn begin(
        core: &mut Core,
        leader: BrokerId,
        epoch: LeaderEpoch,
        membership: Membership,
        effects: &mut Vec<Effect>,
    ) -> Self {
        let state = FollowerState::Silent;
        let is_copy = is_empty(&core.log);
        let mut follower = Self {
            leader,
            epoch,
            state,
            failures: 0,
            fallback: None,
            membership,
            has_reported: false,
            is_diverging: false,
            is_copy,
            refused_truncation: None,
        };
        core.request_flush_if_behind(effects);
        follower.fetch_or_truncate(core, effects);
        follower
    }

    /// The leader and its epoch are the same; the in-sync set may have changed.
    pub(crate) fn reassigned(
        &mut self,
        core: &mut Core,
        membership: Membership,
        effects: &mut Vec<Effect>,
    ) {
        self.membership = membership;
        if self.state == FollowerState::Silent {
            self.fetch_or_truncate(core, effects);
        }
    }

    /// Whether the damage still decides what this follower does in this epoch.
    pub(crate) fn awaits_repair(&self, core: &Core) -> bool {
        core.log.damaged_from.is_some() && !self.has_reported
    }

    /// The broker has repaired a part of the log, or has found that it cannot.
    pub(crate) fn repair_tried(
        &mut self,
        core: &mut Core,
        fallback: Option<Fallback>,
        effects: &mut Vec<Effect>,
    ) {
        self.fallback = fallback;
        if self.state == FollowerState::Silent {
            self.fetch_or_truncate(core, effects);
        }
    }

    /// Fetches, unless damaged records have to be repaired or truncated first.
    ///
    /// A truncation is safe while the replica is not electable and has reported nothing in this
    /// epoch: the leader cannot have let it into the in-sync set for records that it is about to
    /// remove. An eligible leader replica may be needed to make the in-sync set large enough again,
    /// so it fetches and joins with its damage.
    fn fetch_or_truncate(&mut self, core: &mut Core, effects: &mut Vec<Effect>) {
        let Some(offset) = core.log.damaged_from.filter(|_| !self.has_reported) else {
            return self.fetch(core, effects);
        };
        match (self.fallback, self.membership) {
            (Some(Fallback::Keep), _) | (Some(_), Membership::Elr) => self.fetch(core, effects),
            (Some(Fallback::Truncate { verified_from }), Membership::Neither)
                if verified_from <= offset =>
            {
                // The leader may have dropped tombstones since this log copied the records before them.
                self.is_copy = false;
                self.truncate(core, offset, effects);
            }
            (Some(Fallback::Truncate { .. }) | None, _) => self.state = FollowerState::Silent,
        }
    }

    /// Whether nothing may be reported to the leader for now.
    fn is_silent(&self) -> bool {
        match self.state {
            FollowerState::Silent => true,
            FollowerState::Truncating { .. } | FollowerState::Paused { .. } => !self.has_reported,
            FollowerState::Fetching | FollowerState::Appending { .. } => false,
        }
    }

    pub(crate) fn step(&mut self, core: &mut Core, event: &Event, effects: &mut Vec<Effect>) {
        match *event {
            Event::Fetched(ref fetched) => self.fetched(core, fetched, effects),
            Event::Appended { end_offset, last_epoch } => {
                self.appended(core, end_offset, last_epoch, effects);
            }
            Event::Truncated { log } => self.truncated(core, log, effects),
            Event::EffectRefused => {
                assert!(self.is_busy(), "no effect was requested: {self:?}");
                self.pause(core);
            }
            Event::Flushed { end_offset } => {
                if core.flushed(end_offset) && !self.is_silent() {
                    effects.push(self.report(core));
                }
            }
            Event::LogStartMoved { offset } => {
                core.log_start_moved(offset);
                // The leader acknowledges a deletion once its followers have applied it.
                if !self.is_silent() {
                    effects.push(self.report(core));
                }
            }
            Event::LeaderConnected { leader } => {
                if leader == self.leader {
                    self.fetch_or_truncate(core, effects);
                }
            }
            Event::Tick => {
                if self.next_deadline_ms().is_some_and(|until_ms| core.now_ms >= until_ms) {
                    self.fetch_or_truncate(core, effects);
                }
            }
            // These concern a leader, which this replica may have been before.
            Event::FollowerLost { .. }
            | Event::IsrAnswered { .. }
            | Event::HandOver { .. }
            | Event::Leave { .. }
            | Event::RecallFetches
            | Event::FullBrokers(_) => {}
            Event::Produced(_) | Event::Repeated(_) | Event::FollowerFetched(_) => {
                unreachable!("refused before")
            }
            Event::Assigned { .. } | Event::StorageFailed | Event::Stop { .. } => {
                unreachable!("roles are changed elsewhere")
            }
        }
    }

    /// Whether the outcome of an effect is still missing.
    pub(crate) fn is_busy(&self) -> bool {
        matches!(self.state, FollowerState::Appending { .. } | FollowerState::Truncating { .. })
    }

    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        match self.state {
            FollowerState::Paused { until_ms } => Some(until_ms),
            _ => None,
        }
    }

    /// Sends a fetch with a new round. Responses to earlier rounds are ignored from now on.
    fn fetch(&mut self, core: &mut Core, effects: &mut Vec<Effect>) {
        core.round += 1;
        self.state = FollowerState::Fetching;
        self.has_reported = true;
        effects.push(self.report(core));
    }

    fn report(&self, core: &Core) -> Effect {
        let position = Position {
            leader_epoch: self.epoch,
            round: core.round,
            fetch_offset: core.log.log_end_offset,
            flushed_offset: core.log.flushed_offset,
            last_fetched_epoch: core.log.last_epoch,
            log_start_offset: core.log.log_start_offset,
        };
        Effect::Fetch { leader: self.leader, position }
    }

    fn pause(&mut self, core: &Core) {
        self.failures = self.failures.saturating_add(1);
        // Without jitter, so that partitions that were refused together are fetched together.
        let pause_ms = millis(RETRY.step(self.failures));
        self.state = FollowerState::Paused { until_ms: core.now_ms.saturating_add(pause_ms) };
    }

    fn fetched(&mut self, core: &mut Core, fetched: &Fetched, effects: &mut Vec<Effect>) {
        let Fetched { high_watermark, log_start_offset, removals_end, answer, .. } = *fetched;
        let is_late = fetched.leader_epoch != self.epoch || fetched.round != core.round;
        if is_late || self.state != FollowerState::Fetching {
            return;
        }
        self.is_diverging = matches!(answer, Answer::Diverging { .. });
        if !matches!(answer, Answer::Error { .. }) {
            self.refused_truncation = None;
        }
        match answer {
            Answer::Batches => {
                let misses_removals = core.log.log_end_offset < removals_end;
                if misses_removals && !self.is_copy {
                    self.start_over(core, log_start_offset, effects);
                    return;
                }
                self.state = FollowerState::Appending { high_watermark, log_start_offset };
                let removals_end = if misses_removals { removals_end } else { 0 };
                effects.push(Effect::Append { leader_epoch: self.epoch, removals_end });
            }
            Answer::Watermark => {
                self.failures = 0;
                apply_leader_offsets(core, high_watermark, log_start_offset, effects);
            }
            Answer::Diverging { leader, own } => {
                let ends =
                    own.map_or(leader.end_offset, |own| own.end_offset.min(leader.end_offset));
                self.truncate_for_leader(core, ends.min(core.log.log_end_offset), effects);
            }
            Answer::OutOfRange { log_start_offset, log_end_offset } => {
                let end = core.log.log_end_offset;
                if end > log_end_offset {
                    self.truncate_for_leader(core, log_end_offset, effects);
                } else if end <= log_start_offset {
                    self.restart_at(core, log_start_offset, effects);
                } else {
                    self.pause(core);
                }
            }
            Answer::Error { .. } => self.pause(core),
        }
    }

    fn appended(
        &mut self,
        core: &mut Core,
        end_offset: Offset,
        last_epoch: LeaderEpoch,
        effects: &mut Vec<Effect>,
    ) {
        let FollowerState::Appending { high_watermark, log_start_offset } = self.state else {
            panic!("no append was requested: {self:?}");
        };
        assert!(end_offset > core.log.log_end_offset, "an empty append at {end_offset}");
        self.failures = 0;
        core.log.log_end_offset = end_offset;
        core.log.last_epoch = Some(last_epoch);
        // Fetch before the flush, so that the leader can send more while the flush runs.
        self.fetch(core, effects);
        core.request_flush_if_behind(effects);
        apply_leader_offsets(core, high_watermark, log_start_offset, effects);
    }

    /// Truncates records that the leader lacks, unless they were committed.
    fn truncate_for_leader(&mut self, core: &mut Core, offset: Offset, effects: &mut Vec<Effect>) {
        if core.committed.forbids(offset, core.log.log_end_offset) {
            self.refused_truncation = Some(offset);
            self.pause(core);
        } else {
            self.truncate(core, offset, effects);
        }
    }

    /// Truncates the log to `offset`. The high watermark goes back first, so that readers never see
    /// records that are being removed.
    fn truncate(&mut self, core: &mut Core, offset: Offset, effects: &mut Vec<Effect>) {
        if offset < core.log.log_start_offset {
            // Possible only after the election of a leader that lacks committed records.
            self.restart_at(core, offset, effects);
            return;
        }
        lower_watermark(core, offset, effects);
        self.state = FollowerState::Truncating { before: core.log };
        effects.push(Effect::Truncate { offset });
    }

    /// Starts over because the leader's compaction dropped tombstones after the end of this log:
    /// the log may hold records that they removed, and would keep them for good.
    ///
    /// No committed record is lost: the leader has all of them. A replica in the ELR is that far
    /// behind only if its disk has lost records, and then no election can rely on it.
    fn start_over(&mut self, core: &mut Core, offset: Offset, effects: &mut Vec<Effect>) {
        match self.membership {
            Membership::Neither | Membership::Elr => self.restart_at(core, offset, effects),
            // The metadata that this replica has seen is old: retry when newer metadata has
            // arrived.
            Membership::Isr => self.pause(core),
        }
    }

    fn restart_at(&mut self, core: &mut Core, offset: Offset, effects: &mut Vec<Effect>) {
        lower_watermark(core, offset, effects);
        self.state = FollowerState::Truncating { before: core.log };
        effects.push(Effect::StartAt { offset });
    }

    fn truncated(&mut self, core: &mut Core, log: LogState, effects: &mut Vec<Effect>) {
        let FollowerState::Truncating { before } = self.state else {
            panic!("no truncation was requested: {self:?}");
        };
        core.set_log(log);
        self.is_copy |= is_empty(&core.log);
        lower_watermark(core, log.log_end_offset, effects);
        if core.high_watermark < log.log_start_offset {
            core.high_watermark = log.log_start_offset;
            effects.push(Effect::SetHighWatermark { offset: core.high_watermark });
        }
        core.request_flush_if_behind(effects);
        let position = |log: LogState| (log.log_end_offset, log.last_epoch);
        if position(log) == position(before) {
            if self.is_diverging && log.damaged_from.is_some() {
                // The damage is in the way of the truncation, and has to go first.
                self.has_reported = false;
            }
            // The same fetch would get the same response.
            self.pause(core);
        } else {
            self.is_diverging = false;
            self.fetch_or_truncate(core, effects);
        }
    }
}

fn is_empty(log: &LogState) -> bool {
    log.log_start_offset == log.log_end_offset
}

/// Applies the leader's high watermark and log start. The watermark never goes back here: committed
/// records stay committed under every leader.
fn apply_leader_offsets(
    core: &mut Core,
    high_watermark: Offset,
    log_start: Offset,
    effects: &mut Vec<Effect>,
) {
    raise_watermark(core, high_watermark, effects);
    let log_start = log_start.min(core.high_watermark);
    if log_start > core.log.log_start_offset {
        effects.push(Effect::SetLogStart { offset: log_start });
    }
}

fn raise_watermark(core: &mut Core, high_watermark: Offset, effects: &mut Vec<Effect>) {
    let committed = high_watermark.min(core.log.log_end_offset);
    if committed > core.high_watermark {
        core.high_watermark = committed;
        effects.push(Effect::SetHighWatermark { offset: committed });
    }
}

fn lower_watermark(core: &mut Core, offset: Offset, effects: &mut Vec<Effect>) {
    if offset < core.high_watermark {
        core.high_watermark = offset;
        effects.push(Effect::SetHighWatermark { offset });
    }
}
