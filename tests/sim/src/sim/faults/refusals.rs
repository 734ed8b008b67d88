//! A disk that fails renames, deletions or directory fsyncs for a while, under a running broker.

use tidemark_storage::disk::{Operation, Refusals};

use super::{Event, FaultClass, FaultStep, MS, NodeId, SECOND, Verdict, Who, World};

const OPERATIONS: [&[Operation]; 4] = [
    &[Operation::Rename],
    &[Operation::Unlink, Operation::RemoveDir],
    &[Operation::SyncDir],
    &[Operation::Rename, Operation::Unlink, Operation::RemoveDir, Operation::SyncDir],
];

impl World {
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
