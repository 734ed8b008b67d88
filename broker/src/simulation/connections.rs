//! Connections of a simulated broker. Between nodes they carry the frames of the native protocol,
//! from the shipped `Peer` to the shipped [`NativeDoor`].

use std::{
    collections::VecDeque,
    future::poll_fn,
    io,
    net::{Ipv4Addr, SocketAddr},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::{Bytes, BytesMut};
use futures_util::{
    FutureExt,
    future::{BoxFuture, MaybeDone, maybe_done},
};
use tidemark_protocol::NodeId;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::{mpsc, oneshot},
};

use super::{
    Message, Output, SimBroker, clients,
    sandbox::{SimSandbox, lock},
};
use crate::{
    access::{Caller, Identity},
    broker::Broker,
    connection::{Begun, Door, PUSHES_QUEUED_MAX, Pending, Reply},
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
        let (incoming, outgoing) = self.add_connection(connection);
        let reader = Reader { incoming, unread: Bytes::new() };
        // An error means that the task has given up.
        drop(dial.0.send((Box::new(reader), Box::new(outgoing))));
    }

    /// Serves another node, as if its certificate had named it.
    pub fn accept_node(&mut self, connection: ConnectionId, node: NodeId) {
        let (broker, halves) = (Arc::clone(&self.broker), self.add_connection(connection));
        let serving = serve_node(broker, caller(Identity::Node(node)), halves);
        self.broker.tasks.spawn("connection", serving);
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

/// Does what `Connection` does on a socket: begins requests and sends replies, both in order.
async fn serve_node(
    broker: Arc<Broker>,
    caller: Caller,
    (mut incoming, out): (Incoming, Outgoing),
) {
    let (pushes_in, mut pushes) = mpsc::channel(PUSHES_QUEUED_MAX);
    let shutdown = broker.tasks.shutdown().clone();
    let mut door = NativeDoor::new(broker, caller, pushes_in);
    let (mut received, mut in_flight) = (BytesMut::new(), InFlight::new());
    let mut is_open = true;
    while is_open || !in_flight.is_empty() {
        tokio::select! {
            biased;
            reply = poll_fn(|context| poll_first(&mut in_flight, context)) => {
                lock(&out.sandbox.state).unanswered -= 1;
                out.reply(reply);
            }
            Some(push) = pushes.recv() => out.reply(push),
            message = shutdown.or_stop(incoming.recv()), if is_open => match message.flatten() {
                Some(Message::Frames(bytes)) => received.extend_from_slice(&bytes),
                _ => is_open = false,
            },
        }
        while !received.is_empty()
            && let Some(frame) = door.decode(&mut received).expect("nodes send valid frames")
        {
            let Begun::Reply { pending, .. } = door.begin(frame).await else { continue };
            lock(&out.sandbox.state).unanswered += 1;
            in_flight.push_back(match pending {
                Pending::Ready(reply) => MaybeDone::Done(reply),
                Pending::Waiting(reply) => maybe_done(reply),
            });
        }
    }
}

/// Not a `FuturesOrdered`: that polls in the order of the wakes, which is random.
type InFlight = VecDeque<MaybeDone<BoxFuture<'static, Reply>>>;

fn poll_first(in_flight: &mut InFlight, context: &mut Context<'_>) -> Poll<Reply> {
    for reply in &mut *in_flight {
        let _kept_inside = reply.poll_unpin(context);
    }
    let first = in_flight.front_mut().and_then(|first| Pin::new(first).take_output());
    let Some(reply) = first else { return Poll::Pending };
    in_flight.pop_front();
    Poll::Ready(reply)
}

impl Outgoing {
    pub(super) fn send(&self, message: Message) {
        self.sandbox.output(Output::Send(self.connection, message));
    }

    fn reply(&self, reply: Reply) {
        let mut frame = BytesMut::from(reply.head);
        for slice in reply.payload {
            frame.extend_from_slice(&Bytes::from(slice));
        }
        self.send(Message::Frames(frame.freeze()));
        if let Some(placed) = reply.placed {
            placed();
        }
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
