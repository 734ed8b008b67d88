//! The state of one mirrored partition on its leader.

use std::{sync::Arc, time::Duration};

use tidemark_controller::{Image, MirrorPhase, MirroredTopic};
use tidemark_mirror_core::{Append, Audit, Halt, PartitionCopy, Standing};
use tidemark_partitions::view::PartitionView;
use tidemark_protocol::{
    Failure, LeaderEpoch, Offset, TimestampMs, TopicPartition, findings::Report,
    messages::CopyProgress,
};
use tokio::time::Instant;

use super::{jobs::Done, round::Outcome};
use crate::audit::Verdict;

/// A partition is not fetched while this much of it waits to be committed.
const UNCOMMITTED_BYTES_MAX: usize = 8 << 20;
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The pause before records that were not cleared are fetched again.
const HELD_RETRY_PAUSE: Duration = Duration::from_secs(2);
/// The pause after a problem that only the operator or retention can solve.
const LONG_RETRY_PAUSE: Duration = Duration::from_secs(10);
/// Other problems are reported only if they last this long, unlike an election.
const REPORT_AFTER: Duration = Duration::from_secs(5);
/// A copy without lag counts as current for this long after it last heard from the source.
const CURRENT_FOR: Duration = Duration::from_secs(2);

/// What a job needs. Its outcome counts only if the copy has not been reset since.
#[derive(Clone, Debug)]
pub(super) struct Ticket {
    pub(super) view: Arc<PartitionView>,
    pub(super) leader_epoch: LeaderEpoch,
    number: u64,
}

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(crate) struct Copy {
    pub(crate) view: Arc<PartitionView>,
    leader_epoch: LeaderEpoch,
    since_ms: TimestampMs,
    number: u64,
    pub(super) phase: MirrorPhase,
    /// `None` until the end of the log has been read.
    pub(crate) machine: Option<PartitionCopy>,
    /// Whether it is being read, fetched or sealed.
    pub(super) is_busy: bool,
    is_trimming: bool,
    is_sealed: bool,
    /// Whether the source lacks the topic, so that there is nothing to be behind.
    is_absent: bool,
    is_halted: bool,
    is_auditing: bool,
    /// Whether findings are being stored that no append waits for.
    is_storing: bool,
    /// When an audit may be repeated, and why the last one has failed.
    audit_problem: Option<(Instant, String)>,
    /// See [`Standing::is_anonymous`]. It is known after the first fetch.
    is_anonymous: bool,
    /// Whether the next fetch begins with the last batch. One that is in progress does not count.
    must_recheck: bool,
    /// When it last got records, in the order of responses.
    pub(super) served: u64,
    /// The schema ids of the source's records below this offset are cleared.
    pub(super) cleared_end: Offset,
    uncommitted_bytes: usize,
    trimmed_to: Offset,
    /// Where the last trim that has begun ends.
    trim_target: Offset,
    retry_at: Option<Instant>,
    /// With the time from which it is reported.
    problem: Option<(String, Instant)>,
    /// When the source last confirmed that the copy continues its log.
    followed_at: Option<Instant>,
    complete_ms: Option<TimestampMs>,
}

pub(super) fn standing(image: &Image, id: TopicPartition) -> Standing {
    let config = image.topic_by_id(id.topic_id).map(|topic| topic.config);
    let compacted = config.filter(|config| config.cleanup_policy.compact);
    let state = image.mirrored(id.topic_id);
    let complete_ms = state.and_then(|state| state.complete_ms);
    let mut standing = Standing::new(complete_ms, compacted.map(|it| it.delete_retention_ms));
    standing.is_first_copy = state.is_some_and(|state| complete_ms == Some(state.since_ms));
    standing
}

impl Copy {
    pub(super) fn new(
        view: Arc<PartitionView>,
        leader_epoch: LeaderEpoch,
        state: &MirroredTopic,
        number: u64,
    ) -> Self {
        Self {
            view,
            leader_epoch,
            since_ms: state.since_ms,
            number,
            phase: state.phase,
            machine: None,
            is_busy: false,
            is_trimming: false,
            is_sealed: false,
            is_absent: false,
            is_halted: false,
            is_auditing: false,
            is_storing: false,
            audit_problem: None,
            is_anonymous: false,
            must_recheck: false,
            served: 0,
            cleared_end: 0,
            uncommitted_bytes: 0,
            trimmed_to: 0,
            trim_target: 0,
            retry_at: None,
            problem: None,
            followed_at: None,
            complete_ms: None,
        }
    }

    pub(super) fn is_for(&self, leader_epoch: LeaderEpoch, state: &MirroredTopic) -> bool {
        (self.leader_epoch, self.since_ms) == (leader_epoch, state.since_ms)
    }

    /// Takes new metadata. A new phase discards the response to a fetch in progress.
    pub(super) fn follow(&mut self, state: &MirroredTopic, is_halted: bool, number: u64) {
        if std::mem::replace(&mut self.phase, state.phase) != state.phase {
            (self.number, self.is_busy, self.retry_at, self.problem) = (number, false, None, None);
            (self.is_auditing, self.audit_problem) = (false, None);
        }
        if is_halted && self.phase == MirrorPhase::Copying {
            // The metadata has the reason.
            (self.is_halted, self.problem, self.audit_problem) = (true, None, None);
        }
    }

    pub(super) fn ticket(&self) -> Ticket {
        Ticket {
            view: Arc::clone(&self.view),
            leader_epoch: self.leader_epoch,
            number: self.number,
        }
    }

    pub(super) fn has(&self, ticket: &Ticket) -> bool {
        self.number == ticket.number
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        !self.is_busy && !self.is_halted && self.retry_at.is_none_or(|at| at <= now)
    }

    pub(super) fn has_room(&self) -> bool {
        self.uncommitted_bytes < UNCOMMITTED_BYTES_MAX
    }

    /// The source's metadata may have solved a problem that is not reported yet.
    pub(super) fn metadata_changed(&mut self) {
        self.retry_at = self.retry_at.filter(|_| self.problem().is_some());
    }

    pub(super) fn begin_reading(&mut self, now: Instant) -> Option<Ticket> {
        let is_due = self.machine.is_none() && self.is_due(now);
        self.is_busy |= is_due;
        is_due.then(|| self.ticket())
    }

    /// The findings that the metadata lacks.
    pub(super) fn unstored(&mut self, image: &Image) -> Option<Report> {
        self.machine.as_mut()?.reconcile(image.findings(self.view.id))
    }

    pub(super) fn begin_storing(&mut self, image: &Image) -> Option<(Ticket, Report)> {
        let report = self.unstored(image).filter(|_| !self.is_storing)?;
        self.is_storing = true;
        Some((self.ticket(), report))
    }

    pub(super) fn begin_auditing(&mut self, now: Instant) -> Option<(Ticket, Audit)> {
        let is_free = !self.is_auditing && !self.is_halted;
        let machine = self.machine.as_ref().filter(|_| is_free)?;
        let is_due = |_: &Audit| self.audit_problem.as_ref().is_none_or(|(at, _)| *at <= now);
        let audit = machine.audit(self.view.high_watermark()).filter(is_due)?;
        self.is_auditing = true;
        Some((self.ticket(), audit))
    }

    pub(super) fn audited(
        &mut self,
        verdict: Result<Verdict, Failure>,
        standing: Standing,
    ) -> Result<(), Halt> {
        self.is_auditing = false;
        let Some(machine) = &mut self.machine else { return Ok(()) };
        let has_failed_before = self.audit_problem.take().is_some();
        let outcome = match verdict {
            Ok(Verdict::Compared(found)) => machine.compared(found, standing),
            Ok(Verdict::KeysChecked(end)) => {
                machine.keys_checked(end);
                Ok(())
            }
            Ok(Verdict::Halted(halt)) => Err(halt),
            Err(failure) => {
                // The first attempt may have had old metadata, so only the second is reported.
                let (pause, why) = if has_failed_before {
                    (LONG_RETRY_PAUSE, format!("cannot be compared with the source: {failure}"))
                } else {
                    (RETRY_PAUSE, String::new())
                };
                self.audit_problem = Some((Instant::now() + pause, why));
                Ok(())
            }
        };
        if let Err(halt) = &outcome {
            self.is_halted = halt.is_final();
            self.audit_problem = Some((Instant::now() + LONG_RETRY_PAUSE, halt.to_string()));
        }
        outcome
    }

    /// The mirror has not watched the source for a while, which may have replaced the topic meanwhile.
    pub(super) fn interrupted(&mut self) {
        if let Some(machine) = self.machine.as_mut().filter(|_| self.is_anonymous) {
            machine.distrust();
        }
    }

    /// An idle copy cannot see that its source was replaced by a topic of the same length.
    pub(crate) fn recheck(&mut self) {
        self.must_recheck = self.is_anonymous;
    }

    /// Starts the recheck that was asked for, once no fetch is in progress.
    pub(super) fn begin_rechecking(&mut self) {
        if !self.is_busy && std::mem::take(&mut self.must_recheck) {
            self.followed_at = None;
            self.interrupted();
        }
    }

    pub(super) fn begin_sealing(&mut self, now: Instant) -> Option<Ticket> {
        self.is_halted = false;
        let is_due = !self.is_sealed && self.is_due(now);
        self.is_busy |= is_due;
        is_due.then(|| self.ticket())
    }

    /// Follows the source's log start, as far as records are committed here.
    pub(super) fn begin_trimming(&mut self) -> Option<(Ticket, Offset)> {
        let (start, _) =
            self.machine.as_ref().filter(|_| !self.is_trimming && !self.is_halted)?.source();
        let to = start.min(self.view.high_watermark());
        self.is_trimming = to > self.trimmed_to && to > self.view.log_start_offset();
        self.trim_target = self.trim_target.max(to);
        self.is_trimming.then(|| (self.ticket(), to))
    }

    /// `is_lasting`: whether another attempt is unlikely to help.
    pub(super) fn fail(&mut self, problem: String, is_lasting: bool) {
        // The source may come back from a snapshot of its disk, with the same ids and epochs.
        self.machine.iter_mut().for_each(PartitionCopy::distrust);
        self.is_absent = false;
        let now = Instant::now();
        let known = self.problem.as_ref().map(|(_, shown_at)| *shown_at);
        let shown_at = if is_lasting { now } else { known.unwrap_or(now + REPORT_AFTER) };
        self.problem = Some((problem, shown_at));
        self.retry_at = Some(now + if is_lasting { LONG_RETRY_PAUSE } else { RETRY_PAUSE });
    }

    /// The source's metadata lacks the topic. The supervisor finds out why, and reports it.
    pub(super) fn lose_source(&mut self) {
        (self.problem, self.followed_at, self.is_absent) = (None, None, true);
        self.retry_at = Some(Instant::now() + RETRY_PAUSE);
    }

    pub(super) fn fetched(
        &mut self,
        outcome: Outcome,
        source_epoch: i32,
        asked_ms: TimestampMs,
        now_ms: TimestampMs,
        standing: Standing,
    ) -> Result<Option<Append>, Halt> {
        (self.is_busy, self.is_anonymous) = (false, self.is_anonymous || standing.is_anonymous);
        let Some(machine) = &mut self.machine else { return Ok(None) };
        let times = (asked_ms, now_ms);
        let planned = match outcome {
            Outcome::Records(fetched) => machine.fetched(source_epoch, fetched, times, standing),
            Outcome::Witnessed(fetched, witness) => match machine.confirm(*witness, standing) {
                Ok(true) => machine.fetched(source_epoch, fetched, times, standing),
                unconfirmed => unconfirmed.map(|_| None),
            },
            Outcome::Unconfirmed => {
                machine.distrust();
                return Ok(None);
            }
            Outcome::Held { source_end, why } => {
                machine.note_source_end(source_end);
                self.problem = Some((why, Instant::now()));
                self.retry_at = Some(Instant::now() + HELD_RETRY_PAUSE);
                return Ok(None);
            }
            Outcome::Unconvertible(halt) => Err(halt),
            Outcome::OutOfRange(start) => {
                machine.out_of_range(source_epoch, start, standing).map(|()| None)
            }
            Outcome::Throttled => return Ok(None),
            Outcome::Denied | Outcome::Failed(_) => {
                let is_lasting = outcome == Outcome::Denied;
                let problem = match outcome {
                    Outcome::Failed(problem) => problem,
                    _ => "the source's user may not read it; grant the ACL `Read` there".to_owned(),
                };
                self.fail(problem, is_lasting);
                return Ok(None);
            }
        };
        let (position, (_, end)) = (machine.position(), machine.source());
        let (is_following, is_in_doubt) =
            (machine.is_verified_in(source_epoch), machine.is_in_doubt());
        match &planned {
            Err(halt) => {
                self.is_halted = halt.is_final();
                self.fail(halt.to_string(), true);
            }
            Ok(_) if is_in_doubt => {}
            Ok(_) if !is_following => {
                let end = end.unwrap_or(0);
                self.fail(
                    format!("the source ends at offset {end}, but the copy at {position}"),
                    false,
                );
            }
            Ok(append) => {
                (self.followed_at, self.is_absent) = (Some(Instant::now()), false);
                self.uncommitted_bytes += append.as_ref().map_or(0, Append::bytes);
                // A problem with appending is over only when one has succeeded.
                self.problem = self.problem.take().filter(|_| append.is_some());
                self.note_committed();
            }
        }
        planned
    }

    fn note_committed(&mut self) {
        if let Some(machine) = &mut self.machine {
            machine.committed(self.view.high_watermark());
            self.complete_ms = self.complete_ms.max(machine.complete_ms());
        }
    }

    /// Takes the outcome of a local job. Returns whether another job may be due now.
    pub(super) fn take(&mut self, done: Done, next_number: u64) -> bool {
        let had_room = self.has_room();
        match done {
            Done::Read(Ok(machine)) => (self.machine, self.is_busy) = (Some(*machine), false),
            Done::Sealed(Ok(())) => {
                (self.is_sealed, self.is_busy, self.problem) = (true, false, None);
            }
            Done::Stored => {
                self.is_storing = false;
                return false;
            }
            Done::Trimmed(to) => {
                (self.is_trimming, self.trimmed_to) = (false, to.unwrap_or(self.trimmed_to));
                return false;
            }
            Done::Appended(Ok(bytes)) => {
                self.uncommitted_bytes -= bytes;
                if self.retry_at.is_none_or(|at| at <= Instant::now()) {
                    self.problem = None;
                }
                self.note_committed();
                return !had_room;
            }
            Done::Read(Err(failure))
            | Done::Sealed(Err(failure))
            | Done::Appended(Err(failure)) => {
                // The batches may or may not be in the log, so its end is read again.
                (self.number, self.machine, self.uncommitted_bytes) = (next_number, None, 0);
                (self.is_busy, self.is_trimming, self.is_auditing) = (false, false, false);
                self.is_storing = false;
                self.fail(failure.message, false);
            }
        }
        true
    }

    pub(crate) fn problem(&self) -> Option<&str> {
        let shown = self.problem.as_ref().filter(|(_, shown_at)| *shown_at <= Instant::now());
        let of_audit = self.audit_problem.as_ref().map(|(_, why)| why).filter(|it| !it.is_empty());
        shown.map(|(problem, _)| problem).or(of_audit).map(String::as_str)
    }

    /// `known_ms`: the topic's `complete_ms` in the metadata.
    pub(crate) fn progress(
        &self,
        known_ms: Option<TimestampMs>,
        now_ms: TimestampMs,
    ) -> CopyProgress {
        let mut progress = CopyProgress::default();
        progress.leader_epoch = self.leader_epoch;
        progress.last_stable_offset = self.view.last_stable_offset();
        progress.high_watermark = self.view.high_watermark();
        progress.source_end = self.machine.as_ref().and_then(|machine| machine.source().1);
        let is_audited = self.machine.as_ref().is_none_or(PartitionCopy::is_audited);
        progress.complete_ms = self.complete_ms.filter(|_| is_audited);
        // The high watermark of a sealed log is the offset of its promotion.
        progress.is_sealed =
            self.is_sealed && progress.high_watermark == self.view.reader.log_end_offset();
        // A promotion raises offsets to this start, so a trim that is still in progress counts.
        let trimmed_to = if self.is_sealed { self.trim_target } else { self.trimmed_to };
        progress.log_start = Some(self.view.log_start_offset().max(trimmed_to));
        progress.is_suspect = self.machine.as_ref().is_some_and(PartitionCopy::is_suspect);
        progress.is_following = self.followed_at.is_some()
            && !self.must_recheck
            && self.problem.is_none()
            && !self.is_halted
            && is_audited;
        let is_current = is_audited
            && self.followed_at.is_some_and(|at| at.elapsed() < CURRENT_FOR)
            && progress.source_end.is_some_and(|end| end <= progress.high_watermark);
        let complete_ms = self.complete_ms.max(known_ms).unwrap_or(self.since_ms);
        progress.lag_ms = if is_current || self.is_absent {
            0
        } else {
            now_ms.saturating_sub(complete_ms).try_into().unwrap_or(0)
        };
        progress
    }
}
