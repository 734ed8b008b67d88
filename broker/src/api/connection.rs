//! Serves one connection of HTTP/1.1 or HTTP/2.

use std::{
    convert::Infallible,
    net::SocketAddr,
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};

use axum::body::Body;
use hyper::{
    rt::Executor,
    server::conn::{http1, http2},
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use super::{Api, budget::Ledger};
use crate::{
    access::{Caller, ConnectionSlot},
    broker::Broker,
    connection::Closed,
    process::tasks::{Shutdown, Tasks},
};

/// The protocols that TLS offers, the preferred one first.
pub(crate) const ALPN: [&[u8]; 2] = [b"h2", b"http/1.1"];
/// What a connection of HTTP/2 begins with, and then the methods of HTTP/1.1.
const BEGINNINGS: [&[u8]; 11] = [
    b"PRI ",
    b"GET ",
    b"POST ",
    b"PUT ",
    b"DELETE ",
    b"PATCH ",
    b"HEAD ",
    b"OPTIONS ",
    b"TRACE ",
    b"QUERY ",
    b"CONNECT ",
];

/// Also closes idle connections of HTTP/1.1, later than load balancers do.
const HEADERS_TIMEOUT: Duration = Duration::from_secs(75);
const HEADERS_BYTES_MAX: u32 = 64 << 10;
const STREAMS_MAX: u32 = 100;
/// What a client of HTTP/2 can send ahead of the broker's reading.
const STREAM_WINDOW_BYTES: u32 = 512 << 10;
const CONNECTION_WINDOW_BYTES: u32 = 1 << 20;
const SEND_BUFFER_BYTES: usize = 128 << 10;
/// How long requests in progress may take once a connection is to close.
const CLOSING_TIMEOUT: Duration = Duration::from_secs(1);
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Version {
    Http1,
    Http2,
}

impl Version {
    /// By the first bytes of a connection, however few have arrived.
    pub(crate) fn detect(first: &[u8]) -> Option<Self> {
        // The native protocol's preface begins with `T` too.
        let matches = |it: &&[u8]| {
            !matches!(first, [] | [b'T']) && (first.starts_with(it) || it.starts_with(first))
        };
        let found = BEGINNINGS.iter().rposition(matches)?;
        Some(if found == 0 { Self::Http2 } else { Self::Http1 })
    }
}

pub(crate) type Socket = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// The other end of a connection.
#[derive(Debug)]
pub(super) struct Peer {
    /// By its certificate.
    pub(super) caller: Caller,
    pub(super) is_encrypted: bool,
    pub(super) version: Version,
    pub(super) slot: ConnectionSlot,
    /// Started when the connection is to close.
    pub(super) leave: Shutdown,
    pub(super) ledger: Ledger,
}

impl Peer {
    /// Whether it may send a password, by the rule for SASL/PLAIN.
    pub(super) fn is_private(&self, broker: &Broker) -> bool {
        self.is_encrypted
            || self.caller.peer_ip.to_canonical().is_loopback()
            || broker.config.added.sasl_plain_without_tls
    }
}

/// Runs the streams of a connection, and ends them with it.
#[derive(Clone)]
struct Streams(Tasks, Shutdown);

impl<F: Future<Output: Send> + Send + 'static> Executor<F> for Streams {
    fn execute(&self, stream: F) {
        let closed = self.1.clone();
        self.0.spawn("http-stream", async move { closed.or_stop(stream).await });
    }
}

/// Serves until the connection ends. `None`: it was told to leave.
pub(crate) async fn serve(
    api: &Arc<Api>,
    (socket, version): (Socket, Version),
    (caller, address): (Caller, SocketAddr),
    (leave, slot): (Shutdown, ConnectionSlot),
) -> Option<Closed> {
    let (broker, is_encrypted) = (&api.broker, matches!(socket, Either::Right(_)));
    let ledger = Ledger::new(broker.memory.api.clone());
    let peer = Arc::new(Peer { caller, is_encrypted, version, slot, leave, ledger });
    let shared = (Arc::clone(api), Arc::clone(&peer));
    let service = service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
        let (api, peer) = shared.clone();
        Box::pin(async move {
            let _busy = peer.ledger.busy();
            Ok::<_, Infallible>(api.serve(&peer, request.map(Body::new)).await)
        })
    });
    let (socket, closed) = (TokioIo::new(socket), Shutdown::new());
    let mut connection = pin!(match version {
        Version::Http1 => {
            let mut builder = http1::Builder::new();
            builder
                .timer(TokioTimer::new())
                .header_read_timeout(HEADERS_TIMEOUT)
                .max_buf_size(SEND_BUFFER_BYTES);
            futures_util::future::Either::Left(builder.serve_connection(socket, service))
        }
        Version::Http2 => {
            let mut builder = http2::Builder::new(Streams(broker.tasks.clone(), closed.clone()));
            builder.max_concurrent_streams(STREAMS_MAX).max_header_list_size(HEADERS_BYTES_MAX);
            builder
                .initial_stream_window_size(STREAM_WINDOW_BYTES)
                .max_send_buf_size(SEND_BUFFER_BYTES);
            builder
                .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
                .timer(TokioTimer::new());
            futures_util::future::Either::Right(builder.serve_connection(socket, service))
        }
    });
    let reason = tokio::select! {
        biased;
        ended = erased(connection.as_mut()) => {
            if let Err(error) = ended {
                tracing::debug!(peer = %address, %error, "HTTP connection failed");
            }
            closed.start();
            return Some(Closed::ByPeer);
        }
        () = peer.leave.started() => None,
        reason = watch(broker, &peer.ledger) => Some(reason),
    };
    peer.leave.start();
    match connection.as_mut().as_pin_mut() {
        futures_util::future::Either::Left(it) => it.graceful_shutdown(),
        futures_util::future::Either::Right(it) => it.graceful_shutdown(),
    }
    // However it ends, it is closed next.
    drop(timeout(CLOSING_TIMEOUT, erased(connection)).await);
    closed.start();
    reason
}

/// Incremental builds with Clippy 1.95 crash when they examine the connection's own type.
fn erased<'a>(
    connection: Pin<&'a mut (dyn Future<Output = hyper::Result<()>> + Send + 'a)>,
) -> Pin<&'a mut (dyn Future<Output = hyper::Result<()>> + Send + 'a)> {
    connection
}

/// Returns when the connection holds memory without progress, or has been idle for too long.
async fn watch(broker: &Broker, ledger: &Ledger) -> Closed {
    loop {
        sleep(WATCH_INTERVAL).await;
        if let Some(reason) = ledger.verdict(broker.config.send_timeout, broker.config.idle_timeout)
        {
            return reason;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_methods_of_http_are_taken_for_it() {
        for first in [&b"G"[..], b"P", b"POST /v1", b"OPTIONS / HTTP/1.1"] {
            assert_eq!(Version::detect(first), Some(Version::Http1), "{}", first.escape_ascii());
        }
        assert_eq!(Version::detect(b"PRI * HTTP/2.0"), Some(Version::Http2));
        for first in [&b""[..], b"T", b"TIDE", b"PROXY TCP4", b"GETS", b"\0\0\0\x10"] {
            assert_eq!(Version::detect(first), None, "{}", first.escape_ascii());
        }
    }
}
