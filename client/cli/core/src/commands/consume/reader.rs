//! The reader of a pipe or a Unix socket on standard output: whether it has taken what was written, and
//! whether it has closed its end.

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
    fs::{FileType, OFlags, fcntl_getfl, fstat},
    io::Errno,
};
use tokio::{io::Interest, net::unix::pipe};

use crate::exit::CliError;

/// Pause between two checks of a pipe that cannot signal that it is empty.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// What has become of the bytes written to standard output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Written {
    /// The reader has taken all of them.
    Taken,
    /// Some are still in the kernel's buffer.
    Waiting,
    /// The reader has closed its end, and is not known to have taken all of them.
    Abandoned,
}

/// A standard output that holds written bytes until another process takes them.
#[derive(Debug)]
pub(super) enum Channel {
    Pipe,
    /// A Unix socket, which Node.js and systemd give their children in place of a pipe.
    Socket(platform::Socket),
}

impl Channel {
    /// `None`: a file or a terminal, which has a record once it is written. Refuses a socket that hides what
    /// its reader has taken, because a reader that failed would lose the records in its buffers.
    pub(super) fn of_stdout() -> Result<Option<Self>, CliError> {
        match stdout_type().map_err(|error| unwatchable(&error))? {
            FileType::Fifo => Ok(Some(Self::Pipe)),
            FileType::Socket => match platform::Socket::watch(io::stdout().as_fd()) {
                Ok(Some(socket)) => Ok(Some(Self::Socket(socket))),
                Ok(None) => Err(opaque_socket_error()),
                Err(error) => Err(unwatchable(&error)),
            },
            _ => Ok(None),
        }
    }

    /// Blocks until the channel is empty or closed, at most for `timeout`.
    pub(super) fn wait_until_taken(&self, timeout: Duration) -> io::Result<Written> {
        let deadline = Instant::now() + timeout;
        match self {
            Self::Pipe => wait_for_pipe(deadline),
            Self::Socket(socket) => socket.wait_until_taken(deadline),
        }
    }
}

fn stdout_type() -> io::Result<FileType> {
    Ok(FileType::from_raw_mode(fstat(io::stdout())?.st_mode))
}

fn wait_for_pipe(deadline: Instant) -> io::Result<Written> {
    let stdout = io::stdout();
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

/// Fails if standard output is not open for writing. [`io::Stdout`] reports such writes as successful.
pub fn check_stdout() -> io::Result<()> {
    let is_writable = fcntl_getfl(io::stdout())?.intersects(OFlags::WRONLY | OFlags::RDWR);
    if is_writable && !platform::was_stdout_closed() {
        Ok(())
    } else {
        Err(io::Error::other("it is not open for writing"))
    }
}

/// Returns when the other end of the pipe or socket on standard output is closed. Never returns if
/// standard output is a file.
///
/// A write would fail at that point, but a command that follows an idle topic never writes, and
/// `tidemark consume orders | head -1` must exit when `head` does.
pub async fn closed() {
    // Unchecked, because the checked form makes the pipe non-blocking for every process that shares
    // it. Nothing is written through this handle. A regular file cannot be watched and fails here.
    let watched =
        io::stdout().as_fd().try_clone_to_owned().and_then(pipe::Sender::from_owned_fd_unchecked);
    if let Ok(watched) = watched {
        // A socket that is closed without unread bytes reports a hang-up, and no error.
        while let Ok(ready) = watched.ready(Interest::WRITABLE | Interest::ERROR).await {
            if ready.is_error() || ready.is_write_closed() {
                return;
            }
            // Forgets the readiness, so that the next turn waits for a change.
            let shut_down = watched.try_io(|| {
                let is_shut_down = platform::is_shut_down(watched.as_fd());
                if is_shut_down { Ok(()) } else { Err(io::ErrorKind::WouldBlock.into()) }
            });
            if shut_down.is_ok() {
                return;
            }
        }
    }
    std::future::pending::<()>().await;
}

pub(super) fn unwatchable(error: &io::Error) -> CliError {
    CliError::error(format!("cannot watch the reader of standard output: {error}"))
}

fn opaque_socket_error() -> CliError {
    CliError::error(
        "standard output is a socket that does not tell which records its reader has taken, so the \
         group could lose records; nothing was consumed",
    )
    .with_hint("write to a file or a pipe, use --exec with --queue, or use a client library")
}

/// The error of a command that keeps a group's progress, when its reader has gone.
pub(super) fn closed_error() -> CliError {
    if matches!(stdout_type(), Ok(FileType::Socket)) {
        return CliError::error(
            "the socket on standard output was closed; the group keeps the records that are not known \
             to be read, so one that was read just before the close may be delivered again",
        )
        .with_hint(
            "take a fixed number of records with -n, and close it only after the end of the output",
        );
    }
    CliError::error(
        "the pipe on standard output was closed; the group keeps the records that were not read from it",
    )
    .with_hint("to take a fixed number of records, use -n instead of `| head`, and read to the end")
}
