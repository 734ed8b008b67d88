//! Compaction merges neighbouring segments that are small, or that it has made small.

use std::path::Path;

use tidemark_protocol::{Offset, batch::Compression};
use tidemark_storage::{Cleanup, Disk, Log, LogConfig, ReadOutcome, Residency, testing::SimDisk};

use super::{
    compaction::{DELETE_RETENTION_MS, History, compact, config, contents, keyed, roll},
    model::{Place, all, flush},
};

/// Appends a record to a segment of its own.
fn update(log: &mut Log<SimDisk>, history: &mut History, key: Option<u8>, now_ms: &mut u64) {
    let time = i64::try_from(*now_ms).unwrap();
    history.append(log, &keyed(Compression::None, time, &[(key, Some(9))]), *now_ms).unwrap();
    roll(log, now_ms);
}

/// The number of reads in which a consumer gets everything.
fn reads(log: &Log<SimDisk>) -> usize {
    let (reader, end) = (log.reader(), log.log_end_offset());
    let (mut offset, mut count) = (log.log_start_offset(), 0);
    while offset < end {
        let outcome = reader.read_records(offset, end, 500, Residency::Any).unwrap();
        let ReadOutcome::Batches { next_offset, .. } = outcome else { panic!("{outcome:?}") };
        (offset, count) = (next_offset, count + 1);
    }
    count
}

#[test]
fn thousands_of_emptied_segments_become_a_few_and_are_read_like_the_records_that_are_left() {
    let place = Place::prepare(SimDisk::new(1), Path::new("/"));
    let settings = LogConfig { min_dirty_ppm: 0, ..config() };
    let (mut log, mut history, mut now_ms) = (place.create(&settings), History::default(), 1000);
    for index in 1..=2000 {
        // One key is updated all the time, and now and then there is a record that stays.
        update(&mut log, &mut history, (index % 50 > 0).then_some(1), &mut now_ms);
        if index % 20 == 0 {
            flush(&mut log).unwrap();
            compact(&mut log, now_ms, 1000).unwrap().expect("a pass is due");
        }
    }
    history.check(&log);
    let files = place.disk.list(&place.dir).unwrap();
    assert!(log.segment_count() < 10 && files.len() < 30, "{} files", files.len());

    let place = Place::prepare(SimDisk::new(2), Path::new("/"));
    let mut like_new = place.create(&config());
    let left = contents(&log).len();
    for _ in 0..left {
        let record = keyed(Compression::None, 1000, &[(None, Some(9))]);
        like_new.append(&[record], 1, 1000).unwrap();
    }
    // An emptied batch between two records takes nearly as much space as a record.
    assert!(reads(&log) <= 2 * reads(&like_new), "{} reads for {left} records", reads(&log));
}

#[test]
fn merging_does_not_keep_records_that_are_to_be_deleted_by_age() {
    let cleanup = Cleanup { delete: true, compact: true };
    let settings = LogConfig { cleanup, retention_ms: Some(100_000), ..config() };
    let place = Place::prepare(SimDisk::new(1), Path::new("/"));
    let (mut log, mut history, mut now_ms) = (place.create(&settings), History::default(), 1000);
    for _ in 0..50 {
        update(&mut log, &mut history, None, &mut now_ms);
        update(&mut log, &mut history, Some(1), &mut now_ms);
        flush(&mut log).unwrap();
        compact(&mut log, now_ms, 1000).unwrap();
        log.apply_retention(log.log_end_offset(), now_ms).unwrap();
        history.check(&log);
        let oldest = contents(&log).first().map(|record| record.timestamp_ms.cast_unsigned());
        assert!(oldest.is_none_or(|oldest| now_ms - oldest <= 100_000 + settings.segment_ms));
    }
    assert!(log.log_start_offset() > 80);
}

/// A pass that is installed only in part must not count as one that has removed all older records
/// of a tombstone's key.
#[test]
fn a_deleted_value_stays_deleted_if_retention_takes_a_part_of_what_is_merged() {
    let cleanup = Cleanup { delete: true, compact: true };
    let settings = LogConfig { cleanup, retention_ms: Some(1_000_000), ..config() };
    let place = Place::prepare(SimDisk::new(1), Path::new("/"));
    let (mut log, mut history, mut now_ms) = (place.create(&settings), History::default(), 1000);
    for key in [2, 1] {
        update(&mut log, &mut history, Some(key), &mut now_ms);
    }
    let tombstone = keyed(Compression::None, 41_000, &[(Some(1), None)]);
    history.append(&mut log, &tombstone, now_ms).unwrap();
    roll(&mut log, &mut now_ms);
    update(&mut log, &mut history, None, &mut now_ms);
    flush(&mut log).unwrap();
    let done = log.compaction_job(all(&log), now_ms).expect("a pass is due").run().unwrap();
    log.trim(1).unwrap();
    log.install_compaction(done).unwrap();
    history.check(&log);
    for _ in 0..3 {
        now_ms += DELETE_RETENTION_MS;
        compact(&mut log, now_ms, 1000).unwrap();
        history.check(&log);
    }
}

/// The checkpoint is from before the segments were merged, and the truncation ends in the middle of
/// what they became.
#[test]
fn a_truncation_within_a_merged_segment_survives_a_power_loss_at_any_operation() {
    let mut stopped = 0;
    for operations in 0.. {
        let disk = SimDisk::new(operations);
        let place = Place::prepare(disk.clone(), Path::new("/"));
        let (mut log, mut history) = (place.create(&config()), History::default());
        let mut now_ms = 1000;
        for _ in 0..8 {
            update(&mut log, &mut history, None, &mut now_ms);
        }
        flush(&mut log).unwrap();
        let checkpoint = log.checkpoint();
        compact(&mut log, now_ms, 1000).unwrap().expect("a pass is due");
        assert_eq!(log.segment_count(), 2);
        disk.stop_at(disk.operations() + operations);
        let cut: Offset = 5;
        let truncated = log.truncate(cut).is_ok();
        let mut end = cut;
        if truncated {
            let more = keyed(Compression::None, 1000, &[(None, Some(7)), (None, Some(8))]);
            let appended = log.append(&[more], 2, now_ms).is_ok() && flush(&mut log).is_ok();
            end += if appended { 2 } else { 0 };
        }
        let is_complete = disk.stopped().is_none();
        drop(log);
        disk.power_loss();
        for checkpoint in [Some(checkpoint), None] {
            let (log, recovery) = place.open(&config(), checkpoint).unwrap();
            assert_eq!(recovery.corrupt, [], "stopped after {operations}: {:#?}", disk.trace());
            assert!(log.log_end_offset() >= end, "stopped after {operations}");
            let records = contents(&log).len() as u64;
            assert_eq!(records, log.log_end_offset(), "stopped after {operations}");
        }
        if is_complete {
            break;
        }
        stopped += 1;
    }
    assert!(stopped > 10, "{stopped} operations");
}
