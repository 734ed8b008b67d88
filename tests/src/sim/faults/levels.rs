//! Node upgrades and downgrades while brokers request a higher feature level.

use tidemark_controller::{Feature, FeatureLevel};

use super::{FaultClass, NodeId, Verdict, World};

const FEATURE: Feature = Feature::new(FeatureLevel::LATEST, "the simulation");
/// The level of the release before this one.
const EARLIER: FeatureLevel = FeatureLevel::V2;
const RAISE_TIMEOUT_MS: u32 = 4_000;

impl World {
    /// Restarts a node with the other release, and has any broker ask for the newest level
    /// meanwhile. The operator does not look at the cluster's level before a downgrade.
    pub(super) fn change_release(&mut self, id: NodeId) -> Verdict {
        self.injected(FaultClass::Release, id);
        let earlier = self.nodes.values().find(|node| node.level == EARLIER).map(|node| node.id);
        match earlier {
            Some(earlier) if self.core.chance(600) => {
                self.install(earlier, FeatureLevel::LATEST)?;
            }
            Some(_) if self.core.chance(700) => {}
            _ => self.install(id, EARLIER)?,
        }
        let asking = *self.core.random.pick(&self.shape.nodes);
        self.with_process(asking, |process, _| {
            process.broker.require_feature(FEATURE, RAISE_TIMEOUT_MS);
        });
        Ok(())
    }

    /// Upgrades the nodes that the cluster refuses, as an operator would.
    pub(in crate::sim) fn tend_levels(&mut self) {
        let required = self.ghost.metadata.image.feature_level();
        for id in self.shape.nodes.clone() {
            let node = self.nodes.get_mut(&id).expect("it is there");
            let is_refused = node.process().is_some_and(|process| process.level < required);
            if is_refused && self.core.chance(300) {
                node.level = FeatureLevel::LATEST;
                self.crash(id);
                self.start_later(id, super::SECOND);
            }
        }
    }

    fn install(&mut self, id: NodeId, level: FeatureLevel) -> Verdict {
        self.nodes.get_mut(&id).expect("it is there").level = level;
        if self.core.chance(500) { self.clean_restart(id) } else { self.crash_one(id) }
    }
}
