//! Measures a process's resource usage.

use std::{fs, io, io::Write, path::Path};

use nix::{time::clock_getcpuclockid, unistd::Pid};

/// User and system time of all threads of a process since it started, in seconds.
///
/// # Errors
/// If the process has ended.
pub fn cpu_seconds(pid: u32) -> io::Result<f64> {
    // `/proc` counts hundredths of a second, and sending a gigabyte takes only a few.
    let clock = clock_getcpuclockid(Pid::from_raw(pid.cast_signed()))?;
    Ok(std::time::Duration::from(clock.now()?).as_secs_f64())
}

/// Anonymous RSS: resident memory that is not file-backed, so the kernel cannot drop it.
///
/// # Errors
/// If the process has ended.
pub fn own_memory_bytes(pid: u32) -> io::Result<u64> {
    status_bytes(pid, "RssAnon:")
}

/// Resident memory, with mapped files.
///
/// # Errors
/// If the process has ended.
pub fn resident_bytes(pid: u32) -> io::Result<u64> {
    status_bytes(pid, "VmRSS:")
}

/// Whether the process has deleted a segment and has yet to give its space back.
///
/// # Errors
/// If the process has ended.
pub fn holds_deleted_segment(pid: u32) -> io::Result<bool> {
    let files = fs::read_dir(format!("/proc/{pid}/fd"))?.flatten();
    let mut paths = files.filter_map(|file| fs::read_link(file.path()).ok());
    Ok(paths.any(|path| path.to_string_lossy().ends_with(".log (deleted)")))
}

/// Writes a file of so many bytes in `dir`, and deletes it before it reaches the disk.
///
/// A virtual machine returns free memory to its host, and writing to such pages takes four times
/// the CPU time. Only a file warms the pages that the next file gets: anonymous memory is allocated
/// from different pages.
pub fn warm_page_cache(dir: &Path, bytes: u64) -> io::Result<()> {
    let (mut file, piece) = (tempfile::tempfile_in(dir)?, vec![1_u8; 64 << 10]);
    (0..bytes.div_ceil(piece.len() as u64)).try_for_each(|_| file.write_all(&piece))
}

fn status_bytes(pid: u32, name: &str) -> io::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    let kib = line.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
    kib.map(|kib| kib << 10).ok_or_else(|| io::Error::other(format!("no {name} in /proc")))
}
