//! Accepts connections on the data port and detects their protocol.
//!
//! Accepts `max_connections`, or fewer under a low limit on open files, plus a reserve that only other
//! nodes may use, so that leaked client connections cannot cut this broker off from its cluster. Closes
//! connections that do not show their protocol in time. Knows nothing of requests.

use std::{
    collections::HashSet,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use socket2::{SockRef, TcpKeepalive};
use tidemark_connection::{Closed, Connection, Limits, PUSHES_QUEUED_MAX, Stream, accept::accept};
use tidemark_http::data_port::Api;
use tidemark_kafka::KafkaHandler;
use tidemark_mirror::Mirrors;
use tidemark_native::{HandshakeError, NativeHandler};
use tidemark_runtime::{
    config::NodeConfig,
    descriptors::Shares,
    metrics::connections::{Ending, OpenConnection, Rejection},
    platform,
    tasks::Shutdown,
};
use tidemark_security::{
    access::{AnonymousAccess, Caller, ConnectionSlot, Identity},
    quotas::{Admitted, Excess},
};
use tidemark_service::{activity::Activity, broker::Broker};
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream, lookup_host},
    sync::{Mutex, mpsc},
    time::Instant,
};

use crate::server::greeting::{Greeted, Opened, Protocol, begin};

/// The number of connections that the kernel queues until the broker accepts them.
const BACKLOG: u32 = 1024;
/// What a node needs besides its `replication_connections`: one each for the quorum, metadata and requests, and
/// two for health.
const CONTROL_CONNECTIONS: u64 = 5;
/// How long resolved node addresses are cached.
const NODE_ADDRESSES_TTL: Duration = Duration::from_secs(5);
/// After this idle time, the kernel starts to send keep-alive probes.
const KEEP_ALIVE_IDLE: Duration = Duration::from_mins(1);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEP_ALIVE_PROBES: u32 = 3;
/// The kernel keeps unsent bytes, and the pages of the log that they refer to, at the expense of the broker's cgroup. Each
/// socket is limited so that this many stalled ones together hold no more than `memory_bytes`. Bytes in flight do not count.
const STALLED_SOCKETS: u64 = 1024;
const UNSENT_BYTES_MIN: u32 = 128 << 10;

/// Listens on `address` (`host:port`), on the first usable address of that name.
pub(crate) async fn bind(address: &str) -> io::Result<TcpListener> {
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the host name resolves to no address");
    for address in lookup_host(address).await? {
        match bind_one(address) {
            Ok(listener) => return Ok(listener),
            Err(error) => last = error,
        }
    }
    Err(last)
}

fn bind_one(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // A restart must not wait for connections of the previous process.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// What the connections of the data port are served by.
pub(crate) struct Services {
    pub(crate) broker: Arc<Broker>,
    pub(super) mirrors: Arc<Mirrors>,
    /// `None`: this port serves no HTTP.
    pub(super) api: Option<Arc<Api>>,
}

/// Serves until shutdown.
pub(crate) async fn run(listener: TcpListener, services: Arc<Services>) {
    let shutdown = services.broker.tasks.shutdown().clone();
    let nodes = Arc::<NodeAddresses>::default();
    while let Some((stream, peer)) = accept(&listener, &shutdown).await {
        admit(&services, &nodes, stream, peer);
    }
}

/// The addresses of the other nodes, as last resolved.
#[derive(Default)]
struct NodeAddresses(Mutex<Option<(Instant, HashSet<IpAddr>)>>);

impl NodeAddresses {
    async fn include(&self, broker: &Broker, ip: IpAddr) -> bool {
        let mut known = self.0.lock().await;
        let (at, nodes) = match known.take() {
            Some((at, nodes)) if at.elapsed() < NODE_ADDRESSES_TTL => (at, nodes),
            _ => {
                let addresses = broker.control.peers().addresses();
                (Instant::now(), addresses.of_others(broker.id).await)
            }
        };
        let (_, nodes) = known.insert((at, nodes));
        nodes.contains(&ip.to_canonical())
    }
}

fn admit(
    services: &Arc<Services>,
    nodes: &Arc<NodeAddresses>,
    stream: TcpStream,
    peer: SocketAddr,
) {
    let broker = &services.broker;
    let connections = broker.metrics.connections();
    let count = connections.open_count();
    let shares = shares(broker);
    let max = shares.clients;
    let is_full = count >= max && !broker.evict_unauthenticated();
    // Evicted connections count until they have closed, so this limit applies even after an eviction.
    if count >= max + shares.nodes {
        return refuse_excess(broker, peer, Excess::Connections);
    }
    let open = connections.opened();
    let services = Arc::clone(services);
    let nodes = Arc::clone(nodes);
    let tasks = broker.tasks.clone();
    let leave = tasks.shutdown().child();
    let slot = broker.slots.acquire(peer.ip(), leave.clone());
    tasks.spawn("connection", async move {
        let broker = &services.broker;
        if is_full {
            let is_node = nodes.include(broker, peer.ip());
            if broker.tasks.shutdown().or_stop(is_node).await != Some(true) {
                return refuse_excess(broker, peer, Excess::Connections);
            }
        }
        let admission = await_connection_quota(broker, &nodes, peer);
        if let Some(Some(admitted)) = broker.tasks.shutdown().or_stop(admission).await {
            let admitted =
                if is_full { Admitted::NodesOnly(Excess::Connections) } else { admitted };
            let connection = AcceptedConnection { peer, admitted, leave, slot };
            serve(&services, stream, open, connection).await;
        }
    });
}

/// The descriptors for connections, of which `max_connections` may leave some unused.
fn shares(broker: &Broker) -> Shares {
    let nodes = (broker.image().brokers().count() + broker.config.controllers.len()) as u64;
    let per_node = u64::from(broker.config.replication_connections) + CONTROL_CONNECTIONS;
    let shares = Shares::current().with_nodes(nodes * per_node);
    Shares { clients: shares.clients.min(broker.config.max_connections.into()), ..shares }
}

/// Delays a connection to meet its address's quota. Returns `None` if the address is too far over it.
async fn await_connection_quota(
    broker: &Broker,
    nodes: &NodeAddresses,
    peer: SocketAddr,
) -> Option<Admitted> {
    match broker.charge_connection(peer.ip()) {
        Some(Duration::ZERO) => {}
        Some(delay) => tokio::time::sleep(delay).await,
        None if nodes.include(broker, peer.ip()).await => {
            return Some(Admitted::NodesOnly(Excess::CreationRate));
        }
        None => {
            refuse_excess(broker, peer, Excess::CreationRate);
            return None;
        }
    }
    Some(Admitted::Anyone)
}

fn refuse_excess(broker: &Broker, peer: SocketAddr, excess: Excess) {
    broker.connection_refused(excess);
    tracing::debug!(%peer, "connection refused: {excess}");
}

/// A connection that the limits and quotas have let in, without its socket.
pub(crate) struct AcceptedConnection {
    pub(crate) peer: SocketAddr,
    pub(crate) admitted: Admitted,
    /// Started on shutdown, eviction or revoked credentials.
    pub(crate) leave: Shutdown,
    pub(crate) slot: ConnectionSlot,
}

/// Detects the protocol and serves the connection.
async fn serve(
    services: &Services,
    stream: TcpStream,
    open: OpenConnection,
    connection: AcceptedConnection,
) {
    let _open = open;
    let Services { broker, api, .. } = services;
    let AcceptedConnection { peer, admitted, .. } = connection;
    let connections = broker.metrics.connections();
    let local_address = match prepare(&stream, &broker.config) {
        Ok(address) => address,
        Err(error) => {
            tracing::debug!(%peer, %error, "connection lost before it began");
            connections.ended(Ending::IoError);
            return;
        }
    };
    let silence = |identity: &Identity| {
        let must_log_in =
            *identity == Identity::Anonymous && broker.anonymous_access() == AnonymousAccess::None;
        let is_crowded = connections.open_count() * 4 > shares(broker).clients * 3;
        (!must_log_in && !is_crowded).then_some(broker.config.idle_timeout)
    };
    let greeting = begin(stream, broker.tls.as_deref(), api.is_some(), local_address, silence);
    let greeted = match connection.leave.or_stop(greeting).await {
        None => return connections.ended(ending(&stopped(broker))),
        Some(Ok(Ok(Opened::Framed(greeted)))) => greeted,
        Some(Ok(Ok(Opened::Http(socket, version, identity)))) => {
            if let Admitted::NodesOnly(excess) = admitted {
                return refuse_excess(broker, peer, excess);
            }
            let api = api.clone().expect("HTTP is detected only where it is served");
            let caller = Caller { local_address, peer_ip: peer.ip(), identity };
            let serving = api.serve(socket, version, caller, connection.leave, connection.slot);
            return ended(broker, peer, &serving.await.unwrap_or_else(|| stopped(broker)));
        }
        Some(Ok(Err(error))) => return refuse(broker, peer, &error),
        Some(Err(_elapsed)) => {
            tracing::info!(%peer, "connection closed: the client sent no protocol preface");
            return connections.rejected(Rejection::Preface);
        }
    };
    serve_requests(services, greeted, local_address, connection).await;
}

/// Serves a native or Kafka connection until it ends.
pub(crate) async fn serve_requests(
    Services { broker, mirrors, .. }: &Services,
    Greeted { stream, protocol, received, identity }: Greeted,
    local_address: SocketAddr,
    AcceptedConnection { peer, admitted, leave, slot }: AcceptedConnection,
) {
    let caller = Caller { local_address, peer_ip: peer.ip(), identity };
    let limits = Limits::of(&broker.config);
    let pool = broker.read_buffers.clone();
    let threads = broker.producer_threads.clone();
    let stopping = Arc::clone(broker);
    let stop = Box::pin(async move {
        leave.started().await;
        stopped(&stopping)
    });
    let (pushes_in, pushes_out) = mpsc::channel(PUSHES_QUEUED_MAX);
    let is_encrypted = matches!(stream, Stream::Tls(_));
    let closed = match protocol {
        Protocol::Native => {
            let mut handler =
                NativeHandler::new(Arc::clone(broker), Arc::clone(mirrors), caller, pushes_in);
            handler.admitted = admitted;
            handler.is_encrypted = is_encrypted;
            let activity = Arc::clone(handler.broker.activity());
            let connection = Connection::new(stream, received, handler, pushes_out, limits, pool);
            let serving = tidemark_native::serve(connection.with_slot(slot), threads, stop);
            or_dismissed(broker, &activity, serving).await
        }
        Protocol::Kafka if let Admitted::NodesOnly(excess) = admitted => {
            return refuse_excess(broker, peer, excess);
        }
        Protocol::Kafka => {
            // Nothing is pushed to Kafka clients.
            let handler =
                KafkaHandler::new(Arc::clone(broker), Arc::clone(mirrors), caller, is_encrypted);
            // Any of its connections may be the one on which the client asks for metadata.
            handler.broker.activity().needs_leaders();
            let activity = Arc::clone(handler.broker.activity());
            let connection = Connection::new(stream, received, handler, pushes_out, limits, pool);
            let serving = tidemark_kafka::serve(connection.with_slot(slot), threads, stop);
            or_dismissed(broker, &activity, serving).await
        }
    };
    ended(broker, peer, &closed);
}

/// Drops the connection together with its waiting requests, which a hung disk may never complete.
async fn or_dismissed(
    broker: &Broker,
    activity: &Activity,
    serving: impl Future<Output = Closed>,
) -> Closed {
    // This polls the future only when it was woken, not each time that the connection is.
    let mut dismissal = FuturesUnordered::from_iter([activity.dismissed(&broker.monitor)]);
    tokio::select! {
        biased;
        closed = serving => closed,
        _ = dismissal.next() => Closed::CutOff,
    }
}

fn ended(broker: &Broker, peer: SocketAddr, closed: &Closed) {
    let lacks_memory =
        matches!(closed, Closed::SlowRequest | Closed::SlowResponse | Closed::NoMemory);
    if lacks_memory {
        broker.metrics.connections().evicted();
    }
    if lacks_memory || matches!(closed, Closed::BadFrame(_) | Closed::NeverReads) {
        tracing::info!(%peer, reason = %closed, "connection closed");
    } else {
        tracing::debug!(%peer, reason = %closed, "connection closed");
    }
    broker.metrics.connections().ended(ending(closed));
}

/// The reason for closing a connection that was signalled to close.
fn stopped(broker: &Broker) -> Closed {
    if broker.tasks.shutdown().has_started() { Closed::Stopping } else { Closed::Evicted }
}

fn prepare(stream: &TcpStream, config: &NodeConfig) -> io::Result<SocketAddr> {
    let unsent_bytes = u32::try_from(config.memory_bytes / STALLED_SOCKETS).unwrap_or(u32::MAX);
    platform::limit_unsent_bytes(stream, unsent_bytes.max(UNSENT_BYTES_MIN))?;
    stream.set_nodelay(true)?;
    let keep_alive = TcpKeepalive::new()
        .with_time(KEEP_ALIVE_IDLE)
        .with_interval(KEEP_ALIVE_INTERVAL)
        .with_retries(KEEP_ALIVE_PROBES);
    SockRef::from(stream).set_tcp_keepalive(&keep_alive)?;
    stream.local_addr()
}

fn refuse(broker: &Broker, peer: SocketAddr, error: &HandshakeError) {
    if let HandshakeError::Tls(error) = error {
        broker.audit_log.handshake_failed(peer.ip(), error);
    }
    let connections = broker.metrics.connections();
    match error {
        HandshakeError::OtherProtocol { .. }
        | HandshakeError::Truncated { .. }
        | HandshakeError::TlsIsOff
        | HandshakeError::Tls(_)
        | HandshakeError::Preface(_) => {
            connections.rejected(Rejection::Preface);
        }
        HandshakeError::Version { .. } => connections.rejected(Rejection::Version),
        HandshakeError::Io(error) => {
            // Port scans and load balancers' health checks end here.
            tracing::debug!(%peer, %error, "connection lost before it began");
            return connections.ended(Ending::Client);
        }
    }
    tracing::info!(%peer, reason = %error, "connection refused");
}

fn ending(closed: &Closed) -> Ending {
    match closed {
        Closed::ByPeer => Ending::Client,
        Closed::Stopping | Closed::CutOff => Ending::Shutdown,
        Closed::BadFrame(_) => Ending::ProtocolError,
        Closed::NeverReads | Closed::SlowRequest | Closed::SlowResponse | Closed::NoMemory => {
            Ending::Stalled
        }
        Closed::Idle => Ending::Idle,
        Closed::Unauthenticated | Closed::Starting | Closed::LoginRefused | Closed::Evicted => {
            Ending::UNAUTHENTICATED
        }
        Closed::Lapsed => Ending::Lapsed,
        Closed::Io(_) => Ending::IoError,
    }
}
