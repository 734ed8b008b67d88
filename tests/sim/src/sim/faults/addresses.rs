//! Nodes restart with other IP addresses, as containers do, while DNS still has the old ones.

use super::{Event, FaultClass, FaultStep, MS, NodeId, SECOND, Verdict, World};

impl World {
    /// Moves a node to an unused address, or has it swap addresses with another.
    pub(super) fn change_address(&mut self, id: NodeId) -> Verdict {
        self.injected(FaultClass::AddressChange, id);
        let other = *self.core.random.pick(&self.shape.nodes);
        let other = (other != id && self.core.chance(600)).then_some(other);
        for node in [id].into_iter().chain(other) {
            if self.nodes[&node].is_up() {
                self.crash(node);
            }
            self.start_later(node, SECOND);
            let stale_us = self.core.draw(10 * MS, 8 * SECOND);
            self.core.after(stale_us, Event::FaultStep(FaultStep::Dns { node }));
        }
        self.net.hosts.renumber(id, other);
        Ok(())
    }
}
