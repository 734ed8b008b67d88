//! The schedule on which the cluster rises to the next feature level: the operator's pin, and the
//! countdown. See `docs/design/compatibility.md`.
//!
//! Invariants:
//!
//! 1. The level rises by itself only after active controllers have measured the whole delay on their
//!    monotonic clocks. No wall clock takes part, so a wrong one cannot shorten the delay.
//! 2. The countdown begins when every node is up and supports the level. It ends when a node reports
//!    a lower level, or when a controller has been active that did not continue it.
//! 3. A pinned cluster has no countdown.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    feature_level::FeatureLevel,
    image::Image,
    record::{MirrorRecord, Record},
};

/// How long every node must have supported a level before the cluster rises to it.
pub const UPGRADE_DELAY: Duration = Duration::from_hours(7 * 24);
/// How often the countdown is stored. A failover or a restart extends it by up to this much.
const CHECKPOINT_MS: u64 = 10 * 60 * 1_000;

/// The schedule is stored in the table of the users that mirrors have copied, which maps names to
/// numbers. Release 0.5.0 keeps that table in its snapshots, and reads only the rows of existing
/// mirrors and users, so the pin outlasts a rollback. No mirror or user has a space in its name.
const OWNER: &str = "feature level";
const PINNED: &str = "feature level pinned";
const LEVEL: &str = "feature level next";
const REMAINING_MS: &str = "feature level remaining ms";
const TERM: &str = "feature level term";

/// Asks the active controller to raise the level now. Every node must be up and support it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaiseLevel {
    pub(crate) level: FeatureLevel,
    /// The purpose of the raise. A controller of 0.5.0 puts it into the message "feature level 5 is
    /// required for ...".
    purpose: String,
}

impl RaiseLevel {
    pub fn to(level: FeatureLevel) -> Self {
        Self { level, purpose: "this release".to_owned() }
    }
}

/// Whether and when the level rises by itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UpgradeSchedule {
    /// There is no higher level, or not every node is known to support it.
    #[default]
    Idle,
    Counting(Countdown),
    /// The level rises only at an operator's request.
    Pinned,
}

/// The wait for a level that every node supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Countdown {
    pub level: FeatureLevel,
    /// As of the last checkpoint. At 0 the level rises as soon as every node is up.
    pub remaining_ms: u64,
    /// The term of the controller that stored it.
    pub(crate) term: u64,
}

/// What the nodes have reported about the next level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Support {
    All,
    /// Every node that is up supports it.
    SomeDown,
    Lacking,
}

/// What the active controller knows apart from the stored schedule.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Observed {
    pub(crate) next_level: FeatureLevel,
    pub(crate) support: Support,
    pub(crate) delay_ms: u64,
    /// Since this controller last stored the schedule, or became active.
    pub(crate) elapsed_ms: u64,
    pub(crate) term: u64,
    /// The term of the last entry before this controller's first.
    pub(crate) previous_term: u64,
}

/// What the active controller has to propose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UpgradeStep {
    Store(UpgradeSchedule),
    Raise(FeatureLevel),
}

impl UpgradeSchedule {
    /// The step that is due in a cluster below `observed.next_level`.
    pub(crate) fn step(self, observed: Observed) -> Option<UpgradeStep> {
        let Observed { next_level: level, support, delay_ms, elapsed_ms, term, previous_term } =
            observed;
        let store = |remaining_ms| {
            UpgradeStep::Store(Self::Counting(Countdown { level, remaining_ms, term }))
        };
        let stored = match self {
            Self::Pinned => return None,
            Self::Idle => return (support == Support::All).then(|| store(delay_ms)),
            Self::Counting(stored) => stored,
        };
        let is_continuous = stored.level == level && [term, previous_term].contains(&stored.term);
        if support == Support::Lacking || !is_continuous {
            return Some(UpgradeStep::Store(Self::Idle));
        }
        let remaining_ms = stored.remaining_ms.saturating_sub(elapsed_ms);
        if remaining_ms == 0 && support == Support::All {
            return Some(UpgradeStep::Raise(level));
        }
        let is_checkpoint_due = stored.remaining_ms > 0 && elapsed_ms >= CHECKPOINT_MS;
        (stored.term != term || is_checkpoint_due).then(|| store(remaining_ms))
    }

    /// The record that replaces the stored schedule.
    pub(crate) fn to_record(self) -> Record {
        let countdown = self.countdown();
        let rows = [
            (PINNED, (self == Self::Pinned).then_some(1)),
            (LEVEL, countdown.map(|countdown| countdown.level.number().into())),
            (REMAINING_MS, countdown.map(|countdown| countdown.remaining_ms)),
            (TERM, countdown.map(|countdown| countdown.term)),
        ];
        let rows = rows.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        Record::MirrorChanged(MirrorRecord::Users(OWNER.to_owned(), rows))
    }

    pub fn countdown(self) -> Option<Countdown> {
        match self {
            Self::Counting(countdown) => Some(countdown),
            Self::Idle | Self::Pinned => None,
        }
    }
}

impl Image {
    pub fn upgrade_schedule(&self) -> UpgradeSchedule {
        let row = |name: &str| self.mirrors.users.get(name).map(|(_owner, value)| *value);
        if row(PINNED).is_some() {
            return UpgradeSchedule::Pinned;
        }
        let countdown = || {
            let level = FeatureLevel::new(row(LEVEL)?.try_into().ok()?)?;
            Some(Countdown { level, remaining_ms: row(REMAINING_MS)?, term: row(TERM)? })
        };
        countdown().map_or(UpgradeSchedule::Idle, UpgradeSchedule::Counting)
    }

    /// This image with at least the minimum level, for a recovery that starts a new log from it. It
    /// gets no founding level, because its data is still that of an older release.
    #[must_use]
    pub fn raised_to_minimum(self) -> Self {
        Self { feature_level: self.feature_level.max(FeatureLevel::MINIMUM), ..self }
    }

    /// The records that raise the level, and end the countdown. A pin stays.
    pub(crate) fn decide_raise(&self, level: FeatureLevel) -> Vec<Record> {
        assert!(level > self.feature_level, "the level never falls");
        let ended = self.upgrade_schedule().countdown().map(|_| UpgradeSchedule::Idle.to_record());
        [Record::LevelRaised { level }].into_iter().chain(ended).collect()
    }

    /// The records that set or remove the pin. After its removal the whole delay begins again.
    pub(crate) fn decide_pin(&self, is_pinned: bool) -> Vec<Record> {
        if is_pinned == (self.upgrade_schedule() == UpgradeSchedule::Pinned) {
            return Vec::new();
        }
        let schedule = if is_pinned { UpgradeSchedule::Pinned } else { UpgradeSchedule::Idle };
        vec![schedule.to_record()]
    }
}
