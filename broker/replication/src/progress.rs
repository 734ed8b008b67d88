//! A leader's view of one follower: its log end, its outstanding fetch, and when it was last caught
//! up.
//!
//! This module does not decide ISR membership. All its state is dropped when the leader epoch
//! changes. When the follower restarts, only its log end and its lag are kept.

use tidemark_protocol::{Offset, messages::Position};

use crate::{
    core::Core,
    event::{FollowerStatus, LagOrigin, ReplicaBroker, StorageDurability},
};

/// How long a follower may take to report a new log start before it is made to fetch again.
const LOG_START_REPORT_MS: u64 = 500;
/// From this round trip on, a follower is sent batches before it asks. A nearer one would gain little time, and
/// pay for more and smaller pushes.
const DISTANT_MS: u64 = 3;

#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub(crate) struct Progress {
    pub(crate) broker: ReplicaBroker,
    pub(crate) in_sync: InSync,
    /// In the ELR.
    pub(crate) is_eligible_leader: bool,
    /// This run of its broker has said that it is about to stop.
    pub(crate) is_stopping: bool,
    /// Its broker did not respond when this one began to stop.
    pub(crate) is_unresponsive: bool,
    /// A position was accepted in this leader epoch: `log_end` and `flushed` are valid.
    pub(crate) is_known: bool,
    /// It was behind when it left the in-sync set, and has not reported since.
    is_silent: bool,
    log_end: Offset,
    flushed: Offset,
    /// 0 until it reports.
    log_start: Offset,
    /// When it was sent a log start that it has not reported yet.
    log_start_sent_ms: Option<u64>,
    round: u64,
    /// The log end of the last accepted position in this leader epoch, from this or an earlier run.
    reported_end: Option<Offset>,
    last_fetch: LastFetch,
    /// The shortest time from sending it batches to its next fetch. Unlike a mean, it does not grow with the load.
    round_trip_ms: Option<u64>,
    /// It may have been sent the batches below this offset before it asked for them.
    served_ahead_end: Offset,
    /// The high watermark and log start that were last sent to it.
    sent_offsets: Option<(Offset, Offset)>,
    /// When it is last known to have had the whole log.
    caught_up_ms: Option<u64>,
    /// Where the leader's log ended at some time after `caught_up_ms`. Once the follower reaches
    /// that offset, that time becomes its new `caught_up_ms`. This measures the lag in time of a
    /// follower that is always a little behind, as under steady load.
    mark: Option<(Offset, u64)>,
    /// Stands in for `reported_end` and `caught_up_ms` in the reported lag while they are unknown.
    assumed: LagOrigin,
}

/// Whether a follower is in sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InSync {
    No,
    /// In the set that was proposed last.
    Proposed,
    /// In the committed set.
    Committed,
}

/// The state of a follower's last fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LastFetch {
    /// Refused, or there was none yet.
    Refused,
    /// Held until there is something to send.
    Held,
    /// Answered with batches, at this time unless they may have been sent ahead.
    Served { at_ms: Option<u64> },
}

/// What a position means, according to its round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PositionKind {
    /// It is older than the last one, or inconsistent with it.
    Ignored,
    /// The same fetch again, to report a new flushed offset.
    Report,
    /// A new fetch.
    Fetch,
}

impl Progress {
    pub(crate) fn new(broker: ReplicaBroker, in_isr: bool, log_end: Offset, now_ms: u64) -> Self {
        Self {
            broker,
            in_sync: if in_isr { InSync::Committed } else { InSync::No },
            is_eligible_leader: false,
            is_stopping: false,
            is_unresponsive: false,
            is_known: false,
            is_silent: false,
            log_end: 0,
            flushed: 0,
            log_start: 0,
            log_start_sent_ms: None,
            round: 0,
            reported_end: None,
            last_fetch: LastFetch::Refused,
            round_trip_ms: None,
            served_ahead_end: 0,
            sent_offsets: None,
            // The allowed lag of an in-sync replica is counted from now. Any other has to report
            // first.
            caught_up_ms: in_isr.then_some(now_ms),
            mark: in_isr.then_some((log_end, now_ms)),
            assumed: LagOrigin { offset: log_end, at_ms: now_ms },
        }
    }

    /// Keeps what is still valid after the follower restarted in the same leader epoch: its log may
    /// continue from where it ended.
    pub(crate) fn after_restart(self, former: Option<&Self>) -> Self {
        let Some(former) = former else { return self };
        // A follower that had the whole log until its restart has not been behind before.
        let was_caught_up = former.is_known && former.log_end >= self.assumed.offset;
        let assumed = if was_caught_up { self.assumed } else { former.lag_origin() };
        Self { reported_end: former.reported_end, assumed, ..self }
    }

    /// Applies the committed in-sync set, which may be unchanged.
    pub(crate) fn set_in_isr(&mut self, in_isr: bool, core: &Core) {
        let (leader_log_end, now_ms) = (core.log.log_end_offset, core.now_ms);
        if self.is_in_sync() && !in_isr {
            self.is_silent = self.stored_offset(core.config.durability) < leader_log_end;
        }
        // The allowed lag is counted from when the replica joins. Otherwise a replica that is far
        // behind, because its disk is full for example, would be removed at once, and would join
        // again at once while the high watermark cannot advance.
        if in_isr && (self.caught_up_ms.is_none() || !self.is_in_sync()) {
            (self.caught_up_ms, self.mark) = (Some(now_ms), Some((leader_log_end, now_ms)));
        }
        self.in_sync = match self.in_sync {
            _ if in_isr => InSync::Committed,
            InSync::Proposed => InSync::Proposed,
            InSync::No | InSync::Committed => InSync::No,
        };
    }

    /// In the committed set.
    pub(crate) fn is_in_sync(&self) -> bool {
        self.in_sync == InSync::Committed
    }

    /// Whether it can be expected to fetch. A broker that stops does so until it closes its stream.
    pub(crate) fn is_up(&self) -> bool {
        self.broker.eligible || self.broker.is_stopped && self.mark.is_some()
    }

    /// The proposed set is no longer valid.
    pub(crate) fn forget_proposal(&mut self) {
        if self.in_sync == InSync::Proposed {
            self.in_sync = InSync::No;
        }
    }

    /// Exclusive end of what it is known to hold as durably as the topic asks; 0 if it has not
    /// reported.
    pub(crate) fn stored_offset(&self, durability: StorageDurability) -> Offset {
        if self.is_known { self.reported_offset(durability) } else { 0 }
    }

    fn reported_offset(&self, durability: StorageDurability) -> Offset {
        stored_offset(durability, self.log_end, self.flushed)
    }

    /// Whether it may be proposed for the in-sync set of a leader that began at `start_offset`. It
    /// must also have applied the leader's deletions, which may have been acknowledged without it.
    pub(crate) fn may_join(&self, core: &Core, start_offset: Offset) -> bool {
        let reported_offset = self.reported_offset(core.config.durability);
        self.in_sync == InSync::No
            && self.broker.eligible
            && self.is_known
            && !self.is_silent
            && reported_offset >= core.high_watermark
            && reported_offset >= start_offset
            && self.log_start >= core.log.log_start_offset
    }

    /// Its log start, if the controller may elect it now or after the pending proposal.
    pub(crate) fn electable_log_start(&self) -> Option<Offset> {
        (self.in_sync != InSync::No || self.is_eligible_leader).then_some(self.log_start)
    }

    /// When [`Self::expire_fetch`] is due.
    pub(crate) fn fetch_expires_ms(&self) -> Option<u64> {
        let sent_ms = self.log_start_sent_ms.filter(|_| self.last_fetch == LastFetch::Held)?;
        Some(sent_ms.saturating_add(LOG_START_REPORT_MS))
    }

    /// Ends its open fetch if it has not reported the log start that it was sent, and returns the
    /// round.
    pub(crate) fn expire_fetch(&mut self, now_ms: u64) -> Option<u64> {
        self.fetch_expires_ms().filter(|expires_ms| now_ms >= *expires_ms)?;
        self.end_fetch()
    }

    /// Ends its open fetch, if it has one, and returns the round.
    pub(crate) fn end_fetch(&mut self) -> Option<u64> {
        if self.last_fetch != LastFetch::Held {
            return None;
        }
        (self.last_fetch, self.log_start_sent_ms) = (LastFetch::Refused, None);
        Some(self.round)
    }

    pub(crate) fn holds_in_memory(&self, end_offset: Offset) -> bool {
        self.is_known && self.log_end >= end_offset
    }

    pub(crate) fn holds_on_disk(&self, end_offset: Offset) -> bool {
        self.is_known && self.flushed >= end_offset
    }

    /// Classifies a position by its round, and records the round.
    pub(crate) fn classify(&mut self, position: &Position, now_ms: u64) -> PositionKind {
        if position.round > self.round {
            match self.last_fetch {
                LastFetch::Served { at_ms: Some(at_ms) }
                    if position.fetch_offset > self.log_end =>
                {
                    let took_ms = now_ms.saturating_sub(at_ms);
                    self.round_trip_ms = Some(self.round_trip_ms.unwrap_or(took_ms).min(took_ms));
                }
                // The last response may have been lost with its stream, or be older than its fetch.
                _ => self.sent_offsets = None,
            }
            self.round = position.round;
            self.last_fetch = LastFetch::Refused;
            return PositionKind::Fetch;
        }
        let continues = position.round == self.round
            && self.last_fetch != LastFetch::Refused
            && position.fetch_offset == self.log_end
            && position.flushed_offset >= self.flushed;
        if continues { PositionKind::Report } else { PositionKind::Ignored }
    }

    /// Accepts a position that agrees with the leader's log.
    pub(crate) fn accept(&mut self, position: &Position) {
        self.log_start = position.log_start_offset;
        if self.sent_offsets.is_none_or(|(_, sent)| self.log_start >= sent) {
            self.log_start_sent_ms = None;
        }
        self.is_known = true;
        self.is_silent = false;
        self.log_end = position.fetch_offset;
        self.flushed = position.flushed_offset;
        self.reported_end = Some(position.fetch_offset);
    }

    /// Updates how far it is behind, now that the leader's log ends at `leader_log_end`.
    pub(crate) fn measure(
        &mut self,
        durability: StorageDurability,
        leader_log_end: Offset,
        now_ms: u64,
    ) {
        let stored = self.stored_offset(durability);
        if stored >= leader_log_end {
            (self.caught_up_ms, self.mark) = (Some(now_ms), Some((leader_log_end, now_ms)));
            return;
        }
        match self.mark {
            Some((mark, _)) if stored < mark => {}
            reached => {
                let reached_ms = reached.map(|(_, at_ms)| at_ms);
                self.caught_up_ms = self.caught_up_ms.max(reached_ms);
                self.mark = Some((leader_log_end, now_ms));
            }
        }
    }

    /// The leader's log grew from `before` to `after`. If the follower had the whole log until now,
    /// this is the last time at which it did.
    pub(crate) fn leader_appended(
        &mut self,
        durability: StorageDurability,
        before: Offset,
        after: Offset,
        now_ms: u64,
    ) {
        if self.stored_offset(durability) >= before {
            (self.caught_up_ms, self.mark) = (Some(now_ms), Some((after, now_ms)));
        }
    }

    /// Its stream is closed. Unless it is in sync, the high watermark does not wait for it any
    /// more.
    pub(crate) fn disconnected(&mut self) {
        if !self.is_in_sync() {
            self.assumed = self.lag_origin();
            (self.caught_up_ms, self.mark) = (None, None);
        }
    }

    /// Whether it had the whole log at most `within_ms` ago.
    pub(crate) fn is_caught_up(
        &self,
        durability: StorageDurability,
        leader_log_end: Offset,
        within_ms: u64,
        now_ms: u64,
    ) -> bool {
        self.stored_offset(durability) >= leader_log_end
            || self.caught_up_ms.is_some_and(|at_ms| now_ms.saturating_sub(at_ms) <= within_ms)
    }

    /// When it will stop counting as caught up within `within_ms`, if it makes no progress.
    pub(crate) fn falls_behind_at_ms(
        &self,
        durability: StorageDurability,
        leader_log_end: Offset,
        within_ms: u64,
    ) -> Option<u64> {
        let behind = self.stored_offset(durability) < leader_log_end;
        let caught_up_ms = self.caught_up_ms.filter(|_| behind)?;
        Some(caught_up_ms.saturating_add(within_ms).saturating_add(1))
    }

    /// Answers its open fetch, if there is one, with batches and the log's offsets. Returns the round.
    pub(crate) fn take_fetch(&mut self, core: &Core) -> Option<u64> {
        if self.last_fetch != LastFetch::Held {
            return None;
        }
        let at_ms = (self.log_end >= self.served_ahead_end).then_some(core.now_ms);
        self.last_fetch = LastFetch::Served { at_ms };
        self.sent_offsets = Some((core.high_watermark, core.log.log_start_offset));
        Some(self.round)
    }

    /// The log has grown. Returns the round of its last fetch, if that is answered and it is worth
    /// sending the new batches before the next.
    pub(crate) fn serve_ahead(&mut self, core: &Core) -> Option<u64> {
        let is_due = matches!(self.last_fetch, LastFetch::Served { .. })
            && self.is_in_sync()
            && self.round_trip_ms >= Some(DISTANT_MS);
        is_due.then(|| {
            self.served_ahead_end = core.log.log_end_offset;
            self.round
        })
    }

    /// Holds its last fetch until there is something to send.
    pub(crate) fn hold_fetch(&mut self) {
        self.last_fetch = LastFetch::Held;
    }

    /// Records that the high watermark and the log start are sent to it, if it waits and does not know
    /// them. Returns the round of its fetch, which stays open.
    pub(crate) fn send_offsets(&mut self, core: &Core) -> Option<u64> {
        let log_start = core.log.log_start_offset;
        if self.last_fetch != LastFetch::Held {
            return None;
        }
        if self.log_start < log_start {
            self.log_start_sent_ms.get_or_insert(core.now_ms);
        }
        let offsets = Some((core.high_watermark, log_start));
        (std::mem::replace(&mut self.sent_offsets, offsets) != offsets).then_some(self.round)
    }

    /// Where its log ended at its last accepted position: it has yet to read everything after that.
    /// `None`: it has not reported in this leader epoch.
    pub(crate) fn reported_end(&self) -> Option<Offset> {
        self.reported_end
    }

    pub(crate) fn log_end(&self) -> Offset {
        self.log_end
    }

    pub(crate) fn lag_origin(&self) -> LagOrigin {
        LagOrigin {
            offset: self.reported_end.unwrap_or(self.assumed.offset),
            at_ms: self.caught_up_ms.unwrap_or(self.assumed.at_ms),
        }
    }

    pub(crate) fn status(&self) -> FollowerStatus {
        let known = |offset| if self.is_known { offset } else { 0 };
        FollowerStatus {
            id: self.broker.id,
            is_known: self.is_known,
            is_in_sync: self.is_in_sync(),
            is_proposed: self.in_sync == InSync::Proposed,
            log_end_offset: known(self.log_end),
            flushed_offset: known(self.flushed),
            caught_up_ms: self.caught_up_ms,
        }
    }
}

/// Exclusive end of what a replica holds as durably as the topic asks: on a durable topic only
/// flushed records count.
pub(crate) fn stored_offset(
    durability: StorageDurability,
    log_end: Offset,
    flushed: Offset,
) -> Offset {
    match durability {
        StorageDurability::Disk => flushed,
        StorageDurability::Memory => log_end,
    }
}
