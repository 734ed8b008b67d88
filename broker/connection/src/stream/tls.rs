//! A TLS session with the non-blocking writes that the send queue needs.

use std::{
    io::{self, BufRead, IoSlice, Write},
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, BytesMut};
use rustls::ServerConnection;
use tokio::net::{
    TcpStream,
    tcp::{ReadHalf, WriteHalf},
};
use tokio_util::io::poll_read_buf;

use super::READ_BYTES_MAX;

/// Maximum size of a TLS record, which can only be decrypted once it is complete.
const RECORD_BYTES_MAX: usize = 18 << 10;
/// Maximum encrypted bytes that wait for the socket. Encryption cannot be undone.
pub(crate) const ENCRYPTED_BYTES_MAX: usize = 128 << 10;

/// A session after its handshake, and its socket.
pub struct TlsSession {
    socket: TcpStream,
    session: ServerConnection,
    /// Bytes that were read but not yet decrypted.
    encrypted: BytesMut,
}

impl TlsSession {
    pub fn new(socket: TcpStream, mut session: ServerConnection) -> Self {
        session.set_buffer_limit(Some(ENCRYPTED_BYTES_MAX));
        Self { socket, session, encrypted: BytesMut::new() }
    }

    pub(super) fn socket(&self) -> &TcpStream {
        &self.socket
    }

    pub(super) fn socket_mut(&mut self) -> &mut TcpStream {
        &mut self.socket
    }

    pub(crate) fn owes_bytes(&self) -> bool {
        self.session.wants_write()
    }

    pub(super) fn end(&mut self) {
        self.session.send_close_notify();
        if let Err(error) = self.flush() {
            tracing::trace!(%error, "the peer went before the end of its session was sent");
        }
    }

    pub(super) fn split(&mut self) -> (Reader<'_>, WriteHalf<'_>) {
        let (socket, writer) = self.socket.split();
        (Reader { socket, session: &mut self.session, encrypted: &mut self.encrypted }, writer)
    }

    /// Encrypts as much as the session's buffer limit allows. Returns the number of bytes consumed.
    pub fn encrypt(&mut self, plain: &[u8]) -> io::Result<usize> {
        self.session.writer().write(plain)
    }

    /// Writes as much as the socket accepts without blocking. Returns the number of bytes written.
    pub fn flush(&mut self) -> io::Result<usize> {
        let mut sent = 0;
        while self.session.wants_write() {
            match self.session.write_tls(&mut Unblocked(&self.socket)) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => sent += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(sent)
    }
}

pub(crate) struct Reader<'a> {
    socket: ReadHalf<'a>,
    session: &'a mut ServerConnection,
    encrypted: &'a mut BytesMut,
}

impl Reader<'_> {
    /// Like a plain socket, reads no more than fits into `buffer`, because growing it would copy
    /// the whole request.
    pub(super) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut BytesMut,
    ) -> Poll<io::Result<usize>> {
        buffer.reserve(1);
        let (before, room) = (buffer.len(), buffer.capacity() - buffer.len());
        let mut has_read = false;
        loop {
            // Requests may have arrived together with the end of the handshake.
            let is_open = self.decrypt(buffer)?;
            if self.encrypted.is_empty() {
                // An idle connection holds no buffer.
                *self.encrypted = BytesMut::new();
            } else if has_read {
                // The remainder is about one record, and may have to wait for memory.
                *self.encrypted = BytesMut::from(&self.encrypted[..]);
            }
            if buffer.len() > before || !is_open {
                return Poll::Ready(Ok(buffer.len() - before));
            }
            ready!(self.socket.as_ref().poll_read_ready(context))?;
            let mut encrypted =
                BytesMut::with_capacity(READ_BYTES_MAX.min(room + RECORD_BYTES_MAX));
            if ready!(poll_read_buf(Pin::new(&mut self.socket), context, &mut encrypted))? == 0 {
                return Poll::Ready(Ok(0));
            }
            (*self.encrypted, has_read) = (encrypted, true);
        }
    }

    /// Decrypts until `buffer` is full or the input is exhausted. Returns `false` at end of stream.
    fn decrypt(&mut self, buffer: &mut BytesMut) -> io::Result<bool> {
        while let room @ 1.. = buffer.capacity() - buffer.len() {
            let mut reader = self.session.reader();
            match reader.fill_buf() {
                Ok([]) => return Ok(false),
                Ok(decrypted) => {
                    let count = decrypted.len().min(room);
                    buffer.extend_from_slice(&decrypted[..count]);
                    reader.consume(count);
                }
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                Err(_) if self.encrypted.is_empty() => break,
                Err(_) => {
                    // This consumes a few KiB at a time.
                    self.session.read_tls(&mut self.encrypted.reader())?;
                    self.session.process_new_packets().map_err(io::Error::other)?;
                }
            }
        }
        Ok(true)
    }
}

/// A non-blocking `Write` adapter for a socket.
struct Unblocked<'a>(&'a TcpStream);

impl Write for Unblocked<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::{future::pending, sync::Arc, time::Duration};

    use bytes::Bytes;
    use rustls::{ClientConfig, ServerConfig};
    use tidemark_runtime::{clock::Clock, config::NodeConfig, memory::Memory};
    use tidemark_security::access::{AnonymousAccess, ConnectionSlot};
    use tidemark_tls::{Authority, ClientAuthority, client_config};
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
        sync::mpsc,
    };
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;
    use crate::{
        BufferPool, Closed, Connection, FramingError, Limits, Order, Pending, ProtocolHandler,
        Reply, Started, Stream,
    };

    /// More than the session and the kernel buffer on either side.
    const ECHOED_BYTES: usize = 8 << 20;
    /// Less than a record.
    const FRAME_BYTES: usize = 8 << 10;

    /// Echoes each request.
    struct Echo;

    impl ProtocolHandler for Echo {
        type Request = Bytes;

        fn frame_lengths(&self) -> std::ops::RangeInclusive<usize> {
            0..=FRAME_BYTES
        }

        fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Bytes>, FramingError> {
            Ok((buffer.len() >= FRAME_BYTES).then(|| buffer.split_to(FRAME_BYTES).freeze()))
        }

        fn order(&self, _request: &Bytes) -> Order {
            Order::Beside
        }

        async fn begin(&mut self, request: Bytes) -> Started {
            let reply = Reply::new(
                Bytes::new(),
                request.chunks(1000).map(|part| Bytes::copy_from_slice(part).into()).collect(),
            );
            Started::Reply { held_bytes: request.len(), pending: Pending::Ready(reply) }
        }

        fn knows_peer(&mut self) -> bool {
            true
        }

        fn anonymous_access(&self) -> AnonymousAccess {
            AnonymousAccess::Write
        }

        fn mark_authenticated(&self, _slot: &ConnectionSlot) {}

        fn has_subscriptions(&self) -> bool {
            false
        }

        fn owes_last_pushes(&self) -> bool {
            false
        }
    }

    fn configs() -> (ServerConfig, ClientConfig) {
        let now = Duration::from_millis(u64::try_from(Clock::start().wall_ms()).unwrap());
        let authority = Authority::parse(Authority::generate(now).unwrap().as_bytes()).unwrap();
        let server = authority
            .host_server(&["broker".to_owned()], &ClientAuthority::default(), now)
            .unwrap();
        (server, client_config(authority.trusted_pem().as_bytes()).unwrap())
    }

    #[tokio::test]
    async fn more_than_all_buffers_passes_both_ways_and_the_end_is_told() {
        let (server, client) = configs();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let serving = async move {
            let (socket, _) = listener.accept().await.unwrap();
            let accepted = TlsAcceptor::from(Arc::new(server)).accept(socket).await.unwrap();
            let (socket, session) = accepted.into_inner();
            let session = Stream::Tls(Box::new(TlsSession::new(socket, session)));
            let (_pushes_in, pushes) = mpsc::channel(1);
            let wait_max = Duration::from_secs(20);
            let limits = Limits {
                requests_max: 64,
                memory_bytes_max: 1 << 20,
                send_timeout: wait_max,
                idle_timeout: wait_max,
            };
            let pool = BufferPool::new(Memory::of(&NodeConfig::default()));
            Connection::new(session, BytesMut::new(), Echo, pushes, limits, pool)
                .run(pending())
                .await
        };
        let calling = async move {
            let socket = TcpStream::connect(address).await.unwrap();
            let name = "broker".try_into().unwrap();
            let stream = TlsConnector::from(Arc::new(client)).connect(name, socket).await.unwrap();
            let (mut reader, mut writer) = tokio::io::split(stream);
            let mut sent: Vec<u8> = (0..251).cycle().take(ECHOED_BYTES).collect();
            for frame in sent.chunks_mut(FRAME_BYTES) {
                frame[..4].copy_from_slice(&u32::try_from(FRAME_BYTES - 4).unwrap().to_be_bytes());
            }
            let mut received = Vec::new();
            let writing = async {
                writer.write_all(&sent).await.unwrap();
                writer.shutdown().await.unwrap();
            };
            // This fails unless the server sends `close_notify`.
            let (read, ()) = tokio::join!(reader.read_to_end(&mut received), writing);
            assert_eq!(read.unwrap(), ECHOED_BYTES);
            assert!(received == sent, "the bytes come back as they were");
        };
        let (closed, ()) = tokio::join!(serving, calling);
        assert!(matches!(closed, Closed::ByPeer), "{closed}");
    }
}
