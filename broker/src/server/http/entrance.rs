//! Accepts plaintext and TLS connections on the HTTP port. As on the data port, the first byte
//! distinguishes them.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use axum::{
    extract::connect_info::Connected,
    serve::{IncomingStream, Listener},
};
use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use tokio::{
    net::{TcpListener, TcpStream},
    time::timeout,
};
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use super::{
    gate::Gate,
    visits::{Place, Timed, Visit, Visits},
};
use crate::{access::Identity, server::greeting::TLS_FIRST_BYTE};

/// Longest wait for a caller's first byte, and for its handshake. Browsers connect ahead of their requests.
const GREETING_TIMEOUT: Duration = Duration::from_secs(30);

type Socket = Either<TcpStream, TlsStream<TcpStream>>;
type Greeted = (Timed<Socket>, Visitor);

/// The other end of a connection.
#[derive(Clone, Debug)]
pub(super) struct Visitor {
    pub(super) address: SocketAddr,
    /// The address at which it reached this broker.
    pub(super) reached: SocketAddr,
    pub(super) is_secure: bool,
    /// By its certificate.
    pub(super) identity: Identity,
    pub(super) visit: Arc<Visit>,
}

pub(super) struct Entrance {
    listener: TcpListener,
    gate: Gate,
    visits: Visits,
    /// Those that have not said yet whether they speak TLS.
    greeted: FuturesUnordered<BoxFuture<'static, Option<Greeted>>>,
}

impl Entrance {
    pub(super) fn new(listener: TcpListener, gate: Gate) -> Self {
        Self { listener, gate, visits: Visits::default(), greeted: FuturesUnordered::new() }
    }
}

impl Listener for Entrance {
    type Io = Timed<Socket>;
    type Addr = Visitor;

    async fn accept(&mut self) -> Greeted {
        loop {
            tokio::select! {
                Some(greeted) = self.greeted.next() => {
                    if let Some(greeted) = greeted {
                        return greeted;
                    }
                }
                (socket, address) = Listener::accept(&mut self.listener) => {
                    if let Some(place) = self.visits.enter() {
                        self.greeted.push(greet(socket, address, self.gate.clone(), place).boxed());
                    }
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<Visitor> {
        let address = self.listener.local_addr()?;
        Ok(Visitor::new(address, address, Arc::new(Visit::new())))
    }
}

impl Connected<IncomingStream<'_, Entrance>> for Visitor {
    fn connect_info(stream: IncomingStream<'_, Entrance>) -> Self {
        stream.remote_addr().clone()
    }
}

impl Visitor {
    fn new(address: SocketAddr, reached: SocketAddr, visit: Arc<Visit>) -> Self {
        Self { address, reached, is_secure: false, identity: Identity::Anonymous, visit }
    }
}

async fn greet(
    socket: TcpStream,
    address: SocketAddr,
    gate: Gate,
    place: Place,
) -> Option<Greeted> {
    let visit = Arc::clone(&place.visit);
    let beginning = begin(socket, address, &gate, &visit);
    match visit.or_leave(timeout(GREETING_TIMEOUT, beginning)).await? {
        Ok(Ok((socket, visitor))) => Some((Timed::new(socket, place), visitor)),
        Ok(Err(error)) => {
            if let Some(broker) = gate.broker() {
                broker.audit_log.handshake_failed(address.ip(), &error);
            }
            tracing::info!(peer = %address, %error, "HTTP connection refused");
            None
        }
        Err(_elapsed) => None,
    }
}

async fn begin(
    socket: TcpStream,
    address: SocketAddr,
    gate: &Gate,
    visit: &Arc<Visit>,
) -> io::Result<(Socket, Visitor)> {
    let reached = socket.local_addr()?;
    let mut visitor = Visitor::new(address, reached, Arc::clone(visit));
    let mut first = [0];
    if !gate.is_secured() || socket.peek(&mut first).await? == 0 || first[0] != TLS_FIRST_BYTE {
        return Ok((Either::Left(socket), visitor));
    }
    let tls = gate.tls().ok_or_else(|| io::Error::other("the broker has no certificate yet"))?;
    let (stream, identity) = tls.accept(socket, reached).await?;
    (visitor.is_secure, visitor.identity) = (true, identity);
    Ok((Either::Right(stream), visitor))
}
