//! The storage layer meets a full file system with errors, never with signals.

use std::{path::Path, process::Command};

use tidemark_storage::disk::{Disk, DiskFile, PAGE_BYTES, RealDisk};

/// Fills a file system of one megabyte to the last page.
#[test]
fn a_full_file_system_causes_errors_and_no_signals() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mounted = SmallFileSystem::mount(dir.path());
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
    fn mount(at: &'a Path) -> Self {
        let status =
            Command::new("mount").args(["-t", "tmpfs", "-o", "size=1m", "tmpfs"]).arg(at).status();
        assert!(status.expect("`mount` runs").success(), "mounting a file system needs root");
        Self { at }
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
