//! The start of a connection: detects TLS and the protocol, and identifies the peer.

use std::{net::SocketAddr, time::Duration};

use bytes::BytesMut;
use tidemark_connection::{LOGIN_STEP_TIMEOUT, Stream, TlsSession};
use tidemark_http::connection::{ALPN, Socket, Version};
use tidemark_native::{HandshakeError, exchange_prefaces};
use tidemark_security::{
    access::Identity,
    tls::{TLS_FIRST_BYTE, Tls},
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt, AsyncWrite},
    net::TcpStream,
    time::{Instant, error::Elapsed, timeout, timeout_at},
};
use tokio_util::either::Either;

/// The largest first byte of a Kafka request. It is the top byte of a length, and
/// `max_kafka_request_bytes` is at most 256 MiB.
const KAFKA_FIRST_BYTE_MAX: u8 = 16;
/// How the headers of the PROXY protocol begin, in versions 1 and 2. The second looks like the length of a Kafka request.
/// A proxy sends its header in one segment.
const PROXY_SIGNATURES: [&[u8]; 2] = [b"PROXY ", b"\r\n\r\n\0\r\nQUIT\n"];
const PROXY_REFUSAL: &str = "the connection began with a PROXY protocol header, which is not supported; turn the PROXY \
                             protocol off in the load balancer";
/// The timeout for the rest of the native preface.
const GREETING_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for a TLS handshake and the first bytes after it. Handshakes are slow when many
/// clients reconnect at once, and a short timeout would make them all start over.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// The size of the first read after the handshake.
const READ_BYTES: usize = 4 << 10;

/// A connection that uses the native or the Kafka protocol.
pub(crate) struct Greeted {
    pub(crate) stream: Stream,
    pub(crate) protocol: Protocol,
    /// The bytes of the first request that were read during detection.
    pub(crate) received: BytesMut,
    pub(crate) identity: Identity,
}

/// A connection whose protocol has been detected.
pub(super) enum Opened {
    Framed(Greeted),
    Http(Socket, Version, Identity),
}

/// The framed protocol of a connection.
pub(crate) enum Protocol {
    Native,
    Kafka,
}

/// Detects the protocol from the first byte, and again inside TLS. Fails with `Elapsed` if the
/// client is too slow.
///
/// `silence` returns how long a client may wait before it sends its first byte, or `None` if it must be prompt. The
/// answer may change during the wait. Connection pools connect long before they have a request.
pub(super) async fn begin(
    socket: TcpStream,
    tls: Option<&Tls>,
    serves_http: bool,
    reached: SocketAddr,
    silence: impl Fn(&Identity) -> Option<Duration>,
) -> Result<Result<Opened, HandshakeError>, Elapsed> {
    let mut first = [0; PROXY_SIGNATURES[1].len()];
    let began = Instant::now();
    let deadline = || began + silence(&Identity::Anonymous).unwrap_or(LOGIN_STEP_TIMEOUT);
    let peeked = loop {
        let look_at = deadline().min(Instant::now() + LOGIN_STEP_TIMEOUT);
        match timeout_at(look_at, socket.peek(&mut first)).await {
            Err(_elapsed) if Instant::now() < deadline() => {}
            peeked => break peeked?,
        }
    };
    let first = match peeked {
        Ok(count) if PROXY_SIGNATURES.iter().any(|it| first[..count].starts_with(it)) => {
            return Ok(Err(HandshakeError::Preface(PROXY_REFUSAL.to_owned())));
        }
        Ok(count) => &first[..count],
        Err(error) => return Ok(Err(error.into())),
    };
    if let Some(version) = Version::detect(first).filter(|_| serves_http) {
        return Ok(Ok(Opened::Http(Either::Left(socket), version, Identity::Anonymous)));
    }
    match (first.first().copied(), tls) {
        (Some(TLS_FIRST_BYTE), Some(tls)) => {
            begin_secure(socket, tls, serves_http, reached, silence).await
        }
        (Some(TLS_FIRST_BYTE), None) => Ok(Err(HandshakeError::TlsIsOff)),
        (first, _) => {
            Ok(timeout(GREETING_TIMEOUT, begin_plain(socket, first)).await?.map(Opened::Framed))
        }
    }
}

/// A Kafka request begins with its length, which is too small for its top byte to be a letter.
/// Native clients get a handshake.
async fn begin_plain(mut socket: TcpStream, first: Option<u8>) -> Result<Greeted, HandshakeError> {
    let (protocol, received) = if first.is_some_and(|first| first <= KAFKA_FIRST_BYTE_MAX) {
        (Protocol::Kafka, BytesMut::new())
    } else {
        (Protocol::Native, exchange_prefaces(&mut socket, BytesMut::new()).await?)
    };
    Ok(Greeted { stream: socket.into(), protocol, received, identity: Identity::Anonymous })
}

async fn begin_secure(
    socket: TcpStream,
    tls: &Tls,
    serves_http: bool,
    reached: SocketAddr,
    silence: impl Fn(&Identity) -> Option<Duration>,
) -> Result<Result<Opened, HandshakeError>, Elapsed> {
    let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
    let accepting = tls.accept_with(socket, reached, if serves_http { &ALPN } else { &[] });
    let (mut stream, identity) = match timeout_at(deadline, accepting).await? {
        Ok(accepted) => accepted,
        Err(error) => return Ok(Err(HandshakeError::Tls(error))),
    };
    let deadline =
        silence(&identity).map_or(deadline, |silence| deadline.max(Instant::now() + silence));
    match timeout_at(deadline, stream.fill_buf()).await?.map(Version::detect) {
        Ok(Some(version)) if serves_http => {
            return Ok(Ok(Opened::Http(Either::Right(Box::new(stream)), version, identity)));
        }
        Ok(_) => {}
        Err(error) => return Ok(Err(error.into())),
    }
    let detected = timeout_at(deadline, detect(&mut stream)).await?;
    let (socket, session) = stream.into_inner();
    let stream = Stream::Tls(Box::new(TlsSession::new(socket, session)));
    Ok(detected.map(|(protocol, received)| {
        Opened::Framed(Greeted { stream, protocol, received, identity })
    }))
}

/// Detects the protocol on a stream that cannot peek. Also returns the bytes that it has read of
/// the first request.
pub(crate) async fn detect(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> Result<(Protocol, BytesMut), HandshakeError> {
    let mut received = BytesMut::with_capacity(READ_BYTES);
    if stream.read_buf(&mut received).await? == 0 {
        return Err(std::io::Error::from(std::io::ErrorKind::UnexpectedEof).into());
    }
    if received[0] <= KAFKA_FIRST_BYTE_MAX {
        return Ok((Protocol::Kafka, received));
    }
    Ok((Protocol::Native, exchange_prefaces(stream, received).await?))
}
