//! S44, the last copy: a damaged log that no other replica can repair serves only committed records,
//! and all of those before the damage.

use std::ops::Range;

use bytes::Bytes;
use tidemark_protocol::{Offset, TopicPartition};

use super::{Model, Violation, marks::Held, require};

impl Model {
    /// Checks the batches that were read from `offsets`, of which those below `intact_end` are not
    /// damaged. Returns the offset after the last record that could not be read.
    pub fn check_last_copy(
        &self,
        partition: TopicPartition,
        offsets: Range<Offset>,
        intact_end: Offset,
        read: Bytes,
    ) -> Result<Option<Offset>, Violation> {
        let (committed, mut unreadable_end) = (&self.committed_logs[&partition], None);
        let held = Held::read(read, (offsets.start, offsets.end));
        for (mark, offset) in held.marks.into_iter().zip(offsets) {
            let is_lost = mark.is_none() && offset >= intact_end;
            require(is_lost || mark == committed.mark(offset), "S44", || {
                format!("{partition} is intact below {intact_end}, and has {mark:?} at {offset}")
            })?;
            unreadable_end = if is_lost { Some(offset + 1) } else { unreadable_end };
        }
        Ok(unreadable_end)
    }
}
