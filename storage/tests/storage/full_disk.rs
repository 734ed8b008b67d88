//! A full file system causes errors, never signals. The test that fills one needs root, and is in
//! `tests/interop/storage/full_file_system.rs`.

use tidemark_storage::disk::{Disk, DiskFile, PAGE_BYTES, RealDisk};

/// Uses `/dev/shm`, a memory file system that every Linux has. It refuses an allocation larger than
/// itself at once, so that the test needs no privileges and does not fill the machine's disk.
#[test]
fn an_allocation_larger_than_the_file_system_is_refused_and_changes_nothing() {
    let dir = tempfile::tempdir_in("/dev/shm").expect("a directory in shared memory");
    let disk = RealDisk::new();
    let too_much = disk.space(dir.path()).expect("space").total_bytes + (1 << 30);
    let path = dir.path().join("a");
    assert!(disk.create(&path, too_much, too_much).expect_err("create").is_full());
    assert!(!disk.exists(&path).expect("look up"), "no half-made file is left");

    let file = disk.create(&path, PAGE_BYTES, too_much).expect("create");
    assert!(file.grow(too_much).expect_err("grow").is_full());
    assert_eq!(file.len(), PAGE_BYTES);
    file.write_at(0, b"still writable").expect("write");
    file.grow(2 * PAGE_BYTES).expect("a smaller step fits");
    assert_eq!(file.slice(0..14), b"still writable"[..]);
}
