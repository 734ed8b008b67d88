//! Pages are evicted while the log is open, and the disk returns different bytes for them. Each
//! test loads them back in a different way. No read may serve them.

use std::path::{Path, PathBuf};

use tidemark_protocol::{Offset, batch::Compression};
use tidemark_storage::{
    Disk as _, DiskFile as _, Log, LogConfig, ReadError, ReadOutcome, Residency, SegmentFiles,
    testing::{Faults, SimDisk},
};

use super::model::{Place, batch, flush, identity, small_config};

/// Where a batch has the lowest byte of its leader epoch, which its CRC does not cover.
const EPOCH_AT: u64 = 15;
/// The lowest byte of the number of offsets that a batch covers.
const LAST_OFFSET_DELTA_AT: u64 = 26;
/// A byte of a batch's only record.
const VALUE_AT: u64 = 100;

/// A flushed log in one file, with one record in each batch.
struct Written {
    disk: SimDisk,
    files: SegmentFiles<SimDisk>,
    log: Log<SimDisk>,
    path: PathBuf,
    batch_bytes: u64,
}

impl Written {
    fn new(batches: u64) -> Self {
        let disk = SimDisk::new(1);
        let dir = Place::prepare(disk.clone(), Path::new("/")).dir;
        let files = SegmentFiles::new(disk.clone(), 10);
        let config =
            LogConfig { segment_bytes: 1 << 30, index_interval_bytes: 4096, ..small_config() };
        let log = Log::create(&files, &dir, identity(), config, 1).unwrap();
        let path = dir.join("00000000000000000000.log");
        let mut written = Self { disk, files, log, path, batch_bytes: 0 };
        (0..batches).for_each(|_| written.append());
        flush(&mut written.log).unwrap();
        written
    }

    fn append(&mut self) {
        let batch = batch(Compression::None, 0, &[vec![7; 900]]);
        self.batch_bytes = self.log.append(&[batch], 0, 1000).unwrap().bytes;
    }

    fn corrupt_and_evict(&self, offset: Offset, at: u64) {
        self.disk.bit_rot_on_medium(&self.path, offset * self.batch_bytes + at, 0);
        self.disk.evict();
    }

    /// Reads the first bytes of the file as another process would.
    fn read_behind_its_back(&self, bytes: u64) {
        let file = self.disk.open(&self.path, 0).unwrap();
        file.populate_read(0..bytes.min(file.len())).unwrap();
    }

    fn read(&self, offset: Offset, residency: Residency) -> Result<ReadOutcome, ReadError> {
        self.log.reader().read(offset, Offset::MAX, 1, residency)
    }

    fn is_hot(&self, offset: Offset) -> bool {
        self.read(offset, Residency::Hot).unwrap() != ReadOutcome::Cold
    }

    #[track_caller]
    fn assert_refused(&self, offset: Offset) {
        assert!(!self.is_hot(offset), "offset {offset} is served without verification");
        match self.read(offset, Residency::Any) {
            Err(ReadError::Corrupt { range }) => assert!(range.contains(&offset), "{range:?}"),
            other => panic!("offset {offset} is not refused: {:?}", other.map(drop)),
        }
    }
}

#[test]
fn the_end_of_the_log_is_verified_after_eviction() {
    let written = Written::new(20);
    assert!(written.is_hot(19));
    written.corrupt_and_evict(19, VALUE_AT);
    written.assert_refused(19);
}

#[test]
fn a_failed_fsync_may_revert_pages_that_stay_resident() {
    let mut written = Written::new(1);
    (0..100).for_each(|_| written.append());
    written.disk.set_faults(Faults { failing_syncs: 1, ..Faults::default() });
    assert!(flush(&mut written.log).is_err());
    assert!((1..=100).all(|offset| !written.is_hot(offset)));
}

#[test]
fn a_corrupt_header_does_not_make_a_truncation_remove_more() {
    let mut written = Written::new(20);
    written.corrupt_and_evict(18, LAST_OFFSET_DELTA_AT);
    let outcome = written.log.truncate(19);
    assert_eq!(written.log.log_end_offset(), 20, "{outcome:?}");
    assert_eq!(written.log.damaged_from(), Some(18));
    written.log.truncate(18).unwrap();
    assert_eq!((written.log.log_end_offset(), written.log.damaged_from()), (18, None));
}

#[test]
fn leader_epochs_after_the_last_index_entry_are_verified() {
    let written = Written::new(22);
    written.corrupt_and_evict(21, EPOCH_AT);
    written.assert_refused(21);

    let written = Written::new(22);
    written.corrupt_and_evict(21, EPOCH_AT);
    let scrubbed = written.log.reader().scrub(0, 1 << 20);
    assert!(matches!(scrubbed, Err(ReadError::Corrupt { .. })), "{scrubbed:?}");
}

#[test]
fn a_read_that_saw_the_eviction_is_remembered() {
    let written = Written::new(20);
    written.corrupt_and_evict(10, VALUE_AT);
    assert!(!written.is_hot(10));
    written.read_behind_its_back(u64::MAX);
    written.assert_refused(10);
}

/// The kernel reads the rest of a page before it writes a part of it.
#[test]
fn an_append_brings_back_its_first_page() {
    let mut written = Written::new(2);
    written.corrupt_and_evict(1, VALUE_AT);
    written.append();
    assert!(written.is_hot(2), "the new batch needs no verification");
    written.assert_refused(1);
}

#[test]
fn an_append_brings_back_batches_that_were_verified_at_another_time() {
    let mut written = Written::new(1);
    written.files.set_time(1000);
    written.append();
    flush(&mut written.log).unwrap();
    written.corrupt_and_evict(0, VALUE_AT);
    written.append();
    written.assert_refused(0);
}

/// The log takes the page for resident, because it has just written it and has not synced it.
#[test]
fn an_append_does_not_hide_the_simulated_rot_of_a_dirty_page() {
    let mut written = Written::new(1);
    written.append();
    written.disk.bit_rot(&written.path, written.batch_bytes + EPOCH_AT, 6);
    written.append();
    written.assert_refused(1);
}

#[test]
fn a_search_by_timestamp_brings_back_pages() {
    let written = Written::new(400);
    written.corrupt_and_evict(300, VALUE_AT);
    assert_eq!(written.log.reader().offset_for_timestamp(0, 400).unwrap(), Some((0, 0)));
    written.assert_refused(300);
}

#[test]
fn a_truncation_brings_back_pages() {
    let mut written = Written::new(22);
    // It is in the page of the new end. The truncation verifies only the records of the last batch.
    written.corrupt_and_evict(18, VALUE_AT);
    written.log.truncate(20).unwrap();
    written.read_behind_its_back(u64::MAX);
    written.assert_refused(18);
}

#[test]
fn a_truncation_does_not_confirm_a_corrupt_epoch_before_it() {
    let mut written = Written::new(22);
    written.corrupt_and_evict(18, EPOCH_AT);
    written.log.truncate(20).unwrap();
    assert!(matches!(written.read(18, Residency::Any), Err(ReadError::Corrupt { .. })));
    written.read(19, Residency::Any).unwrap();
}

/// A sequential reader finds all its pages in memory, because the kernel stays ahead of it.
#[test]
fn readahead_brings_back_pages_without_a_miss() {
    let mut written = Written::new(290);
    written.files.set_time(60_000);
    (0..20).for_each(|_| written.append());
    flush(&mut written.log).unwrap();
    written.corrupt_and_evict(300, VALUE_AT);
    // With its readahead, this loads what the next read needs and no more.
    written.read_behind_its_back(128 << 10);
    written.read(0, Residency::Any).unwrap();
    written.read_behind_its_back(u64::MAX);
    written.assert_refused(300);
}

/// Nothing tells the log of a backup program that reads its files.
#[test]
fn what_another_process_brings_back_is_verified_after_thirty_seconds() {
    let mut written = Written::new(20);
    written.files.set_time(25_000);
    written.append();
    assert!(written.is_hot(10));
    written.corrupt_and_evict(10, VALUE_AT);
    written.read_behind_its_back(u64::MAX);
    written.files.set_time(30_000);
    assert!(written.is_hot(20), "it is five seconds old");
    written.assert_refused(10);

    assert!(!written.is_hot(3));
    written.read(3, Residency::Any).unwrap();
    assert!(written.is_hot(3), "it was just verified");
    written.files.set_time(60_000);
    assert!(!written.is_hot(3), "a verification expires, too");
}

#[test]
fn batches_that_a_receiver_refused_are_verified() {
    let written = Written::new(20);
    written.corrupt_and_evict(10, VALUE_AT);
    written.read_behind_its_back(u64::MAX);
    written.log.reader().verify_again(10);
    written.assert_refused(10);
}
