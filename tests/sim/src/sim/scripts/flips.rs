//! Flipped bits that no repair reaches, because the log start has passed their batch.
//!
//! A broker may find such a bit much later, and then quarantines the intact batches next to it. The
//! model would have forgotten the damage by then, so the bit is restored when it does.

use std::{
    ops::Range,
    path::{Path, PathBuf},
};

use tidemark_protocol::NodeId;
use tidemark_storage::disk::{Disk as _, SimDisk};

use super::files::FILE_BYTES_MAX;
use crate::sim::world::World;

/// So many bytes on each side of a flipped bit tell its file from another one of the same name.
const CONTEXT_BYTES: usize = 32;

#[derive(Debug)]
pub(super) struct Flip {
    node: NodeId,
    path: PathBuf,
    at: u64,
    bit: u8,
    context: Range<usize>,
    bytes: Vec<u8>,
}

fn read(disk: &SimDisk, path: &Path) -> Option<Vec<u8>> {
    // A read of the disk itself would fill its page cache, and count as an operation.
    disk.fork(0).read_file(path, FILE_BYTES_MAX).ok()?
}

impl World {
    /// Remembers a bit that was just flipped, if it is in a segment.
    pub(super) fn note_flip(&mut self, node: NodeId, path: &Path, at: u64, bit: u8) {
        let is_segment = path.extension().is_some_and(|it| it == "log");
        let Some(file) = read(&self.nodes[&node].disk, path).filter(|_| is_segment) else { return };
        let index = usize::try_from(at).expect("the file fits into memory");
        let context = index.saturating_sub(CONTEXT_BYTES)..file.len().min(index + CONTEXT_BYTES);
        let (path, bytes) = (path.to_owned(), file[context.clone()].to_vec());
        self.scripts.flips.push(Flip { node, path, at, bit, context, bytes });
    }

    /// Restores the bits that are still flipped in a log whose records are all intact.
    pub(super) fn restore_flips(&mut self, node: NodeId, dir: &Path) {
        let disk = &self.nodes[&node].disk;
        for flip in
            self.scripts.flips.extract_if(.., |it| it.node == node && it.path.starts_with(dir))
        {
            if read(disk, &flip.path).is_some_and(|it| it.get(flip.context) == Some(&flip.bytes)) {
                disk.bit_rot(&flip.path, flip.at, flip.bit);
            }
        }
    }
}
