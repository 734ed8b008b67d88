//! Raises a new cluster to the highest feature level that its founding controllers support.
//!
//! The first active controller does this through the log. The founders could not write the level
//! into their first entries: those must be identical on all of them, including older releases.
//! Brokers are registered only afterwards, so no data is ever written at a lower level. If a founder
//! does not report in time, the cluster starts without it, and the level rises when it does.

use tidemark_protocol::{ErrorCode, Failure};

use super::{Active, ControllerMachine};
use crate::{feature_level::FeatureLevel, quorum::Quorum, record::Record};

/// The state of an active controller that has yet to choose the level of a new cluster.
#[derive(Clone, Copy, Debug)]
pub(super) struct Founding {
    /// Until then, no broker is registered.
    deadline_ms: u64,
}

#[doc(hidden)]
impl<Q: Quorum> ControllerMachine<Q> {
    /// Starts a new cluster at the highest level that all controllers support, up to `level`.
    #[must_use]
    pub fn with_initial_level(self, level: FeatureLevel) -> Self {
        Self { initial_level: level, ..self }
    }

    /// For a controller that becomes active. A cluster is new until its first broker registers.
    pub(super) fn founding(&self, now_ms: u64) -> Option<Founding> {
        let image = &self.committed;
        let is_new =
            image.brokers().len() == 0 && image.topic_count() == 0 && image.next_producer_id() == 0;
        let target = self.initial_level.min(self.supported_level);
        let deadline_ms = now_ms.saturating_add(self.config.broker_session_timeout_ms);
        (is_new && image.feature_level() < target).then_some(Founding { deadline_ms })
    }

    /// Proposes the level of a new cluster, as soon as every node has reported its own.
    pub(super) fn raise_initial_level(&mut self, now_ms: u64) {
        if self.active.as_ref().is_none_or(|active| active.founding.is_none()) {
            return;
        }
        let Ok(nodes) = self.feature_support(now_ms) else { return };
        // A node that has not reported sorts first.
        let Some(Some(supported)) = nodes.iter().map(|node| node.level).min() else { return };
        let active = self.active.as_mut().expect("checked above");
        active.founding = None;
        let level = supported.min(self.initial_level);
        if level <= active.image.feature_level() {
            return;
        }
        let record = if level == FeatureLevel::V2 {
            // Level 2 has no record of its own: it begins with the first record that needs it.
            Record::AccessChanged { changes: Vec::new() }
        } else {
            Record::LevelRaised { level }
        };
        let founded = (level >= FeatureLevel::V4).then_some(Record::Founded { level });
        if let Err(error) = self.propose([record].into_iter().chain(founded).collect()) {
            tracing::warn!(
                %error, %level,
                "cannot set the feature level of the new cluster; run `tidemark cluster upgrade`"
            );
        }
    }
}

/// Refuses to register a broker while the level of a new cluster is about to be chosen.
pub(super) fn admit_broker(active: &Active, now_ms: u64) -> Result<(), Failure> {
    if active.founding.is_none_or(|founding| now_ms >= founding.deadline_ms) {
        return Ok(());
    }
    let message = "the new cluster is waiting for all controllers to report their feature level";
    Err(Failure::new(ErrorCode::NotReady, message))
}
