//! A connection's byte stream, in plaintext or over TLS.

mod tls;

use std::{
    io,
    net::Shutdown,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::{BufMut as _, BytesMut};
use socket2::SockRef;
use tidemark_runtime::sandbox::Halves;
use tokio::{
    io::AsyncRead,
    net::{
        TcpStream,
        tcp::{ReadHalf, WriteHalf},
    },
    runtime::Handle,
};
use tokio_util::io::poll_read_buf;

pub(super) use self::tls::ENCRYPTED_BYTES_MAX;
pub use self::tls::TlsSession;
use crate::read_buffer::{READ_BYTES_MAX, read_bytes_max};

/// A connected socket, plain or with TLS after its handshake.
pub enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsSession>),
    /// A simulated connection, whose writes never block.
    Simulated(Halves),
}

impl From<TcpStream> for Stream {
    fn from(socket: TcpStream) -> Self {
        Self::Plain(socket)
    }
}

impl Stream {
    fn socket(&self) -> Option<SockRef<'_>> {
        match self {
            Self::Plain(socket) => Some(socket.into()),
            Self::Tls(session) => Some(session.socket().into()),
            Self::Simulated(_) => None,
        }
    }

    /// Has `runtime` watch the socket, through a new descriptor. Returns the old one.
    pub(super) fn move_to(&mut self, runtime: &Handle) -> io::Result<std::net::TcpStream> {
        let socket = match self {
            Self::Plain(socket) => socket,
            Self::Tls(session) => session.socket_mut(),
            Self::Simulated(_) => return Err(io::ErrorKind::Unsupported.into()),
        };
        let _entered = runtime.enter();
        let moved = TcpStream::from_std(SockRef::from(&*socket).try_clone()?.into())?;
        let old = std::mem::replace(socket, moved).into_std();
        Ok(old.expect("a registered socket can be deregistered"))
    }

    /// Makes the kernel discard unsent bytes instead of retrying.
    pub(super) fn discard_unsent(&self) {
        if let Some(Err(error)) = self.socket().map(|it| it.set_linger(Some(Duration::ZERO))) {
            tracing::debug!(%error, "cannot reset the connection; the kernel keeps sending what is queued");
        }
    }

    /// Makes the peer's next write fail. A peer that reads sees an orderly close first.
    pub(super) fn reset(&self) {
        // The peer may have disconnected already.
        drop(self.socket().map(|socket| socket.shutdown(Shutdown::Write)));
        self.discard_unsent();
    }

    /// The number of unread bytes in the socket, as reported by the kernel.
    pub(super) fn unread_bytes(&self) -> usize {
        let unread = self.socket().and_then(|socket| rustix::io::ioctl_fionread(&*socket).ok());
        unread.map_or(0, |bytes| usize::try_from(bytes).unwrap_or(usize::MAX))
    }

    /// Whether encrypted bytes are waiting for the socket. They need not belong to a response; a
    /// key update also produces some.
    pub(super) fn owes_bytes(&self) -> bool {
        match self {
            Self::Plain(_) | Self::Simulated(_) => false,
            Self::Tls(session) => session.owes_bytes(),
        }
    }

    /// Sends the TLS `close_notify` alert, if the socket accepts it without blocking.
    pub(super) fn end(&mut self) {
        if let Self::Tls(session) = self {
            session.end();
        }
    }

    /// Splits the stream into a reader and a handle that waits for writability.
    pub(super) fn split(&mut self) -> (Reader<'_>, Writer<'_>) {
        match self {
            Self::Plain(socket) => {
                let (reader, writer) = socket.split();
                (Reader::Plain(reader), Writer(Some(writer)))
            }
            Self::Tls(session) => {
                let (reader, writer) = session.split();
                (Reader::Tls(reader), Writer(Some(writer)))
            }
            Self::Simulated((reader, _)) => (Reader::Simulated(reader), Writer(None)),
        }
    }
}

pub(super) enum Reader<'a> {
    Plain(ReadHalf<'a>),
    Tls(tls::Reader<'a>),
    Simulated(&'a mut (dyn AsyncRead + Unpin + Send)),
}

impl Reader<'_> {
    /// Reads from the peer into `buffer`. Returns 0 at end of stream.
    pub(super) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut BytesMut,
    ) -> Poll<io::Result<usize>> {
        match self {
            Self::Plain(reader) => {
                let most = read_bytes_max(buffer.len());
                poll_read_buf(Pin::new(reader), context, &mut buffer.limit(most))
            }
            Self::Tls(reader) => reader.poll_read(context, buffer),
            Self::Simulated(reader) => poll_read_buf(Pin::new(reader), context, buffer),
        }
    }
}

/// Holds `None` if there is no socket to wait for.
pub(super) struct Writer<'a>(Option<WriteHalf<'a>>);

impl Writer<'_> {
    /// Waits until the socket is writable.
    pub(super) async fn writable(&self) -> io::Result<()> {
        let Some(socket) = &self.0 else { return Ok(()) };
        socket.writable().await
    }
}
