//! A disk that fails an fsync once, or renames, deletions or directory fsyncs for a while, under a
//! running broker.

use tidemark_storage::disk::{Operation, Refusals};

use super::{Event, FaultClass, FaultStep, MS, NodeId, SECOND, Verdict, Who, World};

const OPERATIONS: [&[Operation]; 4] = [
    &[Operation::Rename],
    &[Operation::Unlink, Operation::RemoveDir],
    &[Operation::SyncDir],
    &[Operation::Rename, Operation::Unlink, Operation::RemoveDir, Operation::SyncDir],
];

impl World {
    pub(super) fn fail_fsync(&mut self, id: NodeId) -> Verdict {
        if !self.may_lose_in_memory(id) {
            return Ok(());
        }
        self.injected(FaultClass::FsyncError, id);
        let sound_syncs = u32::try_from(self.core.draw(0, 3)).expect("the number is small");
        let faults = self.disk_faults.entry(id).or_default();
        (faults.failing_syncs, faults.sound_syncs) = (1, sound_syncs);
        self.nodes[&id].disk.set_faults(faults.clone());
        (faults.failing_syncs, faults.sound_syncs) = (0, 0);
        Ok(())
    }

    pub(super) fn refuse_operations(&mut self, id: NodeId) -> Verdict {
        self.injected(FaultClass::RefusedOperations, id);
        let refusals = Refusals {
            operations: self.core.random.pick(&OPERATIONS).to_vec(),
            per_mille: *self.core.random.pick(&[100, 400, 1_000]),
            is_full: self.core.chance(300),
        };
        self.core.note(Who::Node(id), "refuses", [0, 0], || format!("{refusals:?}"));
        self.nodes[&id].disk.refuse(refusals);
        let until_us = self.core.draw(200 * MS, 6 * SECOND);
        self.core.after(until_us, Event::FaultStep(FaultStep::WorkingDisk { node: id }));
        Ok(())
    }
}
