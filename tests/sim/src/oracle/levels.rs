//! S31, feature levels: the level never rises above what a registered, running broker supports, and
//! no broker below the level is registered. No broker is registered below the minimum level. Unless an
//! operator asks for it, a higher level comes only from a countdown that no older broker has interrupted.

use std::collections::BTreeMap;

use tidemark_controller::{FeatureLevel, Image, IncarnationId};

use super::{Loss, Verdict, require};
use crate::sim::figures::Figures;

#[derive(Debug, Default)]
pub struct Levels {
    /// The level that each process supports or supported.
    supported: BTreeMap<IncarnationId, FeatureLevel>,
    /// Whether an operator has ever asked for a raise.
    was_requested: bool,
    /// Whether an older broker has registered since the metadata last had no countdown.
    is_countdown_void: bool,
}

impl Levels {
    pub fn started(&mut self, incarnation: IncarnationId, level: FeatureLevel) {
        self.supported.insert(incarnation, level);
    }

    pub fn requested(&mut self) {
        self.was_requested = true;
    }

    /// Checks one committed entry, given the images before and after it.
    pub(super) fn check(
        &mut self,
        (before, after): (&Image, &Image),
        loss: &Loss,
        figures: &mut Figures,
    ) -> Verdict {
        let level = after.feature_level();
        let has_risen = level > before.feature_level();
        if has_risen && level == FeatureLevel::LATEST && before.brokers().len() > 0 {
            figures.happened("feature level raised");
        }
        if has_risen && before.feature_level() >= FeatureLevel::MINIMUM && !self.was_requested {
            let schedule = before.upgrade_schedule();
            require(schedule.countdown().is_some() && !self.is_countdown_void, "S31", || {
                format!("the level has risen to {level} without a valid countdown: {schedule:?}")
            })?;
        }
        require(level >= FeatureLevel::MINIMUM || after.brokers().len() == 0, "S31", || {
            format!("a broker is registered at level {level}")
        })?;
        for broker in after.brokers() {
            let Some(supported) = self.supported.get(&broker.incarnation) else { continue };
            let is_new = !before.is_registered(broker.id, broker.incarnation);
            self.is_countdown_void |= is_new && *supported < FeatureLevel::LATEST;
            let is_locked_out = has_risen && loss.is_running(broker.id, broker.incarnation);
            require(*supported >= level || !(is_new || is_locked_out), "S31", || {
                let id = broker.id;
                format!(
                    "broker {id} supports level {supported}, and is registered at level {level}"
                )
            })?;
        }
        self.is_countdown_void &= after.upgrade_schedule().countdown().is_some();
        Ok(())
    }
}
