//! Continuous balancing, preferred racks and the failure of a whole rack.

use tidemark_controller::{AlterTopic, ChangeTopicDefaults, Command};
use tidemark_protocol::messages::BalancerRequest;

use super::{FaultClass, NodeId, Verdict, World};
use crate::sim::client::rack_name;

const SETTING: &str = "leader_racks";
const TIMEOUT_MS: u32 = 4_000;

impl World {
    pub(super) fn change_placement(&mut self, id: NodeId) -> Verdict {
        self.injected(FaultClass::Placement, id);
        let mut request = BalancerRequest::default();
        request.enabled = Some(self.core.chance(900));
        request.moves_max = Some(*self.core.random.pick(&[1, 2, 10]));
        (request.interval_ms, request.timeout_ms) = (Some(100), TIMEOUT_MS);
        self.with_process(id, |process, _| process.broker.configure_balancer(request));
        // No node is in rack 4.
        let mut racks = vec![1, 2, 3, 4];
        racks.retain(|_| self.core.chance(600));
        if self.core.chance(500) {
            racks.reverse();
        }
        let names: Vec<_> = racks.iter().copied().map(rack_name).collect();
        let value = if names.is_empty() { "none".to_owned() } else { names.join(",") };
        if self.core.chance(300) {
            let changes = [(SETTING.to_owned(), self.core.chance(800).then_some(value))].into();
            let change = ChangeTopicDefaults::Alter { changes, may_delete: false };
            self.with_process(id, |process, _| {
                process.broker.change_topic_defaults(change, TIMEOUT_MS);
            });
        } else {
            let name = self.core.random.pick(&self.shape.topics).name.clone();
            let (set, unset) = ([(SETTING.to_owned(), value)].into(), Vec::new());
            let command = AlterTopic { name, set, unset, validate_only: false, given: None };
            self.submit(Command::AlterTopic(command));
        }
        if self.core.chance(200) {
            for node in self.shape.nodes.clone() {
                if racks.first() == Some(&self.shape.rack_of(node)) {
                    self.crash_one(node)?;
                }
            }
        }
        Ok(())
    }
}
