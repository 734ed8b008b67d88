//! The part of an image that says which records of a partition may be only in the bucket.

use serde::{Deserialize, Serialize};
use tidemark_protocol::{LeaderEpoch, Offset, TopicId};

/// The state of one partition. The default is that of a partition that is wholly on local disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tiering {
    /// Replicas may have dropped the records below it. It never falls, and no leader writes below it,
    /// whatever its disk has lost.
    pub floor: Offset,
    /// The leader epoch of the record before the floor.
    pub floor_epoch: LeaderEpoch,
    /// Whether the bucket may have undeleted records below the floor.
    pub is_remote: bool,
    /// Whether the leader has yet to download a restored partition that must stay on local disks.
    pub is_importing: bool,
    /// For a restored partition: the topic that it came from, and the end of the restored records.
    pub origin: Option<(TopicId, Offset)>,
}

impl Tiering {
    /// The state of a partition that is restored with these offsets.
    pub fn restored(from: TopicId, (start, end): (Offset, Offset), is_imported: bool) -> Self {
        Self {
            floor: if is_imported { start } else { end },
            floor_epoch: 0,
            is_remote: !is_imported && start < end,
            is_importing: is_imported && start < end,
            origin: Some((from, end)),
        }
    }

    /// The offset below which the log is being downloaded; 0 if it is not.
    pub fn import_end(&self) -> Offset {
        self.origin.filter(|_| self.is_importing).map_or(0, |(_, end)| end)
    }
}
