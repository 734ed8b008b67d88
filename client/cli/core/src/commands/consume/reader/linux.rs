//! The state of a pipe, seen from its writing end, on Linux.

use std::{io, os::fd::BorrowedFd};

use rustix::{io::ioctl_fionread, param::page_size, pipe::fcntl_setpipe_size};

pub(super) fn is_empty(pipe: BorrowedFd<'_>) -> io::Result<bool> {
    Ok(ioctl_fionread(pipe)? == 0)
}

/// Shrinks the pipe to one page: `poll` then reports it as writable only when that page is free. Fails
/// while the pipe holds more.
pub(super) fn make_writable_mean_empty(pipe: BorrowedFd<'_>) -> bool {
    fcntl_setpipe_size(pipe, page_size()).is_ok()
}
