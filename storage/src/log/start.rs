//! Stores the log start offset.
//!
//! It is normally in the file `log-start`. A full disk cannot replace that file, but retention must
//! still delete segments. The offset then goes into the name of a *start marker*,
//! `<offset>-<incarnation>.start`, which needs no data block. The start is the highest of these and
//! of the checkpoint's. It is never inferred from which segments exist.

use std::path::Path;

use tidemark_protocol::Offset;

use super::Log;
use crate::{
    disk::{DirEntry, Disk, DiskError},
    error::OpenError,
    file_names::LOG_START_FILE,
    state_file::{self, Kind},
};

const LOG_START_BYTES_MAX: usize = 256;

/// The content of `log-start`, if the file exists.
pub(super) fn stored<D: Disk>(disk: &D, dir: &Path) -> Result<Option<Offset>, OpenError> {
    state_file::read(disk, &dir.join(LOG_START_FILE), Kind::LogStart, LOG_START_BYTES_MAX)
}

/// The highest start marker of this incarnation, with its name.
pub(super) fn marked(names: &[DirEntry], incarnation: u64) -> Option<(Offset, &str)> {
    let markers = names.iter().filter_map(|entry| {
        let (offset, of) = parse_marker(&entry.name)?;
        (of == incarnation).then_some((offset, entry.name.as_str()))
    });
    markers.max()
}

/// The offset and the incarnation in the name of a start marker.
pub(super) fn parse_marker(name: &str) -> Option<(Offset, u64)> {
    let (offset, incarnation) = name.strip_suffix(".start")?.split_once('-')?;
    Some((offset.parse().ok()?, incarnation.parse().ok()?))
}

impl<D: Disk> Log<D> {
    /// Replaces `log-start`.
    pub(super) fn record_log_start(&mut self, start: Offset) -> Result<(), DiskError> {
        if !self.dir_exists {
            return Ok(());
        }
        self.make_dir_durable()?;
        let disk = self.shared.disk();
        state_file::write(disk, &self.shared.path(LOG_START_FILE), Kind::LogStart, &start)?;
        self.unrecorded_start = None;
        if let Some(marker) = self.start_marker.take()
            && let Err(error) = disk.unlink(&self.shared.path(&marker))
        {
            // It is lower than the new start, or of an earlier incarnation.
            tracing::debug!(%error, "cannot delete an outdated start marker");
        }
        Ok(())
    }

    /// Stores a higher log start durably, in a start marker if the disk is full.
    pub(super) fn record_higher_start(&mut self, start: Offset) -> Result<(), DiskError> {
        let recorded = match self.record_log_start(start) {
            Err(error) if error.is_full() && self.meta_durable => self.mark_log_start(start),
            other => other,
        };
        self.recorded_start = self.durable_log_start_offset();
        self.unrecorded_start = recorded.is_err().then_some(start);
        recorded
    }

    /// The log start that a crash cannot undo. It is lower than the log start after a failed trim.
    pub fn durable_log_start_offset(&self) -> Offset {
        let start = self.log_start_offset();
        if self.unrecorded_start == Some(start) { self.recorded_start } else { start }
    }

    fn mark_log_start(&mut self, start: Offset) -> Result<(), DiskError> {
        let name = format!("{start:020}-{}.start", self.meta.incarnation);
        let (disk, path) = (self.shared.disk(), self.shared.path(&name));
        let renamed =
            self.start_marker.as_ref().map(|marker| disk.rename(&self.shared.path(marker), &path));
        if !matches!(renamed, Some(Ok(()))) {
            match disk.create(&path, 0, 0) {
                Ok(_) | Err(DiskError::Exists { .. }) => {}
                // Some file systems cannot even create an empty file. An index can be rebuilt, so
                // it gives up its inode.
                Err(error) if error.is_full() => {
                    let index = self.shared.segments.load().first().map(|it| it.index_path());
                    if index.is_none_or(|index| disk.rename(&index, &path).is_err()) {
                        return Err(error);
                    }
                }
                Err(error) => return Err(error),
            }
        }
        self.start_marker = Some(name);
        disk.sync_dir(&self.shared.dir)
    }
}
