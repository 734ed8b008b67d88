//! Disks that can lose power: file systems in image files, mounted through a loop device.
//!
//! A copy of the image, taken while its broker is stopped, is what a disk would hold after a power
//! loss at that moment: fsynced data is present, and unsynced data exists only in the mounted file
//! system's page cache. Requires root, `mkfs.ext4`, `losetup` and `mount`. Kernel writeback must
//! not persist the data first: it leaves dirty pages alone for thirty seconds
//! (`vm.dirty_expire_centisecs`), and the journal is configured to wait longer.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};

/// The long commit interval means that only an fsync commits ext4's journal.
pub const MOUNT_OPTIONS: &str = "loop,commit=300";
/// How long the kernel may take to release an image after its last process has exited.
const TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Creates a directory for images, in shared memory if possible, because the images themselves need
/// not be durable.
pub fn folder() -> Result<tempfile::TempDir> {
    let shared_memory = Path::new("/dev/shm");
    if shared_memory.is_dir() {
        return Ok(tempfile::tempdir_in(shared_memory)?);
    }
    Ok(tempfile::tempdir()?)
}

/// An image file that contains an ext4 file system.
#[derive(Clone, Debug)]
pub struct Image {
    path: PathBuf,
    /// How many times it has lost power.
    losses: u64,
}

impl Image {
    /// Creates `<stem>.0` with an empty file system of this size.
    pub fn create(stem: &Path, mib: u64) -> Result<Self> {
        let image = Self { path: stem.with_extension("0"), losses: 0 };
        image.format(mib)?;
        Ok(image)
    }

    /// Replaces the image's contents with an empty file system.
    pub fn format(&self, mib: u64) -> Result<()> {
        let file = File::create(&self.path)?;
        file.set_len(mib << 20)?;
        let mut command = Command::new("mkfs.ext4");
        run(command.args(["-q", "-F", "-b", "4096"]).arg(&self.path))
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Copies the image without the data that is still in the page cache. Pause the broker that
    /// writes to it first. The old image stays until [`Image::remove`].
    pub fn lose_power(&self) -> Result<Self> {
        let losses = self.losses + 1;
        let path = self.path.with_extension(losses.to_string());
        let mut command = Command::new("cp");
        run(command.arg("--sparse=always").arg(&self.path).arg(&path))?;
        Ok(Self { path, losses })
    }

    /// Waits until no loop device uses the image. The kernel unmounts it some time after the last
    /// process in its mount namespace has exited.
    pub fn await_released(&self) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let output = Command::new("losetup").arg("-j").arg(&self.path).output()?;
            if output.stdout.is_empty() {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "{} is still in use", self.path.display());
            thread::sleep(POLL_INTERVAL);
        }
    }

    pub fn remove(&self) -> Result<()> {
        Ok(fs::remove_file(&self.path)?)
    }
}

/// Checks that the emulation works on this machine: a copy of an image must contain the fsynced
/// data, and not the unsynced data.
pub fn prove() -> Result<()> {
    let dir = folder()?;
    let (mount, image) = (dir.path().join("mount"), Image::create(&dir.path().join("proof"), 64)?);
    fs::create_dir(&mount)?;
    let copy = dir.path().join("copy");
    let script = "mount -o \"$1\" \"$2\" \"$3\" && cd \"$3\" && echo kept >flushed && sync . flushed \
                  && echo lost >unflushed && cp --sparse=always \"$2\" \"$4\" && cd / && umount \"$3\"";
    let mut write = Command::new("unshare");
    write.args(["-m", "sh", "-c", script, "sh", MOUNT_OPTIONS]).arg(image.path());
    run(write.arg(&mount).arg(&copy))?;
    let script = "mount -o loop \"$1\" \"$2\" && cd \"$2\" && cat flushed && cat unflushed 2>/dev/null; cd /";
    let mut look = Command::new("unshare");
    look.args(["-m", "sh", "-c", script, "sh"]).arg(&copy).arg(&mount);
    let seen = look.output()?;
    let text = String::from_utf8_lossy(&seen.stdout);
    ensure!(
        text == "kept\n",
        "the copy does not have exactly the fsynced data: {text:?} {:?}",
        String::from_utf8_lossy(&seen.stderr)
    );
    Ok(())
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("run {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
