//! The state of a pipe, seen from its writing end, on macOS.

use std::{io, os::fd::BorrowedFd};

/// The size of a pipe is the number of its unread bytes.
pub(super) fn is_empty(pipe: BorrowedFd<'_>) -> io::Result<bool> {
    Ok(rustix::fs::fstat(pipe)?.st_size == 0)
}

/// Always fails, because a pipe cannot be resized.
pub(super) fn make_writable_mean_empty(_pipe: BorrowedFd<'_>) -> bool {
    false
}
