//! Truncation of committed records, which a response may still be sending from the file.

use std::path::Path;

use tidemark_protocol::{Offset, batch::Compression};
use tidemark_storage::{
    Disk, Log, LogConfig, ReadOutcome, RealDisk, Residency, StorageError,
    disk::{Faults, FileSlice},
    testing::SimDisk,
};

use super::model::{Model, Place, batch, flush, small_config};

fn config() -> LogConfig {
    LogConfig { segment_bytes: 8 << 20, ..small_config() }
}

fn append<D: Disk>(log: &mut Log<D>, model: &mut Model, count: usize, fill: u8) {
    let batch = batch(Compression::None, 0, &[vec![fill; 50_000]]);
    for _ in 0..count {
        log.append(std::slice::from_ref(&batch), fill.into(), 1000).unwrap();
        model.append(&batch, fill.into());
    }
}

fn everything<D: Disk>(log: &Log<D>) -> FileSlice {
    match log.reader().slice(0, Offset::MAX, usize::MAX, Residency::Any).unwrap() {
        ReadOutcome::Batches { bytes, .. } => bytes,
        ReadOutcome::Cold => panic!("this read may block"),
    }
}

fn expected(model: &Model) -> Vec<u8> {
    model.batches.iter().flat_map(|batch| batch.bytes.clone()).collect()
}

#[test]
fn slices_keep_their_bytes() {
    // What is kept of the file: nothing, less than one copy step, several.
    for offset in [0, 3, 45] {
        let root = tempfile::tempdir().unwrap();
        let place = Place::prepare(RealDisk::new(), root.path());
        let (mut log, mut model) = (place.create(&config()), Model::default());
        append(&mut log, &mut model, 50, 1);
        let (slice, before) = (everything(&log), expected(&model));

        log.truncate_committed(offset).unwrap();
        model.truncate(offset);
        append(&mut log, &mut model, 10, 2);

        let mut from_file = vec![0; slice.len()];
        slice.copy_front(&mut from_file).unwrap();
        assert!(*slice == before && from_file == before, "truncated at {offset}");
        assert!(*everything(&log) == expected(&model));
        let checkpoint = log.close().unwrap();
        let (log, recovery) = place.open(&config(), Some(checkpoint)).unwrap();
        assert_eq!(recovery.corrupt, []);
        assert!(*everything(&log) == expected(&model));
    }
}

#[test]
fn without_space_for_the_copy_nothing_changes() {
    let disk = SimDisk::new(1);
    let place = Place::prepare(disk.clone(), Path::new("/"));
    let (mut log, mut model) = (place.create(&config()), Model::default());
    append(&mut log, &mut model, 4, 1);
    flush(&mut log).unwrap();
    let used_bytes = disk.used_bytes();
    disk.set_faults(Faults { capacity_bytes: Some(used_bytes + 50_000), ..Faults::default() });

    let refused = log.truncate_committed(3);
    assert!(matches!(&refused, Err(StorageError::Disk(error)) if error.is_full()), "{refused:?}");
    assert!(!log.is_fenced() && *everything(&log) == expected(&model));
    assert_eq!(disk.used_bytes(), used_bytes);

    disk.set_faults(Faults::default());
    log.truncate_committed(3).unwrap();
    assert_eq!(log.log_end_offset(), 3);
}
