//! A simulated broker's connections: byte streams that the production code reads and writes.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use tidemark_connection::Stream;
use tidemark_protocol::NodeId;
use tidemark_runtime::sandbox::Halves;
use tidemark_security::{access::Identity, quotas::Admitted};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf, join},
    sync::{mpsc, oneshot},
};

use super::{ADDRESS, Output, SimBroker, sandbox::SimSandbox};
use crate::server::{
    greeting::{Greeted, detect},
    listener::{AcceptedConnection, serve_requests},
};

/// Names a connection of the simulated network.
pub type ConnectionId = u64;

/// [`Output::Dial`] names the host `node-N` as N, and the IP address with number N as this plus N.
pub const FIRST_IP: u32 = 1 << 16;
const FIRST_NODE_IP: u32 = Ipv4Addr::new(10, 0, 0, 0).to_bits();

pub(super) fn dial_target(address: &str) -> u32 {
    let (host, _port) = address.rsplit_once(':').expect("an address has a port");
    match host.parse::<Ipv4Addr>() {
        Ok(ip) => FIRST_IP + (ip.to_bits() - FIRST_NODE_IP),
        Err(_name) => host.trim_start_matches("node-").parse().expect("hosts are named node-N"),
    }
}

/// A task that waits for its connection.
pub struct Dial(pub(super) oneshot::Sender<Halves>);

impl std::fmt::Debug for Dial {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Dial")
    }
}

impl SimBroker {
    /// A connection that this broker has dialled was accepted.
    pub fn connected(&mut self, connection: ConnectionId, dial: Dial) {
        // An error means that the task has given up.
        drop(dial.0.send(self.add_stream(connection)));
    }

    /// Serves another node, as if its certificate had named it.
    pub fn accept_node(&mut self, connection: ConnectionId, node: NodeId) {
        self.accept_node_from(connection, node, node);
    }

    /// Like [`Self::accept_node`], for a node at the IP address with this number.
    pub fn accept_node_from(&mut self, connection: ConnectionId, node: NodeId, ip: u32) {
        let peer = SocketAddr::new(Ipv4Addr::from(FIRST_NODE_IP + ip).into(), ADDRESS.port());
        self.accept(connection, Identity::Node(node), peer);
    }

    /// Serves a client, as if its certificate had named `user`.
    pub fn accept_client(&mut self, connection: ConnectionId, user: &str) {
        self.accept(connection, Identity::External(user.into()), ADDRESS);
    }

    pub fn received(&mut self, connection: ConnectionId, bytes: Bytes) {
        // An error means that this end is closing.
        drop(self.connections.get(&connection).map(|incoming| incoming.send(bytes)));
    }

    /// Either end has closed a connection.
    pub fn closed(&mut self, connection: ConnectionId) {
        self.connections.remove(&connection);
    }

    fn accept(&mut self, connection: ConnectionId, identity: Identity, peer: SocketAddr) {
        let (reader, writer) = self.add_stream(connection);
        let services = Arc::clone(&self.services);
        self.broker.tasks.spawn("connection", async move {
            let broker = &services.broker;
            let (mut stream, leave) = (join(reader, writer), broker.tasks.shutdown().child());
            let slot = broker.slots.acquire(ADDRESS.ip(), leave.clone());
            if let Some(Ok((protocol, received))) = leave.or_stop(detect(&mut stream)).await {
                let stream = Stream::Simulated(stream.into_inner());
                let greeted = Greeted { stream, protocol, received, identity };
                let accepted = AcceptedConnection { peer, admitted: Admitted::Anyone, leave, slot };
                serve_requests(&services, greeted, ADDRESS, accepted).await;
            }
        });
    }

    fn add_stream(&mut self, connection: ConnectionId) -> Halves {
        let (sender, incoming) = mpsc::unbounded_channel();
        self.connections.insert(connection, sender);
        let writer = Writer { connection, sandbox: Arc::clone(&self.sandbox) };
        (Box::new(Reader { incoming, unread: Bytes::new() }), Box::new(writer))
    }
}

/// Its drop closes the connection.
struct Writer {
    connection: ConnectionId,
    sandbox: Arc<SimSandbox>,
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.sandbox.output(Output::Close(self.connection));
    }
}

impl AsyncWrite for Writer {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.sandbox.output(Output::Send(self.connection, Bytes::copy_from_slice(bytes)));
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

struct Reader {
    incoming: mpsc::UnboundedReceiver<Bytes>,
    unread: Bytes,
}

impl AsyncRead for Reader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.unread.is_empty()
            && let Some(bytes) = ready!(self.incoming.poll_recv(context))
        {
            self.unread = bytes;
        }
        let count = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&self.unread.split_to(count));
        Poll::Ready(Ok(()))
    }
}
