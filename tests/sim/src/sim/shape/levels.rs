//! The feature level at which a cluster starts, and how soon that level rises.

use tidemark_controller::{FeatureLevel, Record, UPGRADE_DELAY};
use tidemark_protocol::quantity::millis;

use crate::random::Random;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LevelShape {
    /// The setting `initial_feature_level`.
    pub initial: FeatureLevel,
    /// The cluster begins like one of the first release, so its first controller has to raise it.
    pub was_upgraded: bool,
    pub upgrade_delay_ms: u64,
}

impl Default for LevelShape {
    fn default() -> Self {
        let upgrade_delay_ms = millis(UPGRADE_DELAY);
        Self { initial: FeatureLevel::LATEST, was_upgraded: false, upgrade_delay_ms }
    }
}

impl LevelShape {
    /// A cluster that starts below the latest level.
    pub(super) fn draw_earlier(random: &mut Random) -> Self {
        let never_ms = millis(UPGRADE_DELAY);
        Self {
            initial: FeatureLevel::MINIMUM,
            was_upgraded: !random.one_in(3),
            upgrade_delay_ms: *random.pick(&[4_000, 15_000, never_ms, never_ms]),
        }
    }

    /// The records with which the metadata begins. A cluster that has producer ids is not new.
    pub fn first_records(self) -> Vec<Record> {
        self.was_upgraded.then_some(Record::ProducerIdsAllocated { next: 1 }).into_iter().collect()
    }
}
