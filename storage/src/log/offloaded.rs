//! `deleted-below`: which of the offsets below the log start are deleted, and which are kept elsewhere.
//!
//! The log only stores this for its caller, who records it before the log start moves. The file names
//! the log start that it explains, because earlier releases move that without knowing of the file.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use tidemark_protocol::Offset;

use super::Log;
use crate::{
    disk::{Disk, DiskError},
    file_names::DELETED_BELOW_FILE,
    state_file::{self, Kind},
};

const BYTES_MAX: usize = 256;

/// The content of the file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    /// A restart of the log, which can reuse offsets, makes the record void.
    incarnation: u64,
    deleted_below: Offset,
    log_start: Offset,
}

#[derive(Debug, Default)]
pub(super) struct Offloaded {
    offsets: Range<Offset>,
    /// `None`: the file is missing or invalid, or a write has failed.
    stored: Option<Record>,
}

impl<D: Disk> Log<D> {
    /// What [`Self::record_offloaded`] was last given. `0..0` if that is unknown.
    pub fn offloaded(&self) -> Range<Offset> {
        self.offloaded.offsets.clone()
    }

    /// Records that the offsets below `offsets` are deleted, and that those in it are not. Durable when
    /// it returns `Ok`. After an error it is in effect until a crash, and should be repeated.
    pub fn record_offloaded(&mut self, offsets: Range<Offset>) -> Result<(), DiskError> {
        let incarnation = self.meta.incarnation;
        let record = Record { incarnation, deleted_below: offsets.start, log_start: offsets.end };
        let was_empty = std::mem::replace(&mut self.offloaded.offsets, offsets).end == 0;
        let is_needless = (was_empty && record.log_start == 0) || !self.dir_exists;
        if is_needless || self.offloaded.stored == Some(record) {
            return Ok(());
        }
        self.offloaded.stored = None;
        self.make_dir_durable()?;
        let path = self.shared.path(DELETED_BELOW_FILE);
        state_file::write(self.shared.disk(), &path, Kind::DeletedBelow, &record)?;
        self.offloaded.stored = Some(record);
        Ok(())
    }

    /// Reads the file. One that is not valid explains nothing, like a missing one.
    pub(super) fn load_offloaded(&mut self) {
        let path = self.shared.path(DELETED_BELOW_FILE);
        let read = state_file::read_cache(self.shared.disk(), &path, Kind::DeletedBelow, BYTES_MAX);
        let stored = read.filter(|it: &Record| {
            it.incarnation == self.meta.incarnation && it.deleted_below <= it.log_start
        });
        let offsets = stored.map_or(0..0, |it| it.deleted_below..it.log_start);
        self.offloaded = Offloaded { offsets, stored };
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tidemark_protocol::{TopicId, TopicPartition};

    use super::*;
    use crate::{LogConfig, LogIdentity, SegmentFiles, disk::SimDisk};

    #[test]
    fn the_format_is_stable() {
        let stored = b"TDMK\0\x01\0\x10\0\0\0\x04\x93\x07\x05\x09\x2a\x8c\x57\x55";
        let record = Record { incarnation: 7, deleted_below: 5, log_start: 9 };
        assert_eq!(state_file::decode(Kind::DeletedBelow, stored), Ok(record));
        assert_eq!(state_file::encode(Kind::DeletedBelow, &record), stored);
    }

    #[test]
    fn a_record_survives_a_power_loss_but_not_a_restart_of_the_log() {
        let disk = SimDisk::new(1);
        let identity =
            LogIdentity { partition: TopicPartition { topic_id: TopicId([7; 16]), partition: 0 } };
        let reopen = || {
            disk.power_loss();
            let (files, config) = (SegmentFiles::new(disk.clone(), 16), LogConfig::default());
            Log::open(&files, Path::new("/t/0"), identity, config, None).unwrap().0
        };
        let mut log = reopen();
        log.restart_at(9).unwrap();
        log.record_offloaded(5..9).unwrap();
        drop(log);
        let mut log = reopen();
        assert_eq!(log.offloaded(), 5..9);
        log.restart_at(7).unwrap();
        drop(log);
        assert_eq!(reopen().offloaded(), 0..0);
    }
}
