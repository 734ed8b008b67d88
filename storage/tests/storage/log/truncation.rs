//! Truncation into a sealed or compacted segment, as on a replica with corrupt records.

use std::path::Path;

use tidemark_protocol::{
    Offset,
    batch::{Batch, BatchBuilder, Compression, batches},
};
use tidemark_storage::{
    Cleanup, Disk, Log, LogConfig, ReadOutcome, RealDisk, Residency, testing::SimDisk,
};

use super::model::{Place, all, batch, flush, parse, small_config};

fn of_bytes(bytes: usize) -> Batch {
    batch(Compression::None, 1000, &[vec![7; bytes]])
}

/// The base offsets of a log's batches.
fn bases<D: Disk>(log: &Log<D>) -> Vec<Offset> {
    let reader = log.reader();
    let (mut offset, end) = (log.log_start_offset(), log.log_end_offset());
    let mut bases = Vec::new();
    while offset < end {
        let outcome = reader.read(offset, end, 1 << 20, Residency::Any).expect("it reads");
        let ReadOutcome::Batches { bytes, next_offset } = outcome else {
            panic!("this read may block")
        };
        for batch in batches(bytes) {
            let batch = batch.unwrap();
            batch.verify_crc().unwrap();
            bases.push(batch.header.base_offset);
        }
        offset = next_offset;
    }
    bases
}

/// A sealed segment is mapped only up to its end. After a truncation to its start, a batch larger
/// than its former content must still fit. The broker once panicked here.
fn a_sealed_segment_takes_more<D: Disk>(place: &Place<D>) {
    let mut log = place.create(&small_config());
    log.append(&[of_bytes(100)], 1, 1000).unwrap();
    log.roll_if_due(50_000);
    log.append(&[of_bytes(100)], 1, 50_000).unwrap();
    flush(&mut log).unwrap();
    let checkpoint = log.close().unwrap();
    let (mut log, _) = place.open(&small_config(), Some(checkpoint)).unwrap();
    log.truncate(0).unwrap();
    let large: Vec<_> = (0..40).map(|_| of_bytes(60_000)).collect();
    log.append(&large, 2, 50_000).unwrap();
    log.append(&large, 2, 50_000).unwrap();
    flush(&mut log).unwrap();
    assert_eq!(bases(&log), (0..80).collect::<Vec<_>>());
    let checkpoint = log.close().unwrap();
    let (log, recovery) = place.open(&small_config(), Some(checkpoint)).unwrap();
    assert_eq!(recovery.corrupt, []);
    assert_eq!(bases(&log), (0..80).collect::<Vec<_>>());
}

#[test]
fn a_sealed_segment_that_is_truncated_to_its_start_takes_larger_batches() {
    a_sealed_segment_takes_more(&Place::prepare(SimDisk::new(1), Path::new("/")));
    let dir = tempfile::tempdir().unwrap();
    a_sealed_segment_takes_more(&Place::prepare(RealDisk::new(), dir.path()));
}

/// Otherwise the entry would claim the truncated batches after the next open.
#[test]
fn the_entry_of_a_compacted_segment_is_removed_when_it_is_truncated() {
    let config = LogConfig { cleanup: Cleanup { delete: false, compact: true }, ..small_config() };
    let keyed = |value: usize| {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(1000, Some(b"key"), Some(&vec![7; value]), &[]);
        parse(builder.build().unwrap())
    };
    let place = Place::prepare(SimDisk::new(2), Path::new("/"));
    let mut log = place.create(&config);
    let other = of_bytes(50);
    for value in 0..8 {
        log.append(&[keyed(100 + value), other.clone()], 1, 1000).unwrap();
    }
    log.roll_if_due(50_000);
    log.append(std::slice::from_ref(&other), 1, 50_000).unwrap();
    flush(&mut log).unwrap();
    let job = log.compaction_job(all(&log), 50_000).expect("a pass is due");
    let done = job.run().unwrap();
    assert_eq!(log.install_compaction(done).unwrap().segments, 1);
    log.truncate(9).unwrap();
    assert_eq!(log.log_end_offset(), 9);
    for clean in [true, false] {
        let mut checkpoint = log.close().unwrap();
        checkpoint.clean = clean;
        let recovery;
        (log, recovery) = place.open(&config, Some(checkpoint)).unwrap();
        assert_eq!((recovery.corrupt.as_slice(), log.log_end_offset()), (&[][..], 9));
    }
    log.append(&[other], 2, 50_000).unwrap();
    flush(&mut log).unwrap();
    assert_eq!(bases(&log).last(), Some(&9));
}

#[test]
fn dropping_an_epoch_without_records_writes_a_file_only_if_the_epoch_was_saved() {
    for is_saved in [false, true] {
        let disk = SimDisk::new(1);
        let place = Place::prepare(disk.clone(), Path::new("/"));
        let mut log = place.create(&small_config());
        log.append(&[batch(Compression::None, 0, &[b"one".to_vec()])], 0, 1000).unwrap();
        flush(&mut log).unwrap();
        log.assign_epoch(3, 1);
        if is_saved {
            flush(&mut log).unwrap();
        }
        let operations = disk.operations();
        log.truncate(1).unwrap();
        assert_eq!(disk.operations() > operations, is_saved);
        drop(log);
        disk.power_loss();
        let (log, _) = place.open(&small_config(), None).unwrap();
        assert_eq!(log.epochs().latest(), Some(0));
    }
}
