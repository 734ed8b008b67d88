//! A full file system causes errors, never signals.

use std::{path::Path, process::Command};

use tidemark_storage::disk::{Disk, DiskFile, PAGE_BYTES, RealDisk};
use tidemark_tidy::privileges::skip_without_root;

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

/// Fills a file system of one megabyte to the last page.
#[test]
fn a_full_file_system_causes_errors_and_no_signals() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(mounted) = SmallFileSystem::mount(dir.path()) else {
        return skip_without_root("mount a small file system");
    };
    let disk = RealDisk::new();
    let path = dir.path().join("a");
    let file = disk.create(&path, PAGE_BYTES, 64 << 20).expect("create");
    let mut len = file.len();
    let refused = loop {
        match file.grow(len + 16 * PAGE_BYTES) {
            Ok(()) => {
                len = file.len();
                let page = vec![1; usize::try_from(PAGE_BYTES).expect("small")];
                for at in (0..len).step_by(page.len()) {
                    file.write_at(at, &page).expect("write");
                }
            }
            Err(error) => break error,
        }
    };
    assert!(refused.is_full(), "{refused}");
    assert_eq!(file.len(), len);
    file.sync(0..len).expect("sync");
    assert!(file.slice(0..len).iter().all(|byte| *byte == 1));

    // Only another program can have made a hole in a file. Writing to it must cause an error and no
    // signal.
    let sparse = dir.path().join("sparse");
    std::fs::File::create(&sparse).and_then(|file| file.set_len(4 << 20)).expect("a sparse file");
    let sparse = disk.open(&sparse, 0).expect("open");
    let whole = vec![1; 4 << 20];
    assert!(sparse.write_at(0, &whole).expect_err("there is no space for it").is_full());

    disk.unlink(&path).expect("deleting works on a full disk");
    drop(file);
    drop(disk.create(&path, 16 * PAGE_BYTES, 16 * PAGE_BYTES).expect("space came back"));
    drop(sparse);
    drop(mounted);
}

struct SmallFileSystem<'a> {
    at: &'a Path,
}

impl<'a> SmallFileSystem<'a> {
    fn mount(at: &'a Path) -> Option<Self> {
        let status = Command::new("mount")
            .args(["-t", "tmpfs", "-o", "size=1m", "tmpfs"])
            .arg(at)
            .stderr(std::process::Stdio::null())
            .status()
            .ok()?;
        status.success().then_some(Self { at })
    }
}

impl Drop for SmallFileSystem<'_> {
    fn drop(&mut self) {
        // Unmount lazily, because a failing test may still have files open, and its message is more
        // important.
        let status = Command::new("umount").arg("--lazy").arg(self.at).status();
        let unmounted = status.is_ok_and(|status| status.success());
        assert!(unmounted || std::thread::panicking(), "the file system stays mounted");
    }
}
