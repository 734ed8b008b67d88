//! When compaction may remove a record, and when it must.

use std::path::Path;

use tidemark_protocol::batch::Compression;
use tidemark_storage::{Cleanup, CompactionBounds, Log, LogConfig, testing::SimDisk};

use super::{
    compaction::{DELETE_RETENTION_MS, History, compact, config, contents, fill, keyed, roll},
    model::{Place, all, flush},
};

#[test]
fn a_tombstone_is_readable_for_its_time_and_is_then_dropped() {
    let place = Place::prepare(SimDisk::new(1), Path::new("/"));
    let (mut log, mut history, mut now_ms) = (place.create(&config()), History::default(), 1000);
    fill(&mut log, &mut history, &mut now_ms);
    let tombstones = |log: &Log<SimDisk>| {
        contents(log).iter().filter(|r| r.key.is_some() && r.value.is_none()).count()
    };
    compact(&mut log, now_ms, 1000).unwrap().expect("a pass is due");
    assert_eq!(tombstones(&log), 1);
    assert!(compact(&mut log, now_ms + DELETE_RETENTION_MS - 1, 1000).unwrap().is_none());
    assert_eq!(tombstones(&log), 1, "its time is not up");
    compact(&mut log, now_ms + DELETE_RETENTION_MS, 1000).unwrap().expect("it is due");
    assert_eq!(tombstones(&log), 0);
    history.check(&log);
    assert!(compact(&mut log, now_ms + 9 * DELETE_RETENTION_MS, 1000).unwrap().is_none());
}

#[test]
fn an_emptied_batch_still_expires_by_age() {
    let settings = LogConfig { cleanup: Cleanup { delete: true, compact: true }, ..config() };
    let place = Place::prepare(SimDisk::new(1), Path::new("/"));
    let (mut log, mut now_ms) = (place.create(&settings), 1000);
    for _ in 0..3 {
        for _ in 0..20 {
            let batch = keyed(Compression::None, 1000, &[(Some(1), Some(300))]);
            log.append(std::slice::from_ref(&batch), 1, now_ms).unwrap();
        }
        roll(&mut log, &mut now_ms);
    }
    log.append(&[keyed(Compression::None, 50_000, &[(None, None)])], 1, now_ms).unwrap();
    flush(&mut log).unwrap();
    compact(&mut log, now_ms, 1000).unwrap().expect("a pass is due");
    let end = log.log_end_offset();
    log.apply_retention(end, 51_000).unwrap();
    assert_eq!(log.log_start_offset(), 0, "it is not old enough");
    log.apply_retention(end, 51_001).unwrap();
    assert_eq!(log.log_start_offset(), end - 1);
}

#[test]
fn young_unflushed_and_uncommitted_records_are_left_alone() {
    let place = Place::prepare(SimDisk::new(1), Path::new("/"));
    let settings = LogConfig { min_compaction_lag_ms: 5000, ..config() };
    let (mut log, mut history, mut now_ms) = (place.create(&settings), History::default(), 1000);
    fill(&mut log, &mut history, &mut now_ms);
    let end = all(&log);
    assert!(log.compaction_job(end, 5999).is_none(), "the records are from 1000");
    assert!(
        log.compaction_job(CompactionBounds { decided: 2, ..end }, 6000).is_none(),
        "nothing but two records is committed"
    );
    assert!(log.compaction_job(end, 6000).is_some());
    let other = LogConfig { cleanup: Cleanup { delete: true, compact: false }, ..settings };
    log.set_config(other);
    assert!(log.compaction_job(end, 90_000).is_none(), "not asked for");
}

/// A deleted customer must be gone in time, however little else changes.
#[test]
fn a_little_change_is_compacted_by_its_age_or_if_little_is_enough() {
    let settings = LogConfig { delete_retention_ms: u64::MAX, ..config() };
    let place = Place::prepare(SimDisk::new(1), Path::new("/"));
    let (mut log, mut history, mut now_ms) = (place.create(&settings), History::default(), 1000);
    fill(&mut log, &mut history, &mut now_ms);
    compact(&mut log, now_ms, 1000).unwrap().expect("a pass is due");
    history.append(&mut log, &keyed(Compression::None, 1000, &[(Some(5), None)]), now_ms).unwrap();
    roll(&mut log, &mut now_ms);
    history.append(&mut log, &keyed(Compression::None, 1000, &[(None, None)]), now_ms).unwrap();
    flush(&mut log).unwrap();
    let end = all(&log);
    let much_later = 1_000_000_000;
    assert!(log.compaction_job(end, much_later).is_none(), "hardly anything is new");
    log.set_config(LogConfig { max_compaction_lag_ms: 60_000, ..settings.clone() });
    assert!(log.compaction_job(end, 60_999).is_none(), "what is new is from 1000");
    assert!(log.compaction_job(end, 61_000).is_some());
    log.set_config(LogConfig { min_dirty_ppm: 1_000, ..settings });
    assert!(log.compaction_job(end, now_ms).is_some());
}

#[test]
fn the_maximum_lag_holds_without_another_append() {
    let settings = LogConfig { max_compaction_lag_ms: 60_000, ..config() };
    let place = Place::prepare(SimDisk::new(1), Path::new("/"));
    let (mut log, mut history) = (place.create(&settings), History::default());
    let erased = keyed(Compression::None, 1000, &[(Some(5), Some(1)), (Some(5), None)]);
    history.append(&mut log, &erased, 1000).unwrap();
    assert!(!log.free_for_compaction(1000).unwrap(), "the segment is still open");
    log.roll_if_due(61_000);
    flush(&mut log).unwrap();
    assert!(log.free_for_compaction(61_000).unwrap());
    assert!(log.compaction_job(all(&log), 61_000).is_none(), "the new segment is not durable");
    flush(&mut log).unwrap();
    assert!(!log.free_for_compaction(61_000).unwrap());
    assert!(log.compaction_job(all(&log), 61_000).is_some());
}
