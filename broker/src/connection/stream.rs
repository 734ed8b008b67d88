//! The bytes of a connection: as they are on the network, or encrypted there.

mod tls;

use bytes::{BufMut as _, BytesMut};
use tokio::{
    io::AsyncReadExt,
    net::{
        TcpStream,
        tcp::{ReadHalf, WriteHalf},
    },
};

pub(super) use self::tls::ENCRYPTED_BYTES_MAX;
pub(crate) use self::tls::TlsSession;
use super::read_size::READ_BYTES_MAX;

/// A connected socket, plain or with TLS after its handshake.
pub(crate) enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsSession>),
}

impl From<TcpStream> for Stream {
    fn from(socket: TcpStream) -> Self {
        Self::Plain(socket)
    }
}

impl Stream {
    pub(super) fn socket(&self) -> &TcpStream {
        match self {
            Self::Plain(socket) => socket,
            Self::Tls(session) => session.socket(),
        }
    }

    /// Whether encrypted bytes wait for the socket. They may have no reply behind them, as when a
    /// peer renews its keys.
    pub(super) fn owes_bytes(&self) -> bool {
        match self {
            Self::Plain(_) => false,
            Self::Tls(session) => session.owes_bytes(),
        }
    }

    /// Tells the peer that the connection ends here and was not cut, as far as the socket takes
    /// that at once.
    pub(super) fn end(&mut self) {
        if let Self::Tls(session) = self {
            session.end();
        }
    }

    /// One side to read, one to wait until the socket takes bytes.
    pub(super) fn split(&mut self) -> (Reader<'_>, WriteHalf<'_>) {
        match self {
            Self::Plain(socket) => {
                let (reader, writer) = socket.split();
                (Reader::Plain(reader), writer)
            }
            Self::Tls(session) => {
                let (reader, writer) = session.split();
                (Reader::Tls(reader), writer)
            }
        }
    }
}

pub(super) enum Reader<'a> {
    Plain(ReadHalf<'a>),
    Tls(tls::Reader<'a>),
}

impl Reader<'_> {
    /// Appends what the peer has sent. 0: it has closed its side. Dropping the future loses nothing.
    pub(super) async fn read_buf(&mut self, buffer: &mut BytesMut) -> std::io::Result<usize> {
        match self {
            Self::Plain(reader) => reader.read_buf(&mut buffer.limit(READ_BYTES_MAX)).await,
            Self::Tls(reader) => reader.read_buf(buffer).await,
        }
    }
}
