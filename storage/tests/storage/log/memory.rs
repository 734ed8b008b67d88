//! Hot reads: data that was written or verified needs neither the disk nor verification while it
//! stays in memory.

use std::path::Path;

use tidemark_protocol::{Offset, batch::Compression};
use tidemark_storage::{Log, LogConfig, ReadError, ReadOutcome, Residency, testing::SimDisk};

use super::model::{Place, batch, flush, small_config};

const BATCHES: u64 = 30;

/// Reads everything from the start. Returns how far it came with this residency.
fn read(log: &Log<SimDisk>, residency: Residency) -> Result<Offset, ReadError> {
    let (reader, end, mut offset) = (log.reader(), log.log_end_offset(), 0);
    while offset < end {
        match reader.read(offset, end, 1000, residency)? {
            ReadOutcome::Batches { next_offset, .. } => offset = next_offset,
            ReadOutcome::Cold => break,
        }
    }
    Ok(offset)
}

fn reopened(disk: &SimDisk) -> (Log<SimDisk>, std::path::PathBuf) {
    let place = Place::prepare(disk.clone(), Path::new("/"));
    // One file, which stays open.
    let config = LogConfig { segment_bytes: 1 << 20, ..small_config() };
    let mut log = place.create(&config);
    for index in 0..30_u8 {
        let batch = batch(Compression::None, i64::from(index), &[vec![index; 500]]);
        log.append(std::slice::from_ref(&batch), 0, 1000).unwrap();
    }
    flush(&mut log).unwrap();
    let checkpoint = log.close().unwrap();
    disk.crash();
    let (log, _) = place.open(&config, Some(checkpoint)).unwrap();
    (log, place.dir)
}

#[test]
fn what_was_verified_is_hot_until_it_leaves_memory() {
    let disk = SimDisk::new(1);
    let (log, dir) = reopened(&disk);
    assert_eq!(read(&log, Residency::Hot).unwrap(), 0, "another process wrote it");
    assert_eq!(read(&log, Residency::Any).unwrap(), BATCHES);
    assert_eq!(read(&log, Residency::Hot).unwrap(), BATCHES);
    disk.evict();
    assert_eq!(read(&log, Residency::Hot).unwrap(), 0, "it is not in memory");
    assert_eq!(read(&log, Residency::Any).unwrap(), BATCHES);
    // The medium is damaged, which no read meets yet.
    disk.bit_rot_on_medium(&dir.join("00000000000000000000.log"), 1500, 3);
    assert_eq!(read(&log, Residency::Any).unwrap(), BATCHES, "memory has the right bytes");
    disk.evict();
    assert!(matches!(read(&log, Residency::Any), Err(ReadError::Corrupt { .. })));
}

/// The kernel reads ahead: bytes that were evicted may be in memory again without a check.
#[test]
fn what_was_read_beside_it_is_not_taken_for_verified() {
    let disk = SimDisk::new(2);
    let (log, dir) = reopened(&disk);
    read(&log, Residency::Any).unwrap();
    disk.bit_rot_on_medium(&dir.join("00000000000000000000.log"), 1500, 3);
    disk.evict();
    let first = log.reader().read(0, 1, 1, Residency::Any).unwrap();
    assert!(matches!(first, ReadOutcome::Batches { next_offset: 1, .. }), "{first:?}");
    let rest = log.reader().read(2, BATCHES, 1, Residency::Any);
    assert!(matches!(rest, Err(ReadError::Corrupt { .. })), "{rest:?}");
}
