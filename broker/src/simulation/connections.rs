//! Connections of a simulated broker. Between nodes they carry the frames of the native protocol,
//! from the shipped `Peer` to the shipped [`Connection`].

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use tidemark_protocol::NodeId;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::{mpsc, oneshot},
};

use super::{Message, Output, SimBroker, clients, sandbox::SimSandbox};
use crate::{
    access::{Caller, Identity},
    connection::{Closed, Connection, Limits, PUSHES_QUEUED_MAX, Stream},
    native::NativeDoor,
    process::sandbox::Halves,
};

/// Names a connection of the simulated network.
pub type ConnectionId = u64;

/// A task that waits for its connection.
pub struct Dial(pub(super) oneshot::Sender<Halves>);

impl std::fmt::Debug for Dial {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Dial")
    }
}

pub(super) type Incoming = mpsc::UnboundedReceiver<Message>;

/// The sending half of a connection. Its drop closes the connection.
pub(super) struct Outgoing {
    connection: ConnectionId,
    sandbox: Arc<SimSandbox>,
}

impl SimBroker {
    /// A connection that this broker has dialled was accepted.
    pub fn connected(&mut self, connection: ConnectionId, dial: Dial) {
        // An error means that the task has given up.
        drop(dial.0.send(self.add_stream(connection)));
    }

    /// Serves another node, as if its certificate had named it.
    pub fn accept_node(&mut self, connection: ConnectionId, node: NodeId) {
        let (stream, broker) = (Stream::Simulated(self.add_stream(connection)), &self.broker);
        let (pushes_in, pushes) = mpsc::channel(PUSHES_QUEUED_MAX);
        let door = NativeDoor::new(Arc::clone(broker), caller(Identity::Node(node)), pushes_in);
        let (limits, shutdown) = (Limits::of(&broker.config), broker.tasks.shutdown().clone());
        let connection = Connection::new(stream, BytesMut::new(), door, pushes, limits);
        let stop = async move { shutdown.started().await };
        broker.tasks.spawn("connection", connection.run(stop.map(|()| Closed::Stopping)));
    }

    /// Serves a client that has logged in as `user`.
    pub fn accept_client(&mut self, connection: ConnectionId, user: &str) {
        let (broker, halves) = (Arc::clone(&self.broker), self.add_connection(connection));
        let serving = clients::serve(broker, caller(Identity::External(user.into())), halves);
        self.broker.tasks.spawn("connection", serving);
    }

    pub fn received(&mut self, connection: ConnectionId, message: Message) {
        if let Some(incoming) = self.connections.get(&connection) {
            // An error means that this end is closing.
            drop(incoming.send(message));
        }
    }

    /// Either end has closed a connection.
    pub fn closed(&mut self, connection: ConnectionId) {
        self.connections.remove(&connection);
    }

    fn add_stream(&mut self, connection: ConnectionId) -> Halves {
        let (incoming, outgoing) = self.add_connection(connection);
        (Box::new(Reader { incoming, unread: Bytes::new() }), Box::new(outgoing))
    }

    fn add_connection(&mut self, connection: ConnectionId) -> (Incoming, Outgoing) {
        let (sender, incoming) = mpsc::unbounded_channel();
        self.connections.insert(connection, sender);
        (incoming, Outgoing { connection, sandbox: Arc::clone(&self.sandbox) })
    }
}

fn caller(identity: Identity) -> Caller {
    let peer_ip = Ipv4Addr::LOCALHOST.into();
    Caller { local_address: SocketAddr::new(peer_ip, 0), peer_ip, identity }
}

impl Outgoing {
    pub(super) fn send(&self, message: Message) {
        self.sandbox.output(Output::Send(self.connection, message));
    }
}

impl Drop for Outgoing {
    fn drop(&mut self) {
        self.sandbox.output(Output::Close(self.connection));
    }
}

impl AsyncWrite for Outgoing {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.send(Message::Frames(Bytes::copy_from_slice(bytes)));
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
    incoming: Incoming,
    unread: Bytes,
}

impl AsyncRead for Reader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.unread.is_empty()
            && let Some(Message::Frames(bytes)) = ready!(self.incoming.poll_recv(context))
        {
            self.unread = bytes;
        }
        let count = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&self.unread.split_to(count));
        Poll::Ready(Ok(()))
    }
}
