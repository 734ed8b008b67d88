//! A connection's byte stream, either plaintext or TLS.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{
        TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
};
#[cfg(feature = "tls")]
use {
    super::Socket,
    std::sync::Arc,
    tokio::io::{ReadHalf, WriteHalf},
    tokio_rustls::client::TlsStream,
};

/// A connected socket, plain or with TLS after its handshake.
#[derive(Debug)]
pub(super) enum Stream {
    Plain(TcpStream),
    #[cfg(feature = "tls")]
    Tls {
        stream: Box<TlsStream<Socket>>,
        socket: Arc<TcpStream>,
    },
}

pub(super) enum Reader {
    Plain(OwnedReadHalf),
    #[cfg(feature = "tls")]
    Tls(ReadHalf<TlsStream<Socket>>),
}

pub(super) enum Writer {
    Plain(OwnedWriteHalf),
    #[cfg(feature = "tls")]
    Tls {
        stream: WriteHalf<TlsStream<Socket>>,
        socket: Arc<TcpStream>,
    },
}

impl Stream {
    pub(super) fn split(self) -> (Reader, Writer) {
        match self {
            Self::Plain(stream) => {
                let (reader, writer) = stream.into_split();
                (Reader::Plain(reader), Writer::Plain(writer))
            }
            #[cfg(feature = "tls")]
            Self::Tls { stream, socket } => {
                let (reader, writer) = tokio::io::split(*stream);
                (Reader::Tls(reader), Writer::Tls { stream: writer, socket })
            }
        }
    }
}

impl Writer {
    /// Closes with a reset: what the kernel has not sent yet is never sent.
    pub(super) fn reset(self) {
        let socket = match &self {
            Self::Plain(writer) => writer.as_ref(),
            #[cfg(feature = "tls")]
            Self::Tls { socket, .. } => socket,
        };
        if let Err(error) = socket.set_zero_linger() {
            tracing::debug!(%error, "cannot close a connection with a reset");
        }
        match self {
            Self::Plain(writer) => writer.forget(),
            #[cfg(feature = "tls")]
            Self::Tls { .. } => {}
        }
    }
}

impl AsyncRead for Reader {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(reader) => Pin::new(reader).poll_read(context, buffer),
            #[cfg(feature = "tls")]
            Self::Tls(reader) => Pin::new(reader).poll_read(context, buffer),
        }
    }
}

/// Calls the same method of what is inside.
macro_rules! inside {
    ($self:ident, $method:ident($($argument:expr),*)) => {
        match $self.get_mut() {
            Writer::Plain(writer) => Pin::new(writer).$method($($argument),*),
            #[cfg(feature = "tls")]
            Writer::Tls { stream, .. } => Pin::new(stream).$method($($argument),*),
        }
    };
}

impl AsyncWrite for Writer {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        inside!(self, poll_write(context, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        inside!(self, poll_write_vectored(context, slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        inside!(self, poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        inside!(self, poll_shutdown(context))
    }
}
