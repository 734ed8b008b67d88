//! Damages one file of one node, while it runs or while it is down, and waits for the repair.

use tidemark_protocol::NodeId;

use super::{Scripted, TIMEOUT_US};
use crate::sim::{
    core::{Micros, SECOND},
    world::World,
};

/// How long a repair may take without other faults.
const REPAIR_US: Micros = 60 * SECOND;

impl World {
    pub(super) fn damage_node(&mut self) -> Scripted {
        let id = *self.core.random.pick(&self.shape.nodes);
        if !self.await_tolerance(id)? {
            return Ok(());
        }
        if self.core.chance(650) {
            let stop = self.draw_stop();
            self.take_down(id, stop)?;
        }
        if self.may_damage(id) {
            self.damage_file(id, 400);
        }
        self.wait_up_to(2 * SECOND)?;
        self.bring_back(id)?;
        self.await_repair()
    }

    /// Returns whether a node may be damaged. If it may not, first suspends the faults and waits
    /// for that to change.
    pub(super) fn await_tolerance(&mut self, id: NodeId) -> Scripted<bool> {
        if self.may_damage(id) {
            return Ok(true);
        }
        self.suspend_faults()?;
        self.wait_until(TIMEOUT_US, |world| world.may_damage(id))
    }

    /// L15: waits for the repair. The random faults continue for a while, unless they are
    /// suspended. If only a start can find the damage, the node is restarted.
    pub(super) fn await_repair(&mut self) -> Scripted {
        let faulty_us = self.core.draw(SECOND, 6 * SECOND);
        self.wait_until(faulty_us, |world| world.unrepaired().is_none())?;
        if let Some(id) = self.shape.nodes.iter().copied().find(|id| self.is_damage_hidden(*id)) {
            let stop = self.draw_stop();
            self.take_down(id, stop)?;
            self.bring_back(id)?;
            self.wait_until(faulty_us, |world| world.unrepaired().is_none())?;
        }
        if self.unrepaired().is_some() {
            self.suspend_faults()?;
        }
        self.demand(REPAIR_US, Self::unrepaired)
    }
}
