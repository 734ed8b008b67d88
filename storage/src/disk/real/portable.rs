//! Replaces `linux.rs` on other operating systems. Each call fails as it does on a Linux kernel or
//! file system that lacks it, so the callers use the same fallbacks as there.

use std::{fs::File, io};

use memmap2::MmapRaw;
use rustix::io::Errno;

pub(crate) const UNREADABLE_CODES: &[Errno] = &[Errno::IO, Errno::FAULT, Errno::BADMSG];

pub(super) fn cached_pages(_file: &File, _offset: u64, _len: u64) -> io::Result<u64> {
    Err(Errno::NOSYS.into())
}

pub(super) fn begin_write_back(_file: &File, _offset: u64, _len: u64) {}

#[expect(clippy::unnecessary_wraps, reason = "it can fail on Linux")]
pub(super) fn write_back(_file: &File, _offset: u64, _len: u64) -> io::Result<()> {
    Ok(())
}

pub(super) fn fallocate(_file: &File, _from: u64, _to: u64) -> Result<(), Errno> {
    Err(Errno::NOSYS)
}

pub(super) fn populate_read(_map: &MmapRaw, _start: usize, _len: usize) -> io::Result<()> {
    Err(Errno::INVAL.into())
}

pub(super) fn open_direct(_file: &File) -> Option<File> {
    None
}

#[expect(clippy::unnecessary_wraps, reason = "it can fail on Linux")]
pub(super) fn file_system(_file: &File) -> io::Result<String> {
    Ok("unknown".to_owned())
}

pub(super) fn try_sendfile(_file: &File) -> io::Result<()> {
    Err(Errno::NOSYS.into())
}
