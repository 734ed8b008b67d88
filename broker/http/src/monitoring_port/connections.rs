//! Accepts the connections of the HTTP port.
//!
//! The port opens before the broker exists, so it has a limit of its own. At the limit, a new connection
//! evicts the one that has been idle longest, so that health probes always succeed.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use tidemark_connection::accept::accept;
use tidemark_runtime::{
    descriptors::Shares,
    memory::Pool,
    tasks::{Shutdown, Tasks},
};
use tidemark_security::{
    access::{Caller, Identity},
    tls::TLS_FIRST_BYTE,
};
use tokio::{
    io::AsyncBufReadExt as _,
    net::{TcpListener, TcpStream},
    task::JoinHandle,
    time::{Instant, timeout},
};

use super::gate::Gate;
use crate::{
    Peer,
    budget::Ledger,
    connection::{self, Handler, Socket, Timeouts, Version},
};

/// Longest wait for a client's first bytes, including TLS. Browsers connect ahead of their requests.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// Prometheus keeps its connection from one scrape to the next, which is usually a minute.
const TIMEOUT: Duration = Duration::from_secs(90);
const TIMEOUTS: Timeouts =
    Timeouts { header: TIMEOUT, send: TIMEOUT, idle: TIMEOUT, close: TIMEOUT };
/// Least time between two warnings about the limit.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// Serves until shutdown, and then waits for the requests in progress.
pub(super) async fn run(
    listener: TcpListener,
    gate: Gate,
    routes: Arc<dyn Handler>,
    shutdown: Shutdown,
) {
    let (tasks, mut open) = (Tasks::new(shutdown.clone()), Connections::default());
    while let Some((socket, address)) = accept(&listener, &shutdown).await {
        open.evict_if_full().await;
        let ledger = Ledger::new(Pool::unbounded());
        let serving = serve(
            socket,
            address,
            gate.clone(),
            Arc::clone(&routes),
            ledger.clone(),
            tasks.clone(),
        );
        open.all.push((ledger, tasks.spawn("http-connection", serving)));
    }
    drop(listener);
    for (_, task) in open.all {
        task.await.ok();
    }
}

#[derive(Default)]
struct Connections {
    all: Vec<(Ledger, JoinHandle<()>)>,
    warned_at: Option<Instant>,
}

impl Connections {
    async fn evict_if_full(&mut self) {
        self.all.retain(|(_, task)| !task.is_finished());
        let max = Shares::current().monitoring;
        if (self.all.len() as u64) < max {
            return;
        }
        let idlest = (0..self.all.len()).min_by_key(|at| self.all[*at].0.activity());
        let (_, task) = self.all.remove(idlest.expect("the list is full"));
        task.abort();
        task.await.ok();
        if self.warned_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            self.warned_at = Some(Instant::now());
            tracing::warn!(
                "the HTTP port has {max} connections; each new one closes the one \
                 that has been idle longest"
            );
        }
    }
}

async fn serve(
    socket: TcpStream,
    address: SocketAddr,
    gate: Gate,
    routes: Arc<dyn Handler>,
    ledger: Ledger,
    tasks: Tasks,
) {
    let close = tasks.shutdown().child();
    let opening = timeout(HANDSHAKE_TIMEOUT, Box::pin(handshake(socket, address, &gate)));
    match close.or_stop(opening).await {
        Some(Ok(Ok(Some((socket, version, caller))))) => {
            let is_encrypted = matches!(socket, Socket::Right(_));
            let peer = Peer { caller, is_encrypted, version, close, ledger };
            Box::pin(connection::serve(socket, peer, routes, TIMEOUTS, &tasks)).await;
        }
        Some(Ok(Err(error))) => {
            if let Some(broker) = gate.broker() {
                broker.audit_log.handshake_failed(address.ip(), &error);
            }
            tracing::info!(peer = %address, %error, "HTTP connection refused");
        }
        _ => {}
    }
}

/// Detects TLS and the version of HTTP. `None`: the connection was lost before its first request.
async fn handshake(
    socket: TcpStream,
    address: SocketAddr,
    gate: &Gate,
) -> io::Result<Option<(Socket, Version, Caller)>> {
    let (local_address, mut first) = (socket.local_addr()?, [0; 4]);
    let caller = |identity| Caller { local_address, peer_ip: address.ip(), identity };
    // Whatever is not HTTP gets the status 400.
    let version = |first: &[u8]| Version::detect(first).unwrap_or(Version::Http1);
    let Ok(count) = socket.peek(&mut first).await else { return Ok(None) };
    if !gate.is_secured() || first[0] != TLS_FIRST_BYTE {
        let version = version(&first[..count]);
        return Ok(Some((Socket::Left(socket), version, caller(Identity::Anonymous))));
    }
    let tls = gate.tls().ok_or_else(|| io::Error::other("the broker has no certificate yet"))?;
    let (mut stream, identity) = tls.accept(socket, local_address).await?;
    let Ok(version) = stream.fill_buf().await.map(version) else { return Ok(None) };
    Ok(Some((Socket::Right(Box::new(stream)), version, caller(identity))))
}
