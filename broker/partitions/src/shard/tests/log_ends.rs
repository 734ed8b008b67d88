//! The offsets of a log, as tests compare them.

use tidemark_protocol::{LeaderEpoch, Offset};

/// Where the offsets of a log are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LogEnds {
    pub(super) log_start_offset: Offset,
    /// Behind every tombstone that compaction has dropped.
    pub(super) removals_end: Offset,
    pub(super) high_watermark: Offset,
    pub(super) flushed_offset: Offset,
    pub(super) log_end_offset: Offset,
    /// The epoch that is led in here, if it is.
    pub(super) leader_epoch: Option<LeaderEpoch>,
}
