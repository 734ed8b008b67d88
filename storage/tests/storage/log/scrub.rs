//! A scrub finds corruption on disk, regardless of what the page cache holds.

use std::{
    ops::Range,
    path::{Path, PathBuf},
};

use tidemark_protocol::{Offset, batch::Compression};
use tidemark_storage::{
    Log, LogConfig, LogReader, ReadError, ReadOutcome, Residency, disk::Disk, testing::SimDisk,
};

use super::model::{Place, batch, flush, small_config};

/// What a whole scrub has found.
#[derive(Debug, Default, PartialEq, Eq)]
struct Found {
    read_bytes: u64,
    refused: Vec<Range<Offset>>,
    only_in_memory: Vec<Range<Offset>>,
}

/// Scrubs a log that has no damage, whatever else has happened to it.
pub(crate) fn check_sound<D: Disk>(reader: &LogReader<D>) {
    let found = scrub(reader, 2000);
    assert_eq!((found.refused, found.only_in_memory), (vec![], vec![]));
}

fn scrub<D: Disk>(reader: &LogReader<D>, step_bytes: usize) -> Found {
    let mut found = Found::default();
    let mut next = Some(reader.log_start_offset());
    while let Some(offset) = next {
        match reader.scrub(offset, step_bytes) {
            Ok(step) => {
                assert!(step.next_offset.is_none_or(|next| next > offset), "{step:?} at {offset}");
                found.read_bytes += step.read_bytes;
                found.only_in_memory.extend(step.only_in_memory);
                next = step.next_offset;
            }
            Err(ReadError::Corrupt { range }) => {
                assert!(range.end > offset, "{range:?} at {offset}");
                next = Some(range.end);
                found.refused.push(range);
            }
            Err(error) => panic!("scrub at {offset}: {error}"),
        }
    }
    found
}

/// An open log of a few segments, all of it durable.
fn filled(seed: u64) -> (SimDisk, Log<SimDisk>, Vec<PathBuf>) {
    filled_with(seed, &small_config())
}

fn filled_with(seed: u64, config: &LogConfig) -> (SimDisk, Log<SimDisk>, Vec<PathBuf>) {
    let disk = SimDisk::new(seed);
    let place = Place::prepare(disk.clone(), Path::new("/"));
    let mut log = place.create(config);
    for index in 0..30_u8 {
        let batch = batch(Compression::None, i64::from(index), &[vec![index; 450], vec![index]]);
        log.append(std::slice::from_ref(&batch), 0, 1000).unwrap();
    }
    flush(&mut log).unwrap();
    let checkpoint = log.close().unwrap();
    let (log, _) = place.open(config, Some(checkpoint)).unwrap();
    let entries = disk.list(&place.dir).unwrap();
    let paths = entries.into_iter().map(|entry| place.dir.join(entry.name));
    let logs = paths.filter(|path| path.extension().is_some_and(|extension| extension == "log"));
    let logs: Vec<_> = logs.collect();
    assert!(logs.len() >= 4);
    (disk, log, logs)
}

#[test]
fn a_sound_log_is_read_once_from_its_start_to_what_is_durable() {
    let (_disk, mut log, _) = filled(1);
    let reader = log.reader();
    let bytes = reader.size_bytes();
    for step_bytes in [1, 700, 1 << 20] {
        let found = scrub(&reader, step_bytes);
        assert!(found.read_bytes >= bytes, "{found:?} of {bytes}");
        assert_eq!((found.refused, found.only_in_memory), (vec![], vec![]));
    }
    let later = batch(Compression::None, 99, &[vec![9; 50]]);
    log.append(std::slice::from_ref(&later), 0, 1000).unwrap();
    // That batch is not durable yet.
    check_sound(&reader);
}

/// The log start is durable at once, while the records below it and the deletion of their segment
/// may be lost.
#[test]
fn a_scrub_ends_in_a_log_that_starts_behind_its_last_segment() {
    let mut with_segment = 0;
    for seed in 0..20 {
        let (disk, config) = (SimDisk::new(seed), small_config());
        let place = Place::prepare(disk.clone(), Path::new("/"));
        let mut log = place.create(&config);
        let batches = [batch(Compression::None, 0, &[vec![1; 50]])];
        log.append(&batches, 0, 1000).unwrap();
        flush(&mut log).unwrap();
        log.append(&batches, 0, 1000).unwrap();
        log.trim(2).unwrap();
        drop(log);
        disk.power_loss();
        let (log, _) = place.open(&config, None).unwrap();
        with_segment += usize::from(log.reader().size_bytes() == batches[0].bytes().len() as u64);
        check_sound(&log.reader());
    }
    assert!(with_segment > 0, "no seed has brought back a part of the segment");
}

#[test]
fn what_memory_still_has_is_served_until_it_is_dropped() {
    let (disk, mut log, logs) = filled(2);
    let reader = log.reader();
    let read = |offset| reader.read(offset, reader.log_end_offset(), 1 << 20, Residency::Any);
    read(reader.log_start_offset()).unwrap();
    disk.bit_rot_on_medium(&logs[0], 300, 3);
    assert_eq!(reader.damaged_from(), None);

    let found = scrub(&reader, 700);
    let [range] = &found.only_in_memory[..] else { panic!("{found:?}") };
    assert_eq!((found.refused.len(), reader.damaged_from()), (0, Some(range.start)));
    read(range.start).unwrap();

    disk.evict();
    assert!(matches!(read(range.start), Err(ReadError::Corrupt { .. })));
    // A follower cuts its log in front of the damage, to copy the rest again.
    log.truncate(range.start).unwrap();
    assert_eq!(reader.damaged_from(), None);
}

#[test]
fn only_the_batch_that_differs_from_memory_is_noted() {
    let sparse = LogConfig { index_interval_bytes: 1 << 20, ..small_config() };
    for position in (0..1500).step_by(13) {
        let (disk, log, logs) = filled_with(2, &sparse);
        let reader = log.reader();
        let read = |offset| reader.read(offset, reader.log_end_offset(), 1, Residency::Any);
        reader.read(reader.log_start_offset(), Offset::MAX, 1 << 20, Residency::Any).unwrap();
        disk.bit_rot_on_medium(&logs[0], position, 3);
        let found = scrub(&reader, 700);
        let [range] = &found.only_in_memory[..] else { panic!("at {position}: {found:?}") };
        let Ok(ReadOutcome::Batches { next_offset, .. }) = read(range.start) else { panic!() };
        assert_eq!(range.end, next_offset, "at {position}, {range:?} is more than one batch");
    }
}

#[test]
fn each_flipped_bit_is_found_and_nothing_else_is_refused() {
    // Also where the index has no entry between the damage and what follows.
    let sparse = LogConfig { index_interval_bytes: 1 << 20, ..small_config() };
    for seed in 0..200 {
        let config = if seed % 2 == 0 { &sparse } else { &small_config() };
        let (disk, log, logs) = filled_with(seed, config);
        let reader = log.reader();
        let path = &logs[usize::try_from(seed).unwrap() % (logs.len() - 1)];
        // All of the first batch, and the header of the next.
        disk.bit_rot_on_medium(path, seed * 37 % 600, u8::try_from(seed % 8).unwrap());
        disk.evict();
        let found = scrub(&reader, 900);
        assert!(!found.refused.is_empty(), "seed {seed}: {found:?}");
        if config != &sparse {
            let refused = found.refused.iter().map(|range| range.end - range.start).sum::<u64>();
            assert!(found.refused.len() == 1 && refused <= 8, "seed {seed}: {found:?}");
        }
        assert_eq!(scrub(&reader, 900).refused, [], "it is known");
    }
}
