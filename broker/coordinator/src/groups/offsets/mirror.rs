//! Offsets that a mirror copies from another cluster.
//!
//! They are stored at position 0, before every commit of this log. That tells them from the group's
//! own commits for good, and lets a pending transactional commit win.

use tidemark_protocol::{ErrorCode, Failure, TimestampMs, messages::OffsetToCommit};

use super::OffsetManager;
use crate::{
    decision::Now,
    groups::{
        check_group_name,
        record::{Change, OffsetValue},
    },
};

/// A group's offsets in the source.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MirrorOffsets {
    pub group: String,
    /// Each with the time at which its topic became a copy. The group's own commits since then stay.
    pub offsets: Vec<(OffsetToCommit, TimestampMs)>,
}

impl MirrorOffsets {
    pub fn new(group: String, offsets: Vec<(OffsetToCommit, TimestampMs)>) -> Self {
        Self { group, offsets }
    }
}

impl OffsetManager<'_> {
    /// Returns an outcome for each offset: `GroupNotEmpty` if the group has committed another here.
    pub(in crate::groups) fn mirror_offsets(
        &mut self,
        now: Now,
        MirrorOffsets { group, offsets }: &MirrorOffsets,
    ) -> Result<Vec<Result<(), ErrorCode>>, Failure> {
        check_group_name(group)?;
        self.context.check_group_count(group)?;
        let store = |(offset, since_ms): &(OffsetToCommit, TimestampMs)| {
            // The source's leader epochs mean nothing here.
            let value = self.offset_value(now, offset)?;
            let value = OffsetValue { leader_epoch: None, position: Some(0), ..value };
            let known = self.context.state.group(group);
            let before = known.and_then(|known| known.offsets.get(&offset.partition));
            if let Some(before) = before.map(|before| &before.value) {
                let is_own = before.position != Some(0) && before.committed_ms >= *since_ms;
                if is_own && before.offset != value.offset {
                    return Err(ErrorCode::GroupNotEmpty);
                }
                if is_own
                    || *before
                        == (OffsetValue { committed_ms: before.committed_ms, ..value.clone() })
                {
                    return Ok(());
                }
            }
            self.check_room(group, offset)?;
            self.context.write(Change::Offset(group.clone(), offset.partition, Some(value)));
            Ok(())
        };
        Ok(offsets.iter().map(store).collect())
    }
}
