//! Decides when a commit begins, and how each of its logs becomes durable.
//!
//! The journal saves I/O operations and writes its bytes twice; fsyncs of segments do the opposite.
//! The rule needs no measurement of the device: one that falls behind makes commits grow, and large
//! commits are written once. See `docs/design/journal.md`.
//!
//! # Invariants
//!
//! - Both paths are equally durable, so no decision here affects what is acknowledged.
//! - Only quiet logs are handed over while a large commit runs.
//! - A log waits for at most the running commit and [`PAUSE_MAX`] before a commit takes its shard.

use std::{
    iter::Sum,
    ops::{Add, Sub},
    time::{Duration, Instant},
};

/// The longest pause after a large commit.
const PAUSE_MAX: Duration = Duration::from_millis(5);

/// The thresholds of the rule, in bytes that wait to become durable.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// A log with fewer bytes than this is *quiet*. The value is half of a full batch of Kafka's
    /// default size.
    pub(crate) quiet_log: u64,
    /// In a large commit, a log with this many bytes fsyncs its segment, which costs about as much
    /// as writing the bytes twice. Two batches of Kafka's default size are enough, although they
    /// are never quite full.
    pub(crate) own_fsync: u64,
    /// A commit with this many bytes is *large*.
    large_commit: u64,
    /// A log with more bytes than this is fsynced outside the commit, because it would hold up the
    /// commit.
    pub(crate) log_max: u64,
    /// A commit takes no more logs from a shard that has used up its share of this.
    commit_max: u64,
}

impl Sizes {
    pub const DEFAULT: Self = Self {
        quiet_log: 8 << 10,
        own_fsync: 24 << 10,
        large_commit: 128 << 10,
        log_max: 4 << 20,
        commit_max: 16 << 20,
    };

    /// Thresholds that a simulation reaches, although it writes little.
    pub const fn small(quiet_log: u64) -> Self {
        Self {
            quiet_log,
            own_fsync: 2 * quiet_log,
            large_commit: 3 * quiet_log,
            log_max: 16 * quiet_log,
            commit_max: 8 * quiet_log,
        }
    }
}

/// What waits for a commit, in one log or in many.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Backlog {
    pub logs: u64,
    pub quiet_logs: u64,
    pub appends: u64,
    pub bytes: u64,
}

impl Add for Backlog {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            logs: self.logs + other.logs,
            quiet_logs: self.quiet_logs + other.quiet_logs,
            appends: self.appends + other.appends,
            bytes: self.bytes + other.bytes,
        }
    }
}

impl Sub for Backlog {
    type Output = Self;

    fn sub(self, part: Self) -> Self {
        Self {
            logs: self.logs - part.logs,
            quiet_logs: self.quiet_logs - part.quiet_logs,
            appends: self.appends - part.appends,
            bytes: self.bytes - part.bytes,
        }
    }
}

impl Sum for Backlog {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), Add::add)
    }
}

/// Which logs a commit takes, and where their records go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Only quiet logs, to the journal, which is idle while a large commit fsyncs segments or pauses.
    Quiet,
    /// All logs, to the journal.
    Small,
    /// All logs. Those with [`Sizes::own_fsync`] fsync their segments, and the others share a frame.
    Large,
}

impl Scope {
    /// Whether the commit takes any of these logs.
    pub(crate) fn takes(self, backlog: Backlog) -> bool {
        match self {
            Self::Quiet => backlog.quiet_logs > 0,
            Self::Small | Self::Large => backlog.logs > 0,
        }
    }
}

/// What a commit asks of one shard.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    pub(crate) scope: Scope,
    /// The shard's share of [`Sizes::commit_max`].
    pub(crate) bytes_max: u64,
}

impl Terms {
    pub(super) fn new(scope: Scope, sizes: Sizes, shards: usize) -> Self {
        Self { scope, bytes_max: sizes.commit_max.div_ceil(shards as u64) }
    }
}

/// When the next commit begins, unless the backlog changes. Earlier times compare as less.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Due {
    #[default]
    Now,
    At(Instant),
    Never,
}

/// The state of the last large commit. Small commits need no state, because they occupy the thread
/// that would begin the next commit.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Rule {
    #[default]
    Idle,
    Running(Running),
    /// A producer with a limited number of requests in flight replaces those that were just
    /// acknowledged. Without this pause they would miss the next commit, and each commit would cover
    /// only half of its requests.
    Paused {
        until: Instant,
        expected_appends: u64,
    },
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Running {
    began: Instant,
    appends: u64,
    is_writing_frames: bool,
    fsyncs: usize,
}

impl Rule {
    pub(super) fn due(&self, backlog: Backlog) -> Due {
        if Scope::Quiet.takes(backlog) { Due::Now } else { self.due_for_all(backlog) }
    }

    fn due_for_all(&self, backlog: Backlog) -> Due {
        match *self {
            _ if backlog.logs == 0 => Due::Never,
            Self::Running(_) => Due::Never,
            Self::Paused { until, expected_appends } if backlog.appends < expected_appends => {
                Due::At(until)
            }
            Self::Paused { .. } | Self::Idle => Due::Now,
        }
    }

    /// Begins a commit, if one is due. [`Self::frames_ended`] must follow.
    pub(super) fn begin(&mut self, now: Instant, backlog: Backlog, sizes: Sizes) -> Option<Scope> {
        if self.due_for_all(backlog) > Due::At(now) {
            return Scope::Quiet.takes(backlog).then_some(Scope::Quiet);
        }
        if backlog.bytes < sizes.large_commit {
            *self = Self::Idle;
            return Some(Scope::Small);
        }
        let appends = backlog.appends;
        *self = Self::Running(Running { began: now, appends, is_writing_frames: true, fsyncs: 0 });
        Some(Scope::Large)
    }

    /// A shard has handed over a segment to fsync. If the shard was busy, the rest of its commit may
    /// have ended, and the commit then continues.
    pub(super) fn fsync_began(&mut self, now: Instant) {
        let appends = match self {
            Self::Running(running) => return running.fsyncs += 1,
            Self::Paused { expected_appends, .. } => *expected_appends,
            Self::Idle => 0,
        };
        *self = Self::Running(Running { began: now, appends, is_writing_frames: false, fsyncs: 1 });
    }

    pub(super) fn fsync_ended(&mut self, now: Instant, backlog: Backlog) {
        let Self::Running(running) = self else { panic!("an fsync ended in no commit: {self:?}") };
        running.fsyncs = running.fsyncs.checked_sub(1).expect("every fsync has begun");
        self.end_if_durable(now, backlog);
    }

    /// The journal has no frame left to write.
    pub(super) fn frames_ended(&mut self, now: Instant, backlog: Backlog) {
        if let Self::Running(running) = self {
            running.is_writing_frames = false;
            self.end_if_durable(now, backlog);
        }
    }

    pub(super) fn is_running(&self) -> bool {
        matches!(self, Self::Running(_))
    }

    fn end_if_durable(&mut self, now: Instant, backlog: Backlog) {
        if let Self::Running(Running { began, appends, is_writing_frames: false, fsyncs: 0 }) =
            *self
        {
            let until = now + (now.saturating_duration_since(began) * 2).min(PAUSE_MAX);
            *self = Self::Paused { until, expected_appends: appends + backlog.appends };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZES: Sizes = Sizes::DEFAULT;
    const NONE: Backlog = Backlog { logs: 0, quiet_logs: 0, appends: 0, bytes: 0 };
    const QUIET: Backlog = Backlog { logs: 1, quiet_logs: 1, appends: 1, bytes: 100 };
    const MS: Duration = Duration::from_millis(1);

    /// One log with batches of 16 KiB.
    const fn batches(appends: u64) -> Backlog {
        Backlog { logs: 1, quiet_logs: 0, appends, bytes: appends * (16 << 10) }
    }

    /// A large commit of ten batches, of which only one fsync is left.
    fn running(now: Instant) -> Rule {
        let mut rule = Rule::default();
        assert_eq!(rule.begin(now, batches(10), SIZES), Some(Scope::Large));
        rule.fsync_began(now);
        rule.frames_ended(now, NONE);
        rule
    }

    #[test]
    fn small_commits_follow_each_other_without_a_pause() {
        let (mut rule, now) = (Rule::default(), Instant::now());
        assert_eq!((rule.due(NONE), rule.begin(now, NONE, SIZES)), (Due::Never, None));
        for backlog in [batches(7), QUIET, batches(1)] {
            assert_eq!(rule.due(backlog), Due::Now);
            assert_eq!(rule.begin(now, backlog, SIZES), Some(Scope::Small));
            rule.frames_ended(now + MS, NONE);
        }
    }

    #[test]
    fn a_large_commit_ends_with_its_last_part() {
        let now = Instant::now();
        let mut rule = Rule::default();
        assert_eq!(rule.begin(now, batches(8), SIZES), Some(Scope::Large));
        rule.fsync_began(now);
        rule.fsync_began(now);
        for _ in 0..2 {
            rule.fsync_ended(now, NONE);
            assert_eq!(rule.due(batches(99)), Due::Never);
            assert_eq!(rule.begin(now + 99 * MS, batches(99), SIZES), None);
        }
        rule.frames_ended(now, NONE);
        assert_eq!(rule.due(batches(99)), Due::Now);
    }

    #[test]
    fn a_pause_ends_when_the_acknowledged_appends_are_replaced() {
        let began = Instant::now();
        let (mut rule, ended) = (running(began), began + 4 * MS);
        rule.fsync_ended(ended, batches(3));
        assert_eq!(rule.begin(ended, batches(12), SIZES), None);
        assert_eq!(rule.begin(ended, batches(13), SIZES), Some(Scope::Large));
    }

    #[test]
    fn a_pause_lasts_at_most_twice_the_commit_and_five_milliseconds() {
        for (took, pause) in [(2 * MS, 4 * MS), (900 * MS, PAUSE_MAX)] {
            let began = Instant::now();
            let (mut rule, until) = (running(began), began + took + pause);
            rule.fsync_ended(began + took, NONE);
            assert_eq!((rule.due(NONE), rule.due(batches(1))), (Due::Never, Due::At(until)));
            assert_eq!(rule.begin(began + took + pause / 2, batches(1), SIZES), None);
            assert_eq!(rule.begin(until, batches(1), SIZES), Some(Scope::Small));
        }
    }

    #[test]
    fn a_quiet_log_waits_for_neither_a_large_commit_nor_its_pause() {
        let began = Instant::now();
        let (mut rule, backlog) = (running(began), batches(2) + QUIET);
        assert_eq!(rule.due(backlog), Due::Now);
        assert_eq!(rule.begin(began, backlog, SIZES), Some(Scope::Quiet));
        rule.frames_ended(began, batches(2));
        assert!(rule.is_running());
        rule.fsync_ended(began + 4 * MS, batches(2));
        assert_eq!(rule.begin(began + 4 * MS, backlog, SIZES), Some(Scope::Quiet));
        assert_eq!(rule.due(batches(2)), Due::At(began + 4 * MS + PAUSE_MAX));
    }

    #[test]
    fn the_fsync_of_a_late_shard_continues_its_commit() {
        let began = Instant::now();
        let mut rule = running(began);
        rule.fsync_ended(began, NONE);
        rule.fsync_began(began);
        assert_eq!(rule.due(batches(99)), Due::Never);
        rule.fsync_ended(began + 2 * MS, NONE);
        assert_eq!(rule.due(batches(9)), Due::At(began + 6 * MS));
    }
}
