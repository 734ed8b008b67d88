//! The reader of a pipe on standard output: whether it has taken what was written, and whether it has
//! closed its end.

#[cfg_attr(target_os = "linux", path = "reader/linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "reader/portable.rs")]
mod platform;

use std::{
    io,
    os::fd::AsFd as _,
    time::{Duration, Instant},
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::{FileType, fstat},
    io::Errno,
};
use tokio::{io::Interest, net::unix::pipe};

use crate::exit::CliError;

/// Pause between two checks of a pipe that cannot signal that it is empty.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// What has become of the bytes written to the pipe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Written {
    /// The reader has taken all of them.
    Taken,
    /// Some are still in the pipe.
    Waiting,
    /// The reader has closed the pipe before it took all of them.
    Abandoned,
}

pub(super) fn is_pipe() -> bool {
    fstat(io::stdout()).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Fifo)
}

/// Blocks until the pipe is empty or closed, at most for `timeout`.
pub(super) fn wait_until_taken(timeout: Duration) -> io::Result<Written> {
    let stdout = io::stdout();
    let deadline = Instant::now() + timeout;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let wait = Timespec::try_from(left).map_err(io::Error::other)?;
        let mut watched = [PollFd::new(&stdout, PollFlags::OUT)];
        match poll(&mut watched, Some(&wait)) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        let events = watched[0].revents();
        if platform::is_empty(stdout.as_fd())? {
            return Ok(Written::Taken);
        }
        if events.intersects(PollFlags::ERR | PollFlags::HUP) {
            return Ok(Written::Abandoned);
        }
        if left.is_zero() {
            return Ok(Written::Waiting);
        }
        if events.contains(PollFlags::OUT) && !platform::make_writable_mean_empty(stdout.as_fd()) {
            std::thread::sleep(CHECK_INTERVAL);
        }
    }
}

/// Returns when the other end of the pipe on standard output is closed. Never returns if standard
/// output is no pipe.
///
/// A write would fail at that point, but a command that follows an idle topic never writes, and
/// `tidemark consume orders | head -1` must exit when `head` does.
pub async fn closed() {
    // Unchecked, because the checked form makes the pipe non-blocking for every process that shares
    // it. Nothing is written through this handle. A regular file cannot be watched and fails here.
    let watched =
        io::stdout().as_fd().try_clone_to_owned().and_then(pipe::Sender::from_owned_fd_unchecked);
    if let Ok(watched) = watched
        && watched.ready(Interest::ERROR).await.is_ok()
    {
        return;
    }
    std::future::pending::<()>().await;
}

/// The error of a command that keeps a group's progress, when its reader has gone.
pub(super) fn closed_error() -> CliError {
    CliError::error(
        "the pipe on standard output was closed; the group keeps the records that were not read from it",
    )
    .with_hint("to take a fixed number of records, use -n instead of `| head`")
}
