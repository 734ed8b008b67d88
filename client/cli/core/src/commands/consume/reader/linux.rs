//! The state of a pipe or a Unix socket, seen from its writing end, on Linux.

use std::{
    ffi::c_int,
    io,
    mem::MaybeUninit,
    os::{
        fd::{AsFd as _, BorrowedFd, OwnedFd},
        unix::net::UnixStream,
    },
    sync::atomic::{AtomicBool, Ordering},
    time::Instant,
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, epoll, poll},
    io::{Errno, fcntl_getfd, ioctl_fionread, retry_on_intr},
    ioctl::{Getter, Opcode, ioctl},
    net::{SendFlags, SocketType, send, sockopt::socket_type},
    param::page_size,
    pipe::fcntl_setpipe_size,
};

use super::Written;

/// The value on x86-64 and ARM.
const SIOCOUTQ: Opcode = 0x5411;

static WAS_STDOUT_CLOSED: AtomicBool = AtomicBool::new(false);

/// Before `main`, the runtime replaces a closed standard output with `/dev/null`, which then looks like one
/// that the user has chosen. This runs earlier.
// SAFETY: the section holds pointers to C functions, and this one needs nothing that the runtime sets up.
#[expect(unsafe_code, reason = "nothing else runs before the runtime starts")]
#[unsafe(link_section = ".init_array")]
#[used]
static INSPECT_STDOUT: extern "C" fn() = inspect_stdout;

extern "C" fn inspect_stdout() {
    WAS_STDOUT_CLOSED.store(fcntl_getfd(io::stdout()).is_err(), Ordering::Relaxed);
}

pub(super) fn was_stdout_closed() -> bool {
    WAS_STDOUT_CLOSED.load(Ordering::Relaxed)
}

/// Whether the reader of a stream socket has shut down its receiving side. That wakes `epoll`, but only a
/// write shows it. An empty one sends nothing on a stream.
pub(super) fn is_shut_down(socket: BorrowedFd<'_>) -> bool {
    socket_type(socket) == Ok(SocketType::STREAM)
        && send(socket, &[], SendFlags::DONTWAIT | SendFlags::NOSIGNAL) == Err(Errno::PIPE)
}

pub(super) fn is_empty(pipe: BorrowedFd<'_>) -> io::Result<bool> {
    Ok(ioctl_fionread(pipe)? == 0)
}

/// Shrinks the pipe to one page: `poll` then reports it as writable only when that page is free. Fails
/// while the pipe holds more.
pub(super) fn make_writable_mean_empty(pipe: BorrowedFd<'_>) -> bool {
    fcntl_setpipe_size(pipe, page_size()).is_ok()
}

/// The writing end of a Unix socket.
#[derive(Debug)]
pub(in super::super) struct Socket {
    stream: UnixStream,
    /// Has an event whenever the kernel frees a buffer of the socket, and when the reader closes it.
    changes: OwnedFd,
}

impl Socket {
    /// `None` for a network socket, which cannot tell what its reader has taken.
    pub(super) fn watch(socket: BorrowedFd<'_>) -> io::Result<Option<Self>> {
        let stream = UnixStream::from(socket.try_clone_to_owned()?);
        match stream.local_addr() {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => return Ok(None),
            address => address?,
        };
        let changes = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let flags = epoll::EventFlags::OUT | epoll::EventFlags::ET;
        epoll::add(&changes, &stream, epoll::EventData::new_u64(0), flags)?;
        Ok(Some(Self { stream, changes }))
    }

    pub(super) fn wait_until_taken(&self, deadline: Instant) -> io::Result<Written> {
        loop {
            // A close frees the unread buffers too, but only after it has set the hang-up. So they were
            // read if there is no hang-up after they are gone. The `ECONNRESET` of a close with unread
            // bytes cannot replace that test: a read by any process that shares the socket clears it.
            let is_shut_down = is_shut_down(self.stream.as_fd());
            let is_empty = self.is_empty()?;
            if self.has_hung_up()? {
                return Ok(Written::Abandoned);
            }
            if is_empty {
                return Ok(Written::Taken);
            }
            if is_shut_down {
                return Ok(Written::Abandoned);
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(Written::Waiting);
            }
            let wait = Timespec::try_from(left).map_err(io::Error::other)?;
            match epoll::wait(&self.changes, &mut [MaybeUninit::uninit()], Some(&wait)) {
                Ok(_) | Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// `SIOCOUTQ` is the memory of the buffers that have unread bytes, which is hundreds of bytes for each.
    /// While the kernel announces that it has freed one, it still counts 1 for it.
    #[expect(unsafe_code, reason = "`SIOCOUTQ` has no safe wrapper")]
    fn is_empty(&self) -> io::Result<bool> {
        // SAFETY: on a socket, this request only writes one `int`.
        let memory = unsafe { ioctl(&self.stream, Getter::<SIOCOUTQ, c_int>::new()) }?;
        Ok(memory <= 1)
    }

    fn has_hung_up(&self) -> io::Result<bool> {
        let mut watched = [PollFd::new(&self.stream, PollFlags::empty())];
        retry_on_intr(|| poll(&mut watched, Some(&Timespec::default())))?;
        Ok(watched[0].revents().intersects(PollFlags::ERR | PollFlags::HUP))
    }
}
