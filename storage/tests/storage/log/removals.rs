//! The stored end of the tombstones that compaction has dropped. Followers need it, so that they do
//! not keep removed records.

use std::path::Path;

use tidemark_protocol::batch::Compression;
use tidemark_storage::{CompactionBounds, CompactionStats, Log, testing::SimDisk};

use super::{
    compaction::{
        DELETE_RETENTION_MS, History, compact, compact_within, config, contents, fill, keyed,
    },
    model::{Place, all, flush},
};

/// A log with a tombstone that the next compaction may drop.
fn with_a_tombstone(seed: u64) -> (Place<SimDisk>, Log<SimDisk>, u64) {
    let place = Place::prepare(SimDisk::new(seed), Path::new("/"));
    let (mut log, mut history, mut now_ms) = (place.create(&config()), History::default(), 1000);
    fill(&mut log, &mut history, &mut now_ms);
    compact(&mut log, now_ms, 1000).unwrap().expect("a pass is due");
    assert_eq!(log.removals_end(), 0, "no tombstone was dropped");
    (place, log, now_ms + DELETE_RETENTION_MS)
}

#[test]
fn a_tombstone_is_kept_for_a_follower_that_has_yet_to_read_it() {
    let (_place, mut log, now_ms) = with_a_tombstone(1);
    let size = log.size_bytes();
    let tombstone =
        contents(&log).iter().find(|r| r.key.is_some() && r.value.is_none()).unwrap().offset;
    let up_to = |removals_max| CompactionBounds { removals_max, ..all(&log) };
    let (behind, past) = (up_to(tombstone), up_to(tombstone + 1));
    let held = compact_within(&mut log, behind, now_ms, 1000).unwrap().expect("its time is up");
    assert_eq!((held, log.size_bytes()), (CompactionStats::default(), size));
    assert!(compact_within(&mut log, behind, now_ms, 1000).unwrap().is_none(), "nothing new");
    compact_within(&mut log, past, now_ms, 1000).unwrap().expect("all followers have it");
    assert!(log.size_bytes() < size && log.removals_end() == tombstone + 1);
}

#[test]
fn the_end_of_dropped_tombstones_survives_a_lost_write_of_either_file() {
    for name in ["removals", "removals.copy"] {
        let (place, mut log, now_ms) = with_a_tombstone(1);
        let mut files = place.disk.files().into_iter().map(|(path, _)| path);
        let path = files.find(|path| path.ends_with(name)).unwrap();
        let earlier = place.disk.content(&path);
        compact(&mut log, now_ms, 1000).unwrap().expect("a pass is due");
        let end = log.removals_end();
        drop(log);
        place.disk.overwrite(&path, &earlier);
        let (log, _) = place.open(&config(), None).unwrap();
        assert!(end > 0 && log.removals_end() == end, "{name}");
    }
}

#[test]
fn the_end_of_dropped_tombstones_is_stored_until_a_restart() {
    let (place, mut log, now_ms) = with_a_tombstone(1);
    compact(&mut log, now_ms, 1000).unwrap().expect("a pass is due");
    let end = log.removals_end();
    assert!(end > 0 && log.reader().removals_end() == end);
    log.note_removals(end - 1).unwrap();
    assert_eq!(log.removals_end(), end, "it only grows");
    drop(log);
    place.disk.power_loss();
    let (mut log, _) = place.open(&config(), None).unwrap();
    assert_eq!(log.removals_end(), end);
    log.restart_at(0).unwrap();
    assert_eq!(log.removals_end(), 0);
    drop(log);
    let (mut log, _) = place.open(&config(), None).unwrap();
    assert_eq!(log.removals_end(), 0);
    log.note_removals(7).unwrap();
    assert_eq!(log.removals_end(), 7, "the empty log will be a copy of one that lacks them");
    log.forget_removals_ahead().unwrap();
    assert_eq!(log.removals_end(), 0, "the copy will be of another log");
    log.note_removals(7).unwrap();
    drop(log);
    assert_eq!(
        place.open(&config(), None).unwrap().0.removals_end(),
        0,
        "nothing was copied before the restart"
    );
}

#[test]
fn a_truncation_lowers_the_end_of_dropped_tombstones() {
    let (place, mut log, now_ms) = with_a_tombstone(1);
    compact(&mut log, now_ms, 1000).unwrap().expect("a pass is due");
    let cut = log.removals_end() - 1;
    log.truncate(cut).unwrap();
    let end = log.log_end_offset();
    assert!(end <= cut && log.removals_end() == end);
    let mut history = History::default();
    for _ in 0..9 {
        let batch = keyed(Compression::None, 1000, &[(Some(1), Some(3))]);
        history.append(&mut log, &batch, now_ms).unwrap();
    }
    flush(&mut log).unwrap();
    drop(log);
    let (log, _) = place.open(&config(), None).unwrap();
    assert!(log.log_end_offset() > cut && log.removals_end() == end, "not even after a restart");
}

/// A partition may be deleted and created again while its former log is compacted.
#[test]
fn the_compaction_of_another_log_is_not_installed() {
    let filled = |seed| {
        let place = Place::prepare(SimDisk::new(seed), Path::new("/"));
        let (mut log, mut now_ms) = (place.create(&config()), 1000);
        fill(&mut log, &mut History::default(), &mut now_ms);
        (log, now_ms)
    };
    let ((mut former, now_ms), (mut log, _)) = (filled(1), filled(2));
    let bounds = all(&former);
    let done = former.compaction_job(bounds, now_ms).expect("a pass is due").run().unwrap();
    assert_eq!(log.install_compaction(done).unwrap(), CompactionStats::default());
    assert!(compact(&mut log, now_ms, 1000).unwrap().is_some(), "a pass of this log is still due");
}

#[test]
fn a_checkpoint_after_a_failed_installation_fits_the_files() {
    for operations in 0.. {
        let place = Place::prepare(SimDisk::new(operations), Path::new("/"));
        let (mut log, mut history, mut now_ms) =
            (place.create(&config()), History::default(), 1000);
        fill(&mut log, &mut history, &mut now_ms);
        let done = log.compaction_job(all(&log), now_ms).expect("a pass is due").run().unwrap();
        place.disk.stop_at(place.disk.operations() + operations);
        if log.install_compaction(done).is_ok() {
            return assert!(operations > 0);
        }
        let checkpoint = log.checkpoint();
        drop(log);
        place.disk.power_loss();
        let (log, recovery) = place.open(&config(), Some(checkpoint)).unwrap();
        assert_eq!(recovery.corrupt, [], "after {operations} operations");
        history.check(&log);
    }
}
