//! The real and the simulated disk pass the same test suite.

use std::{
    path::PathBuf,
    time::{Duration, UNIX_EPOCH},
};

use tidemark_storage::{
    Disk,
    disk::RealDisk,
    testing::{SimDisk, suite},
};

#[test]
fn real_disk_passes_the_suite() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let count = std::cell::Cell::new(0);
    suite(|| {
        count.set(count.get() + 1);
        let dir = root.path().join(count.get().to_string());
        std::fs::create_dir(&dir).expect("a fresh directory");
        (RealDisk::new(), dir)
    });
}

#[test]
fn real_files_have_the_time_of_their_last_change() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let (disk, path) = (RealDisk::new(), root.path().join("a"));
    disk.write_file(&path, b"content").expect("write");
    let modified = Duration::from_millis(disk.modified_ms(&path).expect("look up"));
    let beside = root.path().join("b");
    std::fs::write(&beside, b"written just after").expect("write");
    let beside = std::fs::metadata(&beside).and_then(|it| it.modified()).expect("look up");
    let beside = beside.duration_since(UNIX_EPOCH).expect("a clock that is set");
    assert!(beside.abs_diff(modified) < Duration::from_mins(1), "{modified:?}, {beside:?}");
}

#[test]
fn simulated_disk_passes_the_suite() {
    suite(|| (SimDisk::new(1), PathBuf::from("/")));
}
