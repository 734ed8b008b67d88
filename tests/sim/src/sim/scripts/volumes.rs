//! Starts a node on another volume than the one it has stopped on.

use tidemark_protocol::{DirectoryId, NodeId};
use tidemark_storage::disk::{Faults, Refusals, SimDisk};

use super::{Scripted, Stop, model::DamageScope};
use crate::sim::{core::SECOND, trace::Who, world::World};

impl World {
    /// A node's volume is rolled back to a snapshot, which was taken while it ran or was down.
    pub(super) fn restore_old_snapshot(&mut self) -> Scripted {
        let id = *self.core.random.pick(&self.shape.nodes);
        if !self.settle()? {
            return Ok(());
        }
        if self.core.chance(500) {
            self.take_down(id, Stop::Clean)?;
        }
        let node = &self.nodes[&id];
        let (snapshot, directory) = (node.disk.fork(self.core.random.next_u64()), node.directory);
        snapshot.power_loss();
        self.bring_back(id)?;
        self.wait_up_to(5 * SECOND)?;
        if !self.await_tolerance(id)? {
            return Ok(());
        }
        let stop = self.draw_stop();
        self.take_down(id, stop)?;
        self.core.figures.fault("old snapshot");
        self.start_on(id, snapshot, directory)
    }

    /// A node starts on its empty mount point, and later on its volume again.
    pub(super) fn start_without_volume(&mut self) -> Scripted {
        let id = *self.core.random.pick(&self.shape.nodes);
        if !self.settle()? || !self.may_damage(id) {
            return Ok(());
        }
        let stop = self.draw_stop();
        self.take_down(id, stop)?;
        self.core.figures.fault("volume missing");
        self.core.note(Who::Node(id), "no volume", [0, 0], String::new);
        let (volume, directory) = (self.nodes[&id].disk.clone(), self.nodes[&id].directory);
        self.replace_disk(id, self.replicas_on(id));
        self.bring_back(id)?;
        self.wait_up_to(8 * SECOND)?;
        let stop = self.draw_stop();
        self.take_down(id, stop)?;
        // The controller may never have heard of the other directory.
        self.model.replaced.remove(&id);
        self.start_on(id, volume, directory)
    }

    fn start_on(&mut self, id: NodeId, disk: SimDisk, directory: DirectoryId) -> Scripted {
        self.core.note(Who::Node(id), "old volume", [0, 0], String::new);
        disk.set_faults(Faults::default());
        disk.refuse(Refusals::default());
        self.nodes.get_mut(&id).expect("the node exists").mount(disk, directory, &mut self.core);
        for partition in self.model.kept_by(id) {
            self.model.removed((id, partition));
        }
        self.set_damaged(id, DamageScope::Everything, true);
        self.bring_back(id)?;
        if self.core.chance(500) {
            self.kill_in_turn(id)?;
        }
        self.await_repair()
    }

    /// Kills and restarts each other node, while `stale` may not have noticed what it lacks.
    fn kill_in_turn(&mut self, stale: NodeId) -> Scripted {
        self.core.figures.fault("others killed after a rollback");
        let others = self.pick_nodes(self.shape.nodes.len() as u64);
        for id in others.into_iter().filter(|id| *id != stale) {
            self.take_down(id, Stop::Kill)?;
            self.wait_up_to(2 * SECOND)?;
            self.bring_back(id)?;
            self.wait_up_to(SECOND)?;
        }
        Ok(())
    }
}
