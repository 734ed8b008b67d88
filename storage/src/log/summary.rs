//! Storing and reading a log's [`Summary`].

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidemark_protocol::Offset;

use super::{Log, Shared, StateFiles};
use crate::{
    disk::{Disk, DiskError},
    error::StorageError,
    file_names::SUMMARY_FILE,
    state_file::{self, Kind},
    summary::{SUMMARY_BYTES_MAX, Summary},
};

/// More than the bytes that the file has besides the summary's content.
const FILE_OVERHEAD_BYTES: usize = 4096;

/// The content of the file: a summary, and the state of the log that it describes.
#[derive(Debug, Serialize, Deserialize)]
struct Stored {
    incarnation: u64,
    truncations: u64,
    summary: Summary,
}

/// Stores a summary durably. May be run on any thread.
pub struct SummaryJob<D: Disk> {
    shared: Arc<Shared<D>>,
    stored: Stored,
}

impl<D: Disk> std::fmt::Debug for SummaryJob<D> {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("SummaryJob")
            .field("log", &self.shared)
            .field("end_offset", &self.stored.summary.end_offset)
            .finish_non_exhaustive()
    }
}

impl<D: Disk> SummaryJob<D> {
    /// Replaces the summary on disk, unless the log was deleted, truncated or restarted since the
    /// job was made, or a later summary was stored. After an error there is still the older summary
    /// or none, and the next start has to read more batches.
    pub fn run(self) -> Result<(), DiskError> {
        let Stored { incarnation, truncations, .. } = self.stored;
        let mut state_files = self.shared.state_files();
        if state_files.deleted
            || state_files.incarnation > incarnation
            || state_files.truncations != truncations
            || state_files.summary > Some((truncations, self.stored.summary.end_offset))
        {
            return Ok(());
        }
        self.stored.write(&self.shared, &mut state_files)
    }
}

impl Stored {
    fn write<D: Disk>(&self, shared: &Shared<D>, files: &mut StateFiles) -> Result<(), DiskError> {
        files.summary = None;
        state_file::write(shared.disk(), &shared.path(SUMMARY_FILE), Kind::Summary, self)?;
        files.summary = Some((self.truncations, self.summary.end_offset));
        Ok(())
    }
}

impl<D: Disk> Log<D> {
    /// A job that stores a summary. The batches that it describes should be committed and flushed:
    /// if they are removed later, the summary is useless.
    ///
    /// # Panics
    /// If the summary ends after the log, or is too long.
    pub fn summary_job(&self, summary: Summary) -> SummaryJob<D> {
        let (end_offset, log_end) = (summary.end_offset, self.log_end_offset());
        assert!(end_offset <= log_end, "a summary up to {end_offset}, the log ends at {log_end}");
        assert!(summary.content.len() <= SUMMARY_BYTES_MAX, "a summary is too long");
        let (incarnation, truncations) = (self.meta.incarnation, self.truncations.count());
        let stored = Stored { incarnation, truncations, summary };
        SummaryJob { shared: Arc::clone(&self.shared), stored }
    }

    /// The latest summary whose batches are all still in the log, if there is one. Reads from the
    /// disk.
    pub fn summary(&self) -> Option<Summary> {
        let known = self.opened_summary.clone().filter(|(truncations, summary)| {
            self.describes_log(self.meta.incarnation, *truncations, summary)
        });
        let known = known.map(|(_, summary)| summary);
        let end_offset = known.as_ref().map(|summary| summary.end_offset);
        if end_offset == Some(self.log_end_offset()) {
            return known;
        }
        let later = |stored: &Summary| end_offset.is_none_or(|end| stored.end_offset > end);
        self.summary_file().filter(later).or(known)
    }

    fn summary_file(&self) -> Option<Summary> {
        if !self.dir_exists {
            return None;
        }
        let path = self.shared.path(SUMMARY_FILE);
        let max_bytes = SUMMARY_BYTES_MAX + FILE_OVERHEAD_BYTES;
        let Stored { incarnation, truncations, summary } =
            state_file::read_cache(self.shared.disk(), &path, Kind::Summary, max_bytes)?;
        self.describes_log(incarnation, truncations, &summary).then_some(summary)
    }

    fn describes_log(&self, incarnation: u64, truncations: u64, summary: &Summary) -> bool {
        let end_offset = summary.end_offset;
        incarnation == self.meta.incarnation
            && end_offset <= self.log_end_offset()
            && self.truncations.lowest_since(truncations).is_none_or(|lowest| lowest >= end_offset)
    }

    /// Stores a summary even if a later one is stored, which a truncation is about to invalidate.
    ///
    /// # Panics
    /// Like [`Self::summary_job`].
    pub fn replace_summary(&self, summary: Summary) -> Result<(), DiskError> {
        let SummaryJob { shared, stored } = self.summary_job(summary);
        stored.write(&shared, &mut shared.state_files())
    }

    /// Like [`Self::restart_at`] the summary's end. Whenever the restart has happened, also after a
    /// crash, the log has this summary.
    ///
    /// # Panics
    /// If the summary is too long.
    pub fn restart_after(&mut self, summary: Summary) -> Result<(), StorageError> {
        assert!(summary.content.len() <= SUMMARY_BYTES_MAX, "a summary is too long");
        self.prepare_restart()?;
        // It describes the next incarnation, so it is ignored until the restart is durable.
        let (incarnation, truncations) = (self.meta.incarnation + 1, self.truncations.count() + 1);
        let stored = Stored { incarnation, truncations, summary };
        stored.write(&self.shared, &mut self.shared.state_files())?;
        let restarted = self.restart_at(stored.summary.end_offset);
        restarted.inspect_err(|_| self.shared.state_files().summary = None)
    }

    /// The end of the summary in the log's directory, if that is valid. May read from the disk.
    pub fn stored_summary_end(&self) -> Option<Offset> {
        let (mut state_files, truncations) = (self.shared.state_files(), self.truncations.count());
        if state_files.summary.is_none_or(|(known, _)| known != truncations) {
            state_files.summary = self.summary_file().map(|it| (truncations, it.end_offset));
        }
        state_files.summary.map(|(_, end_offset)| end_offset)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tidemark_protocol::{
        Offset, TopicId, TopicPartition,
        batch::{Batch, BatchBuilder, Compression},
    };

    use super::*;
    use crate::{Checkpoint, LogConfig, LogIdentity, SegmentFiles, disk::SimDisk};

    const DIR: &str = "/topics/t/0";

    fn disk() -> SimDisk {
        let disk = SimDisk::new(1);
        for dir in ["/topics", "/topics/t"] {
            disk.create_dir(Path::new(dir)).unwrap();
        }
        disk.sync_dir(Path::new("/")).unwrap();
        disk
    }

    fn open(disk: &SimDisk, checkpoint: Option<Checkpoint>) -> Log<SimDisk> {
        let partition = TopicPartition { topic_id: TopicId([1; 16]), partition: 0 };
        let files = SegmentFiles::new(disk.clone(), 8);
        let (dir, identity) = (Path::new(DIR), LogIdentity { partition });
        Log::open(&files, dir, identity, LogConfig::default(), checkpoint).unwrap().0
    }

    fn append(log: &mut Log<SimDisk>, batches: u64) {
        for _ in 0..batches {
            let mut builder = BatchBuilder::new(Compression::None);
            builder.push(1, None, Some(b"v"), &[]);
            let batch = Batch::parse(&mut builder.build().unwrap()).unwrap();
            log.append(&[batch], 1, 1).unwrap();
        }
        while let Some(job) = log.flush_job() {
            log.finish_flush(job.run().unwrap());
        }
    }

    fn summary(end_offset: Offset) -> Summary {
        Summary { end_offset, content: vec![u8::try_from(end_offset).unwrap(); 3] }
    }

    #[test]
    fn the_last_summary_survives_a_loss_of_power() {
        let disk = disk();
        let mut log = open(&disk, None);
        append(&mut log, 5);
        assert_eq!(log.summary(), None);
        for end_offset in [3, 5] {
            log.summary_job(summary(end_offset)).run().unwrap();
        }
        drop(log);
        disk.power_loss();
        assert_eq!(open(&disk, None).summary(), Some(summary(5)));
    }

    #[test]
    fn an_earlier_summary_does_not_replace_a_later_one() {
        let disk = disk();
        let mut log = open(&disk, None);
        append(&mut log, 5);
        for end_offset in [4, 3] {
            log.summary_job(summary(end_offset)).run().unwrap();
        }
        assert_eq!((log.summary(), log.stored_summary_end()), (Some(summary(4)), Some(4)));
        drop(log);
        let mut log = open(&disk, None);
        assert_eq!(log.stored_summary_end(), Some(4));
        log.truncate(3).unwrap();
        assert_eq!(log.stored_summary_end(), None);
    }

    #[test]
    fn a_restart_and_its_summary_survive_a_loss_of_power_together() {
        for operations in 0.. {
            let disk = disk();
            let mut log = open(&disk, None);
            append(&mut log, 5);
            disk.stop_at(disk.operations() + operations);
            let is_complete = log.restart_after(summary(9)).is_ok();
            drop(log);
            disk.power_loss();
            let log = open(&disk, None);
            let has_restarted = log.log_start_offset() == 9;
            assert_eq!(log.summary(), has_restarted.then(|| summary(9)), "after {operations}");
            if is_complete {
                return assert!(has_restarted && operations > 0);
            }
        }
    }

    #[test]
    fn a_summary_of_truncated_batches_is_ignored() {
        let disk = disk();
        let mut log = open(&disk, None);
        append(&mut log, 5);
        let late = log.summary_job(summary(5));
        log.summary_job(summary(4)).run().unwrap();
        log.truncate(4).unwrap();
        assert_eq!(log.summary(), Some(summary(4)), "all of it is still there");
        log.truncate(3).unwrap();
        append(&mut log, 9);
        assert_eq!(log.summary(), None, "other batches are there now");
        late.run().unwrap();
        assert_eq!(log.summary(), None, "it came too late");
        assert_eq!(open(&disk, None).summary(), None);
        log.summary_job(summary(6)).run().unwrap();
        let late = log.summary_job(summary(7));
        log.restart_at(2).unwrap();
        late.run().unwrap();
        append(&mut log, 9);
        assert_eq!(log.summary(), None, "another life");
        log.delete().unwrap();
    }

    #[test]
    fn the_summary_in_a_checkpoint_is_used_if_it_is_later_and_valid() {
        let disk = disk();
        let mut log = open(&disk, None);
        append(&mut log, 5);
        log.summary_job(summary(2)).run().unwrap();
        let checkpoint = Checkpoint { summary: Some(summary(5)), ..log.checkpoint() };
        let reopened = open(&disk, Some(checkpoint.clone()));
        assert_eq!(reopened.summary(), Some(summary(5)));
        log.truncate(3).unwrap();
        append(&mut log, 4);
        assert_eq!(open(&disk, Some(checkpoint)).summary(), Some(summary(2)));
    }

    #[test]
    fn a_damaged_summary_file_is_ignored() {
        let disk = disk();
        let mut log = open(&disk, None);
        append(&mut log, 1);
        log.summary_job(summary(1)).run().unwrap();
        let path = Path::new(DIR).join(SUMMARY_FILE);
        let mut bytes = disk.read_file(&path, 1000).unwrap().unwrap();
        bytes[20] ^= 1;
        disk.write_file(&path, &bytes).unwrap();
        assert_eq!(log.summary(), None);
    }
}
