//! Checks that a repair of a compacted log separates no transaction from its marker.
//!
//! Compaction drops a marker some time after the last record of its transaction. If one replica
//! has done so and the other still has a record, a mix of the two has a transaction that never ends.

use std::{collections::BTreeSet, ops::Range, sync::Arc};

use tidemark_protocol::{
    Offset,
    batch::{BatchHeader, batches},
};

use super::{RepairError, job::read_copy};
use crate::{
    disk::Disk,
    error::{ReadError, StorageError},
    log::LogReader,
    segment::Segment,
    walk::{Walk, WalkError},
};

/// The producers with an open transaction that began below `end`.
struct Open {
    end: Offset,
    producers: BTreeSet<i64>,
}

impl Open {
    fn note(&mut self, header: &BatchHeader) {
        if header.is_control() {
            self.producers.remove(&header.producer_id);
        } else if header.is_transactional() && header.base_offset < self.end {
            self.producers.insert(header.producer_id);
        }
    }

    /// Reads `offsets`, or until no transaction is open at or after `enough`.
    fn read<D: Disk>(
        &mut self,
        reader: &LogReader<D>,
        mut offsets: Range<Offset>,
        enough: Offset,
    ) -> Result<(), StorageError> {
        while !offsets.is_empty() && (offsets.start < enough || !self.producers.is_empty()) {
            let before = offsets.start;
            match read_copy(reader, offsets.clone()) {
                Ok(bytes) => batches(bytes).map_while(Result::ok).for_each(|batch| {
                    self.note(&batch.header);
                    offsets.start = batch.header.next_offset();
                }),
                // The repair of that range checks the transactions that reach into it.
                Err(ReadError::Corrupt { range }) => {
                    self.producers.clear();
                    offsets.start = range.end;
                }
                Err(error) => return Err(error.into()),
            }
            if offsets.start <= before {
                break;
            }
        }
        Ok(())
    }
}

/// Fails if a transaction that begins in `offsets`, before the end of `new`, has no marker once
/// `new` is part of the log.
pub(super) fn check<D: Disk>(
    reader: &LogReader<D>,
    new: &Arc<Segment<D>>,
    offsets: Range<Offset>,
) -> Result<(), RepairError> {
    let end = new.last().offset;
    let mut open = Open { end: offsets.end.min(end), producers: BTreeSet::new() };
    open.read(reader, offsets.start..new.base, new.base)?;
    let mut walk = Walk::new(new.file()?, 0, new.end(), true);
    loop {
        match walk.peek() {
            Ok(Some(header)) => {
                open.note(&header);
                walk.skip(&header);
            }
            Ok(None) => break,
            Err(WalkError::Disk(error)) => return Err(error.into()),
            Err(WalkError::NoBatch) => {
                return Err(RepairError::Invalid("they cannot be read back".to_owned()));
            }
        }
    }
    open.read(reader, end..reader.log_end_offset(), end)?;
    if open.producers.is_empty() { Ok(()) } else { Err(RepairError::CompactedFurther) }
}
