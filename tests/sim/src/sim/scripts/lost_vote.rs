//! A controller loses its disk while it is the only running one that had the latest metadata. If it
//! voted as before, it would form a majority with those that lack that metadata.

use super::{Scripted, Stop};
use crate::sim::{
    core::{MS, SECOND},
    world::World,
};

impl World {
    pub(super) fn lose_vote(&mut self) -> Scripted {
        let Some((leader, _)) = self.leading_controller() else { return Ok(()) };
        let mut rest = self.pick_nodes(self.shape.nodes.len() as u64);
        rest.retain(|id| *id != leader && self.shape.controllers.contains(id));
        let behind = rest.split_off(rest.len() / 2);
        let wiped = rest.pop().expect("there are at least three controllers");
        rest.push(leader);
        let ahead = || rest.iter().copied().chain([wiped]);
        let cuts = behind.iter().flat_map(|id| ahead().flat_map(|to| [(*id, to), (to, *id)]));
        let cuts: Vec<_> = cuts.collect();
        self.net.block(&cuts);
        let index = self.model.metadata.end();
        self.change_settings()?;
        // This is longer than a connection survives a cut, so nothing arrives afterwards.
        self.wait(2_500 * MS)?;
        if self.model.metadata.end() > index && self.may_lose_disk(wiped) {
            self.core.figures.fault("wiped while the others lag");
            self.wipe_and_start(wiped, self.replicas_on(wiped), 50 * MS);
            rest.iter().try_for_each(|id| self.take_down(*id, Stop::Kill))?;
        }
        self.net.unblock(&mut self.core, &cuts);
        Ok(self.wait(3 * SECOND)?)
    }
}
