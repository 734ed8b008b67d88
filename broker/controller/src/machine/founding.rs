//! Starts a new cluster at the highest feature level that its founding controllers support.
//!
//! The active controller does this through the log. The founders could not write the level into
//! their first entries: those must be the same on all of them, including one that runs 0.5.0.
//! Nothing else is decided until every founder has reported, so the metadata alone shows that the
//! choice is still open, and any later controller can make it.

use tidemark_protocol::{ErrorCode, Failure};

use super::ControllerMachine;
use crate::{feature_level::FeatureLevel, image::Image, quorum::Quorum, record::Record};

/// Whether the cluster has neither its level nor any data yet.
pub(super) fn is_new(image: &Image) -> bool {
    image.feature_level() < FeatureLevel::MINIMUM
        && image.brokers().len() == 0
        && image.topic_count() == 0
        && image.next_producer_id() == 0
}

impl<Q: Quorum> ControllerMachine<Q> {
    /// The records that set the level of a new cluster, or the reason why they have to wait.
    pub(super) fn decide_founding(&self, now_ms: u64) -> Result<Vec<Record>, Failure> {
        let mut level = self.levels.initial;
        for founder in self.feature_support(now_ms)? {
            let node = founder.node;
            let message = match founder.level {
                Some(supported) if supported >= FeatureLevel::MINIMUM => {
                    level = level.min(supported);
                    continue;
                }
                Some(_) => format!(
                    "the new cluster cannot start: controller {node} runs 0.4.0 or earlier; \
                     upgrade it"
                ),
                None => format!(
                    "the new cluster is waiting for controller {node}; start it, and check its \
                     `controllers` setting"
                ),
            };
            return Err(Failure::new(ErrorCode::NotReady, message));
        }
        Ok(vec![Record::LevelRaised { level }, Record::Founded { level }])
    }
}
