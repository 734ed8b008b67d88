//! The state of a pipe, seen from its writing end, on macOS.

use std::{io, os::fd::BorrowedFd, time::Instant};

use super::Written;

/// The size of a pipe is the number of its unread bytes.
pub(super) fn is_empty(pipe: BorrowedFd<'_>) -> io::Result<bool> {
    Ok(rustix::fs::fstat(pipe)?.st_size == 0)
}

/// Always fails, because a pipe cannot be resized.
pub(super) fn make_writable_mean_empty(_pipe: BorrowedFd<'_>) -> bool {
    false
}

/// Unknown: the runtime has replaced a closed standard output with `/dev/null`.
pub(super) fn was_stdout_closed() -> bool {
    false
}

/// Unknown until the next write.
pub(super) fn is_shut_down(_socket: BorrowedFd<'_>) -> bool {
    false
}

/// No socket can be watched: written bytes go straight to the buffer of its other end.
#[derive(Debug)]
pub(in super::super) enum Socket {}

impl Socket {
    #[expect(clippy::unnecessary_wraps, reason = "it can fail on Linux")]
    pub(super) fn watch(_socket: BorrowedFd<'_>) -> io::Result<Option<Self>> {
        Ok(None)
    }

    pub(super) fn wait_until_taken(&self, _deadline: Instant) -> io::Result<Written> {
        match *self {}
    }
}
