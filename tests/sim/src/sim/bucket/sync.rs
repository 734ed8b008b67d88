//! B22: after the faults an object is lost, and the auditor waits for the backup as
//! `tidemark bucket status --sync` does.

use tidemark_protocol::messages::DescribeBucketRequest;

use crate::{
    oracle::{Verdict, require},
    sim::{
        core::{MS, Micros, SECOND},
        trace::Who,
        world::World,
    },
};

/// The auditor gives up after this time, because damage that cannot be repaired makes every sync fail.
const TIMEOUT_US: Micros = 5 * SECOND;

impl World {
    pub(super) fn sync_after_loss(&mut self) -> Verdict {
        let Some(name) = self.pick_object().filter(|name| self.is_replaceable(name)) else {
            return Ok(());
        };
        let (partition, _) = self.backup().chains.entry_of(&name).expect("it was just picked");
        let leadership = |world: &Self| {
            let assigned = world.model.metadata.partition(partition)?;
            Some((assigned.leader?, assigned.leader_epoch))
        };
        let (Some(led), began_us) = (leadership(self), self.core.now_us()) else { return Ok(()) };
        self.core.note(Who::World, "objects lost", [0, 0], || name.clone());
        self.backup().store.lock().damaged.insert(name.clone(), None);
        // The first sweep is then recent enough for all requests. A later one would follow the repair.
        self.wait(200 * MS)?;
        while self.core.now_us() < began_us + TIMEOUT_US {
            let mut request = DescribeBucketRequest::new(true);
            // Nine tenths, because the node's clock may run slower than the auditor's.
            request.checked_within_ms = Some((self.core.now_us() - began_us) * 9 / 10 / MS);
            let status = self.call(led.0, &request)?;
            if leadership(self) != Some(led) {
                break;
            }
            if status.is_ok_and(|it| it.unprotected == 0 && it.problems.is_empty()) {
                self.core.figures.check("syncs after the loss of an object");
                let backup = self.backup();
                let is_lost = backup.store.lock().damaged.contains_key(&name);
                return require(!is_lost || backup.chains.entry_of(&name).is_none(), "B22", || {
                    format!("a sync has succeeded, but the newest manifest lists the lost {name}")
                });
            }
            let pause_us = self.core.draw(MS, 10 * MS);
            self.wait(pause_us)?;
        }
        Ok(())
    }
}
