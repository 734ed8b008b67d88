//! A disk acknowledges the writes to a file and loses them. The file then has its earlier content,
//! which no checksum reveals.

use super::{
    Scripted,
    files::{by_kind, scope_of},
};
use crate::sim::{core::SECOND, node::root, trace::Who, world::World};

impl World {
    pub(super) fn lose_write(&mut self) -> Scripted {
        let id = *self.core.random.pick(&self.shape.nodes);
        let (earlier, directory) = (self.nodes[&id].disk.fork(0), self.nodes[&id].directory);
        earlier.crash();
        let lost_end_marks = self.nodes[&id].lost_end_marks;
        self.wait_up_to(6 * SECOND)?;
        if !self.await_tolerance(id)? {
            return Ok(());
        }
        let stop = self.draw_stop();
        self.take_down(id, stop)?;
        let disk = self.nodes[&id].disk.clone();
        let before = earlier.files();
        // Without its end mark, nothing shows that the metadata log has lost entries.
        let has_end_mark = self.nodes[&id].lost_end_marks == lost_end_marks;
        let changed = disk.files().into_iter().map(|(path, _)| path).filter(|path| {
            before.iter().any(|(other, _)| other == path)
                && earlier.content(path) != disk.content(path)
                && (has_end_mark || !path.starts_with(root().join("metadata/log")))
                // The directory of a deleted topic may belong to a new one.
                && scope_of(&earlier, path) == scope_of(&disk, path)
        });
        let kinds: Vec<_> = by_kind(changed).into_values().collect();
        if !kinds.is_empty() && self.nodes[&id].directory == directory && self.may_damage(id) {
            let paths = self.core.random.pick(&kinds);
            let path = self.core.random.pick(paths);
            self.core.figures.fault("lost write");
            self.core.note(Who::Node(id), "lost write", [0, 0], || path.display().to_string());
            self.set_file_damaged(id, path, true);
            disk.overwrite(path, &earlier.content(path));
        }
        self.bring_back(id)?;
        self.await_repair()
    }
}
