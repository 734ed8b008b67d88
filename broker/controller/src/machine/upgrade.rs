//! The active controller raises the feature level: to the minimum before any other decision, and
//! beyond it on the [schedule](crate::upgrade) or at an operator's request.

use tidemark_protocol::Failure;

use super::{Active, ControllerMachine, founding, refusal::below_minimum};
use crate::{
    feature_level::FeatureLevel,
    quorum::Quorum,
    record::Record,
    upgrade::{Observed, Support, UpgradeSchedule, UpgradeStep},
};

/// Pause after a proposal has failed, for example on a full disk.
const RETRY_PAUSE_MS: u64 = 1_000;

/// What the active controller knows about the schedule apart from the metadata.
#[derive(Clone, Copy, Debug)]
pub(super) struct UpgradeTimer {
    /// The term of the last entry before this controller's first.
    previous_term: u64,
    /// When this controller last stored the schedule, or became active.
    stored_at_ms: u64,
    retry_at_ms: u64,
    /// Whether the log says why a new cluster waits.
    has_logged_founding: bool,
}

impl UpgradeTimer {
    pub(super) fn new(now_ms: u64, previous_term: u64) -> Self {
        Self {
            previous_term,
            stored_at_ms: now_ms,
            retry_at_ms: now_ms,
            has_logged_founding: false,
        }
    }
}

impl<Q: Quorum> ControllerMachine<Q> {
    /// Like [`Self::require_active`], and refuses while the cluster is below the minimum level.
    pub(super) fn require_level(&self, now_ms: u64) -> Result<&Active, Failure> {
        let active = self.require_active()?;
        if founding::is_new(&active.image) {
            self.decide_founding(now_ms)?;
        }
        if active.image.feature_level() < FeatureLevel::MINIMUM {
            return Err(below_minimum());
        }
        Ok(active)
    }

    /// Proposes the change of the level or of its schedule that is due, if any.
    pub(super) fn advance_level(&mut self, now_ms: u64) {
        let Some(records) = self.due_level_records(now_ms) else {
            return self.log_slow_founding(now_ms);
        };
        let proposed = self.propose(records);
        let timer = &mut self.active.as_mut().expect("only it has records due").upgrade;
        match proposed {
            Ok(_) => timer.stored_at_ms = now_ms,
            Err(error) => {
                timer.retry_at_ms = now_ms + RETRY_PAUSE_MS;
                tracing::warn!(%error, "cannot store the feature level or its schedule; retrying");
            }
        }
    }

    fn log_slow_founding(&mut self, now_ms: u64) {
        let Some(active) = self.active.as_mut().filter(|it| founding::is_new(&it.image)) else {
            return;
        };
        let waited_ms = now_ms.saturating_sub(active.upgrade.stored_at_ms);
        if waited_ms >= self.config.broker_session_timeout_ms
            && !std::mem::replace(&mut active.upgrade.has_logged_founding, true)
            && let Err(reason) = self.decide_founding(now_ms)
        {
            tracing::warn!("{}", reason.message);
        }
    }

    fn due_level_records(&self, now_ms: u64) -> Option<Vec<Record>> {
        let active = self.require_active().ok().filter(|it| now_ms >= it.upgrade.retry_at_ms)?;
        let image = &active.image;
        if founding::is_new(image) {
            return self.decide_founding(now_ms).ok();
        }
        if image.feature_level() < FeatureLevel::MINIMUM {
            // Messages from older controllers are dropped, so the majority that has made this one
            // active supports the level.
            let mut records = image.decide_raise(FeatureLevel::MINIMUM);
            records.extend(image.defaults_of_raise().map(Record::TopicDefaultsChanged));
            return Some(records);
        }
        let next_level = self.levels.supported;
        if image.feature_level() >= next_level {
            return None;
        }
        let nodes = self.feature_support(now_ms).ok()?;
        let support = if nodes.iter().filter_map(|it| it.level).any(|it| it < next_level) {
            Support::Lacking
        } else if nodes.iter().any(|it| it.level.is_none()) {
            Support::SomeDown
        } else {
            Support::All
        };
        let schedule = image.upgrade_schedule();
        let step = schedule.step(Observed {
            next_level,
            support,
            delay_ms: self.levels.upgrade_delay_ms,
            elapsed_ms: now_ms.saturating_sub(active.upgrade.stored_at_ms),
            term: self.term,
            previous_term: active.upgrade.previous_term,
        })?;
        Some(match step {
            UpgradeStep::Store(next) => {
                log_change(schedule, next);
                vec![next.to_record()]
            }
            UpgradeStep::Raise(level) => image.decide_raise(level),
        })
    }

    /// Proposes to raise the level now, unless it is that high already.
    pub(crate) fn raise_level(&mut self, now_ms: u64, level: FeatureLevel) -> Result<(), Failure> {
        self.extend_sessions_after_stall(now_ms);
        let image = &self.require_level(now_ms)?.image;
        if level <= image.feature_level() {
            return Ok(());
        }
        let records = image.decide_raise(level);
        self.check_support(now_ms, level)?;
        self.propose(records).map(drop)
    }
}

fn log_change(before: UpgradeSchedule, after: UpgradeSchedule) {
    match (before.countdown(), after.countdown()) {
        (None, Some(begun)) => tracing::info!(
            level = %begun.level,
            "every node supports a higher feature level, so the cluster rises to it in seven \
             days; `tidemark cluster upgrade --pin` prevents that"
        ),
        (Some(ended), None) => tracing::info!(
            level = %ended.level,
            "a node may have run an earlier release, so the wait for the feature level begins again"
        ),
        _ => {}
    }
}
