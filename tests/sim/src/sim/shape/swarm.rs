//! Swarm testing: each seed enables a random subset of the faults, the scripts and the kinds of
//! damage. A run has a fixed number of faults, so with all of them enabled each new one would make
//! the others rarer. With few, a run repeats them until their rare interleavings occur.

use std::collections::BTreeSet;

use super::{FaultClass, Shape};
use crate::random::Random;

/// A fault of several steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Script {
    DamagedNode,
    Blackout,
    CorruptReplicas,
    UncleanElection,
    OldSnapshot,
    MissingVolume,
    LostWrite,
    DamageBeforeTrim,
    /// This is the only one that needs no other replica.
    DamageAfterTrim,
    LostVote,
    MissedRemovals,
}

impl Script {
    /// The scripts of runs that survive damage, each with its weight.
    const WEIGHTED: [(Self, usize); 8] = [
        (Self::DamagedNode, 9),
        (Self::Blackout, 6),
        (Self::CorruptReplicas, 3),
        (Self::UncleanElection, 2),
        (Self::OldSnapshot, 1),
        (Self::MissingVolume, 1),
        (Self::LostWrite, 4),
        (Self::DamageBeforeTrim, 6),
    ];
}

/// A kind of damage to a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    Flip,
    /// Several flips, which in a segment are aimed at neighbouring batches.
    Flips,
    Truncation,
    Deletion,
    ReadError,
}

impl Damage {
    pub(super) const ALL: [Self; 5] =
        [Self::Flip, Self::Flips, Self::Truncation, Self::Deletion, Self::ReadError];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Flip => "bit flipped in a file",
            Self::Flips => "several bits flipped in a file",
            Self::Truncation => "file truncated",
            Self::Deletion => "file deleted",
            Self::ReadError => "file unreadable",
        }
    }
}

impl Shape {
    /// Keeps all, half or a quarter of the fault classes that were drawn, and draws the scripts and
    /// the kinds of damage.
    pub(super) fn draw_swarm(&mut self, random: &mut Random) {
        let kept_one_in = *random.pick(&[1, 1, 2, 4]);
        let mut classes: BTreeSet<_> = self.faults.iter().copied().collect();
        classes.retain(|_| random.one_in(kept_one_in));
        self.faults.retain(|class| classes.contains(class));
        if self.survives_damage {
            for (script, weight) in subset(&Script::WEIGHTED, random) {
                self.scripts.extend(std::iter::repeat_n(script, weight));
            }
            self.damages = subset(&Damage::ALL, random);
        }
        if random.one_in(2) {
            self.scripts.extend([Script::DamageAfterTrim; 3]);
        }
        if self.has(FaultClass::WipedDisk) && self.controllers.len() >= 3 && random.one_in(4) {
            self.scripts.extend([Script::LostVote; 2]);
        }
        if self.forgets_removals() && self.controllers.len() >= 3 && random.one_in(3) {
            self.scripts.extend([Script::MissedRemovals; 2]);
        }
    }
}

/// Draws a subset that is not empty.
fn subset<T: Copy>(all: &[T], random: &mut Random) -> Vec<T> {
    loop {
        let some: Vec<_> = all.iter().copied().filter(|_| random.one_in(2)).collect();
        if !some.is_empty() {
            return some;
        }
    }
}
