//! The reasons for which a copy stops.

use tidemark_protocol::{Offset, batch::BatchError};

/// Why a partition is not copied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Halt {
    #[error("the source has diverged from the copy at or before offset {0}")]
    Diverged(Offset),
    #[error("the source no longer has offset {0}, so the existing topic cannot be matched with it")]
    Unmatched(Offset),
    #[error(
        "the copy was behind for longer than delete.retention.ms, and may lack tombstones from \
         offset {0} on; raise that setting at the source, or a new copy may stop again"
    )]
    Stale(Offset),
    #[error("the batch at offset {0} cannot be copied: {1}")]
    Unsupported(Offset, BatchError),
    #[error("the source continues at offset {0}, more than 2^45 after the copy")]
    Gap(Offset),
    #[error(
        "the existing topic has no records to match with those of the source from offset {0} on"
    )]
    Emptied(Offset),
}

impl Halt {
    /// Whether only a new copy can continue. Other reasons may pass.
    pub fn is_final(&self) -> bool {
        matches!(self, Self::Diverged(_) | Self::Unmatched(_) | Self::Stale(_) | Self::Emptied(_))
    }
}
