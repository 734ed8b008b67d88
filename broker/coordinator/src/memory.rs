//! What a coordinator reports about the memory of its state.

/// The estimated size of a coordinator's state, and what its limit has caused since the last report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryUse {
    pub bytes: usize,
    /// Requests that were refused, wholly or in part.
    pub refusals: u64,
    pub evictions: u64,
}

/// The estimate for a transactional id with the partitions of a small transaction.
pub const TRANSACTIONAL_ID_BYTES: usize = 1024;
