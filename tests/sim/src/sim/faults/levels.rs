//! Node upgrades and downgrades while an operator raises or pins the feature level.

use tidemark_controller::FeatureLevel;

use super::{FaultClass, NodeId, Verdict, World};

const REQUEST_TIMEOUT_MS: u32 = 4_000;

impl World {
    /// Restarts a node with another release, and may ask a random node to raise or pin the
    /// level meanwhile. The operator does not check the cluster's level before a downgrade.
    pub(super) fn change_release(&mut self, id: NodeId) -> Verdict {
        self.injected(FaultClass::Release, id);
        let earlier =
            self.nodes.values().find(|node| node.level < FeatureLevel::LATEST).map(|node| node.id);
        match earlier {
            Some(earlier) if self.core.chance(600) => {
                self.install(earlier, FeatureLevel::LATEST)?;
            }
            Some(_) if self.core.chance(700) => {}
            _ => self.install(id, FeatureLevel::MINIMUM)?,
        }
        let asking = *self.core.random.pick(&self.shape.nodes);
        if self.core.chance(600) {
            self.model.levels.requested();
            self.with_process(asking, |process, _| {
                process.broker.raise_level(FeatureLevel::LATEST, REQUEST_TIMEOUT_MS);
            });
        } else if self.core.chance(500) {
            let is_pinned = self.core.chance(500);
            self.with_process(asking, |process, _| {
                process.broker.pin_level(is_pinned, REQUEST_TIMEOUT_MS);
            });
        }
        Ok(())
    }

    /// Upgrades the nodes that the cluster refuses, as an operator would.
    pub(in crate::sim) fn upgrade_refused_nodes(&mut self) {
        let required = self.model.metadata.image.feature_level();
        for id in self.shape.nodes.clone() {
            let node = self.nodes.get_mut(&id).expect("the node exists");
            let is_refused = node.process().is_some_and(|process| process.level < required);
            if is_refused && self.core.chance(300) {
                node.level = FeatureLevel::LATEST;
                self.crash(id);
                self.start_later(id, super::SECOND);
            }
        }
    }

    fn install(&mut self, id: NodeId, level: FeatureLevel) -> Verdict {
        self.nodes.get_mut(&id).expect("the node exists").level = level;
        if self.core.chance(500) { self.clean_restart(id) } else { self.crash_one(id) }
    }
}
