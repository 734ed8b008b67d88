//! Serves one connection of HTTP/1.1 or HTTP/2.

use std::{
    convert::Infallible,
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};

use axum::{
    body::Body,
    http::{Request, Response},
};
use futures_util::future::BoxFuture;
use hyper::{
    rt::Executor,
    server::conn::{http1, http2},
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use tidemark_connection::Closed;
use tidemark_runtime::tasks::{Shutdown, Tasks};
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use crate::{Peer, budget::Ledger};

/// The protocols that TLS offers, the preferred one first.
pub const ALPN: [&[u8]; 2] = [b"h2", b"http/1.1"];
/// The start of the HTTP/2 preface, followed by the methods of HTTP/1.1.
const PREFIXES: [&[u8]; 11] = [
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

const HEADERS_BYTES_MAX: u32 = 64 << 10;
const STREAMS_MAX: u32 = 100;
/// What a client of HTTP/2 can send ahead of the broker's reading.
const STREAM_WINDOW_BYTES: u32 = 512 << 10;
const CONNECTION_WINDOW_BYTES: u32 = 1 << 20;
const SEND_BUFFER_BYTES: usize = 128 << 10;
/// How long requests in progress may still take after their connection has timed out.
const TIMED_OUT_GRACE: Duration = Duration::from_secs(1);
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    Http1,
    Http2,
}

impl Version {
    /// Detects the version from the first bytes of a connection, however few have arrived.
    pub fn detect(first: &[u8]) -> Option<Self> {
        // The native protocol's preface begins with `T` too.
        let matches = |it: &&[u8]| {
            !matches!(first, [] | [b'T']) && (first.starts_with(it) || it.starts_with(first))
        };
        let found = PREFIXES.iter().rposition(matches)?;
        Some(if found == 0 { Self::Http2 } else { Self::Http1 })
    }
}

pub type Socket = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// The routes of a port.
pub(crate) trait Handler: Send + Sync {
    fn handle<'a>(
        &'a self,
        peer: &'a Arc<Peer>,
        request: Request<Body>,
    ) -> BoxFuture<'a, Response<Body>>;
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    /// The wait for a complete request header of HTTP/1.1. It also ends idle connections.
    pub header: Duration,
    /// The wait for a client to send a large body, or to read a part of a response.
    pub send: Duration,
    /// The time without a request in progress.
    pub idle: Duration,
    /// The wait for requests in progress after [`Peer::close`] has started.
    pub close: Duration,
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

/// Serves until the connection ends. `None`: [`Peer::close`] has ended it.
pub(crate) async fn serve(
    socket: Socket,
    peer: Peer,
    handler: Arc<dyn Handler>,
    timeouts: Timeouts,
    tasks: &Tasks,
) -> Option<Closed> {
    let peer = Arc::new(peer);
    let shared = (handler, Arc::clone(&peer));
    let service = service_fn(move |request: Request<hyper::body::Incoming>| {
        let (handler, peer) = shared.clone();
        Box::pin(async move {
            let _busy = peer.ledger.busy();
            let response = handler.handle(&peer, request.map(Body::new)).await;
            Ok::<_, Infallible>(response.map(|body| peer.ledger.account(body)))
        })
    });
    let (socket, closed) = (TokioIo::new(socket), Shutdown::new());
    let mut connection = pin!(match peer.version {
        Version::Http1 => {
            let mut builder = http1::Builder::new();
            builder
                .timer(TokioTimer::new())
                .header_read_timeout(timeouts.header)
                .max_buf_size(SEND_BUFFER_BYTES);
            futures_util::future::Either::Left(builder.serve_connection(socket, service))
        }
        Version::Http2 => {
            let mut builder = http2::Builder::new(Streams(tasks.clone(), closed.clone()));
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
                tracing::debug!(peer = %peer.caller.peer_ip, %error, "HTTP connection failed");
            }
            closed.start();
            return Some(Closed::ByPeer);
        }
        () = peer.close.started() => None,
        reason = watch(&peer.ledger, timeouts) => Some(reason),
    };
    peer.close.start();
    match connection.as_mut().as_pin_mut() {
        futures_util::future::Either::Left(it) => it.graceful_shutdown(),
        futures_util::future::Either::Right(it) => it.graceful_shutdown(),
    }
    let grace = if reason.is_some() { TIMED_OUT_GRACE } else { timeouts.close };
    // The socket is closed next, whatever the result.
    drop(timeout(grace, erased(connection)).await);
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
async fn watch(ledger: &Ledger, timeouts: Timeouts) -> Closed {
    loop {
        sleep(WATCH_INTERVAL).await;
        if let Some(reason) = ledger.close_reason(timeouts.send, timeouts.idle) {
            return reason;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_http_methods_are_detected_as_http() {
        for first in [&b"G"[..], b"P", b"POST /v1", b"OPTIONS / HTTP/1.1"] {
            assert_eq!(Version::detect(first), Some(Version::Http1), "{}", first.escape_ascii());
        }
        assert_eq!(Version::detect(b"PRI * HTTP/2.0"), Some(Version::Http2));
        for first in [&b""[..], b"T", b"TIDE", b"PROXY TCP4", b"GETS", b"\0\0\0\x10"] {
            assert_eq!(Version::detect(first), None, "{}", first.escape_ascii());
        }
    }
}
