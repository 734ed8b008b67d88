//! Flips several bits in neighbouring batches of one segment. Most are aimed at the header fields
//! that no CRC covers, which a flip at a random position would rarely hit.

use std::{ops::Range, path::Path};

use tidemark_protocol::NodeId;

use crate::sim::{segments::StoredBatch, trace::Who, world::World};

/// The bytes of the fields in a batch's header that its CRC does not cover.
const BASE_OFFSET: Range<u64> = 0..8;
const LENGTH: Range<u64> = 8..12;
const LEADER_EPOCH: Range<u64> = 12..16;
const MAGIC: Range<u64> = 16..17;

impl World {
    /// Chooses the index of a batch. It prefers transaction markers and the last batches, on which
    /// more depends than their own records.
    pub(super) fn choose_batch(&mut self, batches: &[StoredBatch]) -> usize {
        let mut candidates: Vec<_> = (0..batches.len()).collect();
        if batches.iter().any(|batch| batch.header.is_control()) && self.core.chance(500) {
            candidates.retain(|at| batches[*at].header.is_control());
        }
        let skipped = if self.core.chance(600) { candidates.len().saturating_sub(3) } else { 0 };
        *self.core.random.pick(&candidates[skipped..])
    }

    /// Flips a bit in the first of these batches, and up to three more in it and the next ones.
    pub(super) fn flip_batches(&mut self, id: NodeId, path: &Path, batches: &[StoredBatch]) {
        let mut index = 0;
        for _ in 0..self.core.draw(1, 4) {
            let StoredBatch { bytes, header } = &batches[index];
            let at = bytes.start + self.choose_byte(bytes.end - bytes.start);
            let bit = self.draw_bit();
            self.core.figures.fault_times("bits flipped in markers", header.is_control().into());
            self.core.note(Who::Node(id), "flip", [at, bit.into()], || {
                let (byte, offset) = (at - bytes.start, header.base_offset);
                format!("bit {bit} of byte {byte} in batch {offset} of {}", path.display())
            });
            self.flip_bit(id, path, at, bit);
            index = (index + usize::from(self.core.chance(700))).min(batches.len() - 1);
        }
    }

    /// The last byte of a field is preferred, because a flip there leaves a plausible value.
    fn choose_byte(&mut self, batch_bytes: u64) -> u64 {
        let field = match self.core.draw(0, 9) {
            0 => BASE_OFFSET,
            1..3 => LENGTH,
            3..6 => LEADER_EPOCH,
            6 => MAGIC,
            _ => return self.core.draw(MAGIC.end, batch_bytes - 1),
        };
        self.core.figures.fault("bits flipped outside a CRC");
        let first = if self.core.chance(700) { field.end - 1 } else { field.start };
        self.core.draw(first, field.end - 1)
    }

    pub(in crate::sim) fn draw_bit(&mut self) -> u8 {
        u8::try_from(self.core.draw(0, 7)).expect("a bit index is below 8")
    }

    /// Flips a bit on disk. In runs that verify repairs, the bit also flips in the page cache.
    /// Otherwise a dirty page would hide the damage from the verification, and a power loss would
    /// bring it back.
    pub(in crate::sim) fn flip_bit(&self, id: NodeId, path: &Path, at: u64, bit: u8) {
        let disk = &self.nodes[&id].disk;
        if self.shape.survives_damage {
            disk.bit_rot(path, at, bit);
        } else {
            disk.bit_rot_on_medium(path, at, bit);
        }
    }
}
