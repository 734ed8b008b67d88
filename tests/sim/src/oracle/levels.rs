//! S31, feature levels: the level never rises above what a registered, running broker supports, and
//! no broker below the level is registered.

use std::collections::BTreeMap;

use tidemark_controller::{FeatureLevel, Image, IncarnationId};

use super::{Loss, Verdict, require};
use crate::sim::figures::Figures;

/// The level that each process supports or supported.
#[derive(Debug, Default)]
pub struct Levels(BTreeMap<IncarnationId, FeatureLevel>);

impl Levels {
    pub fn started(&mut self, incarnation: IncarnationId, level: FeatureLevel) {
        self.0.insert(incarnation, level);
    }

    /// Checks one committed entry, given the images before and after it.
    pub(super) fn check(
        &self,
        (before, after): (&Image, &Image),
        loss: &Loss,
        figures: &mut Figures,
    ) -> Verdict {
        let level = after.feature_level();
        let has_risen = level > before.feature_level();
        if has_risen && level == FeatureLevel::LATEST && before.brokers().len() > 0 {
            figures.happened("feature level raised");
        }
        for broker in after.brokers() {
            let Some(supported) = self.0.get(&broker.incarnation) else { continue };
            let is_new = !before.is_registered(broker.id, broker.incarnation);
            let is_locked_out = has_risen && loss.is_running(broker.id, broker.incarnation);
            require(*supported >= level || !(is_new || is_locked_out), "S31", || {
                let id = broker.id;
                format!(
                    "broker {id} supports level {supported}, and is registered at level {level}"
                )
            })?;
        }
        Ok(())
    }
}
