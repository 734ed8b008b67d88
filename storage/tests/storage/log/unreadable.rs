//! Bytes that cannot be read are quarantined like bytes with a wrong checksum, by every kind of reader.

use std::{
    fs::OpenOptions,
    path::{Path, PathBuf},
};

use tidemark_protocol::{Offset, batch::Compression};
use tidemark_storage::{
    Cleanup, Disk, Log, LogConfig, ReadError, RealDisk, Residency,
    testing::{Faults, SimDisk},
};

use super::model::{Model, Place, all, batch, flush, small_config};

const END: Offset = 150;

fn config() -> LogConfig {
    let cleanup = Cleanup { delete: false, compact: true };
    LogConfig { segment_bytes: 32 << 10, cleanup, index_interval_bytes: 2048, ..small_config() }
}

/// A flushed log of three segments.
fn filled<D: Disk>(place: &Place<D>) -> (Log<D>, Model) {
    let (mut log, mut model) = (place.create(&config()), Model::default());
    for _ in 0..END {
        let batch = batch(Compression::None, 1, &[vec![7; 450]]);
        log.append(std::slice::from_ref(&batch), 1, 1000).unwrap();
        model.append(&batch, 1);
    }
    flush(&mut log).unwrap();
    (log, model)
}

fn oldest<D: Disk>(place: &Place<D>) -> PathBuf {
    place.dir.join("00000000000000000000.log")
}

/// Finds damage in one of the ways in which a broker does.
fn find<D: Disk>(finder: &str, place: &Place<D>, mut log: Log<D>) -> Log<D> {
    let reader = log.reader();
    match finder {
        "read" => (0..END).for_each(|it| drop(reader.read(it, END, 1 << 20, Residency::Any))),
        "scrub" => {
            let mut next = Some(0);
            while let Some(offset) = next {
                next = match reader.scrub(offset, 16 << 10) {
                    Ok(step) => step.next_offset,
                    Err(ReadError::Corrupt { range }) => Some(range.end),
                    Err(error) => panic!("scrub at {offset}: {error}"),
                };
                assert!(next.is_none_or(|next| next > offset), "no progress at {offset}");
            }
        }
        "compaction" => drop(log.compaction_job(all(&log), 1000).unwrap().run().unwrap_err()),
        _ => {
            drop((log, reader));
            return place.open(&config(), None).unwrap().0;
        }
    }
    log
}

/// Checks that the damage begins in `first`, that the records before it are served, that the last
/// segment is, and that a follower can truncate it away.
fn check<D: Disk>(mut log: Log<D>, model: &Model, first: std::ops::Range<Offset>, context: &str) {
    assert!(log.damaged_from().is_some(), "{context}: nothing is quarantined");
    // A corrupt header also costs the batches since the last index entry, once they are read.
    drop(log.reader().read(first.start, END, 1, Residency::Any));
    let from = log.damaged_from().unwrap();
    assert!(first.contains(&from), "{context}: damaged from {from}");
    let cause = log.reader().damage_cause().unwrap();
    assert!(cause.contains("topics/orders/3"), "{context}: {cause}");
    for offset in (0..from).chain(END - 10..END) {
        assert!(model.check_read(&log.reader(), offset, END, 1 << 20) > offset, "{context}");
    }
    log.truncate_committed(from).unwrap();
    assert_eq!((log.log_start_offset(), log.damaged_from()), (0, None), "{context}");
}

#[test]
fn bad_sectors_and_flipped_bits_are_quarantined() {
    type Harm = fn(&SimDisk, &Path, u64);
    let harms: [(&str, Harm); 3] = [
        ("bad sectors", |disk, path, _| disk.make_unreadable(path, 12 << 10..20 << 10)),
        ("a flipped bit", |disk, path, size| disk.bit_rot(path, 24 * size - 5, 0)),
        ("a flipped epoch", |disk, path, size| disk.bit_rot(path, 23 * size + 14, 0)),
    ];
    for (harm, apply) in harms {
        for finder in ["read", "scrub", "compaction", "recovery"] {
            let place = Place::prepare(SimDisk::new(1), Path::new("/"));
            let (log, model) = filled(&place);
            apply(&place.disk, &oldest(&place), model.batches[0].bytes.len() as u64);
            place.disk.evict();
            check(find(finder, &place, log), &model, 20..24, &format!("{harm}, {finder}"));
        }
    }
}

#[test]
fn a_read_that_does_not_need_the_bad_sectors_that_it_meets_quarantines_them() {
    // The first read skips the damaged batch, and the second stops before it.
    for (offset, max_bytes) in [(22, 1 << 20), (2, 1)] {
        let place = Place::prepare(SimDisk::new(1), Path::new("/"));
        let (log, model) = filled(&place);
        let size = model.batches[0].bytes.len() as u64;
        place.disk.make_unreadable(&oldest(&place), 22 * size - 100..22 * size);
        place.disk.evict();
        assert!(model.check_read(&log.reader(), offset, END, max_bytes) > offset);
        assert!(log.reader().take_unreported_damage());
        assert!(!log.reader().take_unreported_damage());
        check(log, &model, 20..22, &format!("a read at {offset}"));
    }
}

#[test]
fn a_flipped_epoch_is_not_served_when_damage_hides_the_next_index_entry() {
    for is_reopened in [false, true] {
        let place = Place::prepare(SimDisk::new(1), Path::new("/"));
        let (mut log, model) = filled(&place);
        if is_reopened {
            let checkpoint = log.close().unwrap();
            log = place.open(&config(), Some(checkpoint)).unwrap().0;
        }
        let size = model.batches[0].bytes.len() as u64;
        // The leader epoch of one batch, and the base offset of the next.
        place.disk.bit_rot(&oldest(&place), 21 * size + 14, 0);
        place.disk.bit_rot(&oldest(&place), 22 * size + 6, 0);
        place.disk.evict();
        assert_eq!(model.check_read(&log.reader(), 20, END, 1 << 20), 21);
        let read = log.reader().read(21, END, 1 << 20, Residency::Any);
        assert!(matches!(read, Err(ReadError::Corrupt { .. })), "{read:?}");
    }
}

#[test]
fn bad_sectors_that_the_rebuild_of_an_index_meets_are_quarantined() {
    let place = Place::prepare(SimDisk::new(1), Path::new("/"));
    let (log, _) = filled(&place);
    let checkpoint = log.close().unwrap();
    let names = place.disk.list(&place.dir).unwrap().into_iter().map(|it| place.dir.join(it.name));
    let last = names.filter(|it| it.extension().is_some_and(|it| it == "log")).max().unwrap();
    let (mut log, _) = place.open(&config(), Some(checkpoint)).unwrap();
    place.disk.make_unreadable(&last, 1024..2048);
    place.disk.evict();
    // The last segment has no index file yet. The flush after its roll has to build one.
    log.append(&[batch(Compression::None, 1, &[vec![7; 30 << 10]])], 1, 1000).unwrap();
    flush(&mut log).unwrap();
    assert!(log.damaged_from().is_some());
}

#[test]
fn a_file_that_is_cut_or_deleted_under_an_open_log_is_quarantined() {
    for is_deleted in [false, true] {
        for finder in ["read", "scrub", "compaction"] {
            let temp = tempfile::tempdir().unwrap();
            let place = Place::prepare(RealDisk::new(), temp.path());
            let (log, model) = filled(&place);
            let checkpoint = log.close().unwrap();
            let (log, _) = place.open(&config(), Some(checkpoint)).unwrap();
            let first = if is_deleted {
                std::fs::remove_file(oldest(&place)).unwrap();
                0..1
            } else {
                // The file is mapped, so that touching the lost pages would raise SIGBUS.
                model.check_read(&log.reader(), 0, END, 1 << 20);
                let file = OpenOptions::new().write(true).open(oldest(&place)).unwrap();
                file.set_len(12 << 10).unwrap();
                20..24
            };
            check(find(finder, &place, log), &model, first, &format!("{is_deleted}, {finder}"));
        }
    }
}

#[test]
fn the_scrubber_keeps_every_whole_batch_of_a_file_that_is_cut_within_a_page() {
    for kept in 9..14 {
        let temp = tempfile::tempdir().unwrap();
        let place = Place::prepare(RealDisk::new(), temp.path());
        let (log, model) = filled(&place);
        let checkpoint = log.close().unwrap();
        let (log, _) = place.open(&config(), Some(checkpoint)).unwrap();
        model.check_read(&log.reader(), 0, END, 1 << 20);
        let file = OpenOptions::new().write(true).open(oldest(&place)).unwrap();
        file.set_len(kept * model.batches[0].bytes.len() as u64 + 1).unwrap();
        // The second round begins with the lost batches in quarantine.
        for _ in 0..2 {
            let step = log.reader().scrub(0, 1 << 20);
            assert!(!step.is_ok_and(|it| it.only_in_memory.is_some()), "{kept} whole batches");
        }
        assert_eq!(log.damaged_from(), Some(kept));
    }
}

#[test]
fn the_scrubber_finds_an_open_file_that_was_deleted_and_the_next_start_remembers() {
    let place = Place::prepare(SimDisk::new(1), Path::new("/"));
    let (log, model) = filled(&place);
    model.check_read(&log.reader(), 0, END, 1);
    place.disk.delete(&oldest(&place));
    assert!(log.reader().scrub(0, 1).unwrap().only_in_memory.is_some());
    assert_eq!(log.damaged_from(), Some(0));
    assert!(place.disk.exists(&place.dir.join("quarantine")).unwrap());
}

#[test]
fn bad_sectors_that_the_rebuild_of_an_index_has_passed_over_are_quarantined() {
    let place = Place::prepare(SimDisk::new(1), Path::new("/"));
    let (log, model) = filled(&place);
    let (checkpoint, size) = (log.close().unwrap(), model.batches[0].bytes.len() as u64);
    place.disk.delete(&oldest(&place).with_extension("index"));
    place.disk.make_unreadable(&oldest(&place), 2 * size - 100..2 * size);
    place.disk.evict();
    let (log, _) = place.open(&config(), Some(checkpoint)).unwrap();
    assert_eq!(model.check_read(&log.reader(), 55, END, 1), 56);
    assert!(log.reader().has_failed_reads());
    log.reader().examine_failed_reads().unwrap();
    assert_eq!(log.damaged_from(), Some(1));
}

#[test]
fn records_whose_fsync_has_failed_do_not_make_a_log_incomplete() {
    let mut times_lost = 0;
    for seed in 0..8 {
        let place = Place::prepare(SimDisk::new(seed), Path::new("/"));
        let (mut log, _) = filled(&place);
        let checkpoint = log.checkpoint();
        log.append(&[batch(Compression::None, 1, &[vec![7; 450]])], 1, 1000).unwrap();
        place.disk.set_faults(Faults { failing_syncs: 1, ..Faults::default() });
        flush(&mut log).unwrap_err();
        place.disk.evict();
        times_lost += u32::from(log.reader().read(END, END + 1, 1, Residency::Any).is_err());
        drop(log);
        place.disk.crash();
        let (log, _) = place.open(&config(), Some(checkpoint)).unwrap();
        assert_eq!(log.damaged_from(), None, "seed {seed}");
    }
    assert!(times_lost > 0, "the page cache has always kept the batch");
}

#[test]
fn a_scrub_reports_a_bad_sector_in_the_step_that_meets_it() {
    let place = Place::prepare(SimDisk::new(1), Path::new("/"));
    let (log, model) = filled(&place);
    let size = model.batches[0].bytes.len() as u64;
    place.disk.make_unreadable(&oldest(&place), 22 * size - 100..22 * size);
    place.disk.evict();
    drop(log.reader().scrub(0, 1 << 20));
    assert!(log.damaged_from().is_some());
}
