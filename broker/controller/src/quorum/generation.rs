//! Quorum generations. A forced recovery begins a new one, and controllers of different generations
//! never take part in the same quorum. See `docs/design/controller.md`.
//!
//! The generation is the high byte of the Raft term, so every message and every entry carries it.

/// Terms stay below 2^32. With pre-vote, 2^24 elections are out of reach.
const ELECTION_BITS: u32 = 24;
const GENERATIONS_MAX: u64 = 255;

pub(super) fn generation(term: u64) -> u64 {
    term >> ELECTION_BITS
}

/// The first term of the generation after that of `term`, if there is one.
pub(super) fn next_generation(term: u64) -> Option<u64> {
    let next = generation(term) + 1;
    (next < GENERATIONS_MAX).then_some(next << ELECTION_BITS)
}

/// This controller belongs to a quorum that a forced recovery has replaced.
#[derive(Clone, Copy, Debug, Default, thiserror::Error)]
#[error(
    "the quorum was recovered without this node, so its metadata is obsolete. Its partitions may \
     hold records that the cluster has lost: save them with `tidemark topic export --data-dir`. \
     Then run `tidemarkd --rejoin` with this node's settings, and start it again"
)]
pub struct Superseded;
