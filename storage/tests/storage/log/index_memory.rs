//! Segment indexes stay within their memory limit, and are rebuilt if their files are unusable.

use std::path::{Path, PathBuf};

use tidemark_protocol::{
    Offset,
    batch::{BatchHeader, Compression},
};
use tidemark_storage::{
    Disk as _, Log, LogConfig, ReadOutcome, Residency, SegmentFiles, testing::SimDisk,
};

use super::model::{Place, batch, flush, identity, small_config};

const LIMIT_BYTES: usize = 16 << 10;

/// A log with one record and one index entry for each batch.
fn written(segment_bytes: u64, batches: u64) -> (SegmentFiles<SimDisk>, Log<SimDisk>, PathBuf) {
    let disk = SimDisk::new(1);
    let dir = Place::prepare(disk.clone(), Path::new("/")).dir;
    let files = SegmentFiles::new(disk, 1000);
    files.limit_index_memory(LIMIT_BYTES);
    let config = LogConfig { segment_bytes, index_interval_bytes: 1, ..small_config() };
    let mut log = Log::create(&files, &dir, identity(), config, 1).unwrap();
    for count in 1..=batches {
        log.append(&[batch(Compression::None, 0, &[vec![7; 30]])], 0, 1000).unwrap();
        if count % 100 == 0 {
            flush(&mut log).unwrap();
        }
    }
    (files, log, dir)
}

#[track_caller]
fn assert_read(log: &Log<SimDisk>, offset: Offset, residency: Residency) {
    let read = log.reader().read(offset, Offset::MAX, 1, residency).unwrap();
    let ReadOutcome::Batches { bytes, .. } = read else { panic!("offset {offset} is cold") };
    assert_eq!(BatchHeader::parse(&bytes).unwrap().base_offset, offset);
}

#[test]
fn evicted_indexes_are_loaded_or_rebuilt() {
    let (files, log, dir) = written(10_000, 3000);
    let read_all = || {
        for offset in (0..3000).step_by(37) {
            assert_read(&log, offset, Residency::Any);
            assert!(files.index_memory_bytes() <= LIMIT_BYTES);
        }
    };
    read_all();
    let first = dir.join("00000000000000000000.index");
    files.disk().write_file(&first, b"corrupt").unwrap();
    read_all();
    files.disk().unlink(&first).unwrap();
    read_all();
    assert!(files.index_evictions() > 50);
    drop(log);
    assert_eq!(files.index_memory_bytes(), 0);
}

#[test]
fn the_index_of_a_long_last_segment_is_bounded_and_serves_the_tail() {
    let (files, log, _) = written(1 << 30, 3000);
    assert!(files.index_memory_bytes() <= LIMIT_BYTES / 2);
    (2900..3000).for_each(|offset| assert_read(&log, offset, Residency::Hot));
    (0..2900).step_by(37).for_each(|offset| assert_read(&log, offset, Residency::Any));
}
