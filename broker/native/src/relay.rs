//! `relay`: forwards a client's connection to another broker, so that one reachable address, such as
//! a forwarded port, is enough for a whole cluster.
//!
//! The other broker authorizes every request for the client's own user and IP address. Frames are
//! not interpreted here, but count against this broker's memory budget.

use std::{io, sync::Arc, time::Duration};

use bytes::{BufMut as _, Bytes, BytesMut};
use tidemark_cluster::dial::{self, Protection};
use tidemark_connection::{Pending, Reply, Started};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure,
    api::Request,
    frame::{Frame, FrameDecoder, FrameKind, encode_head},
    limits::FRAME_BYTES_MAX,
    messages::{ActForRequest, DeclareActorRequest, Operation, RelayRequest, RelayResponse},
};
use tidemark_runtime::{memory::Memory, sandbox::Halves, tasks::Shutdown};
use tidemark_security::access::{CLUSTER, Identity};
use tidemark_service::Guarded;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    sync::{mpsc, oneshot},
    time::timeout,
};

use crate::{
    NativeHandler,
    reply::{Replier, decode, ready},
};

const SETUP_TIMEOUT: Duration = Duration::from_secs(2);
/// A response of up to this size is read without waiting for memory, as for any connection.
const SMALL_FRAME_BYTES: usize = 16 << 10;

/// The state of a relayed connection. Dropping it closes the connection to the target broker.
pub(super) struct Relay {
    /// The channel has no bound of its own, but each queued frame counts against the client
    /// connection's limit on requests in flight.
    frames: mpsc::UnboundedSender<(Frame, oneshot::Sender<()>)>,
    ended: Shutdown,
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.ended.start();
    }
}

impl Relay {
    /// Queues a frame for the target broker. It counts as in flight until it is written, and its
    /// response reaches the client through the connection's queue of pushes.
    pub(super) fn forward(&self, frame: Frame) -> Started {
        let (held_bytes, (written, is_written)) = (frame.wire_bytes(), oneshot::channel());
        drop(self.frames.send((frame, written)));
        let pending = async move {
            is_written.await.map_or_else(|_| Reply::relay_ended(), |()| Reply::nothing())
        };
        Started::Reply { held_bytes, pending: Pending::Waiting(Box::pin(pending)) }
    }
}

pub(super) async fn begin(handler: &mut NativeHandler, frame: &Frame, replier: Replier) -> Started {
    let outcome = open(&handler.broker, frame).await.map(|halves| {
        handler.relay = halves.map(|halves| start(handler, halves));
        RelayResponse::default()
    });
    ready(frame, replier.reply::<RelayRequest>(&outcome, Vec::new()))
}

/// Connects to the target broker as the client's user. Returns `None` if this broker is the target.
async fn open(broker: &Guarded, frame: &Frame) -> Result<Option<Halves>, Failure> {
    let RelayRequest { broker_id, .. } = decode(frame)?;
    if broker_id == broker.id {
        return Ok(None);
    }
    let caller = broker.caller();
    broker.require_rules(&caller.identity)?;
    let user = match &caller.identity {
        Identity::User(name, _) => Some(ActForRequest::user(&**name, caller.peer_ip)),
        Identity::External(name) => Some(ActForRequest::external(&**name, caller.peer_ip)),
        Identity::Anonymous if broker.demands_certificates() => {
            // The target broker would apply the ACLs for this broker's address, not for the client's.
            broker.audit_denial(Operation::Describe, CLUSTER);
            return Err(caller.refusal(Operation::Describe, CLUSTER));
        }
        Identity::Anonymous | Identity::Administrator | Identity::Node(_) => None,
    };
    broker.image().require_broker(broker_id)?;
    let addresses = broker.control.peers().addresses();
    let address = addresses.of(broker_id).unwrap_or_default();
    let is_anonymous = caller.identity == Identity::Anonymous;
    let protection = if is_anonymous { Protection::Plain } else { addresses.protection(broker_id) };
    let opened = dial::open(&address, protection).await;
    let (mut halves, is_encrypted) = opened.map_err(|error| unreachable(broker_id, &error))?;
    let actor = DeclareActorRequest::new(broker.actor());
    // A refusal of `declare_actor` only affects that broker's audit events.
    drop(ask(&mut halves, &actor).await.map_err(|error| unreachable(broker_id, &error))?);
    // Without TLS the connection is anonymous, like all others of a cluster that has no certificates.
    if let Some(user) = user.filter(|_| is_encrypted) {
        ask(&mut halves, &user).await.map_err(|error| unreachable(broker_id, &error))??;
    }
    Ok(Some(halves))
}

fn unreachable(broker_id: BrokerId, error: &io::Error) -> Failure {
    Failure::new(ErrorCode::NotReady, format!("cannot relay to broker {broker_id}: {error}"))
}

async fn ask<R: Request + Sync>(
    halves: &mut Halves,
    request: &R,
) -> io::Result<Result<R::Response, Failure>> {
    timeout(SETUP_TIMEOUT, exchange(halves, request)).await?
}

async fn exchange<R: Request + Sync>(
    (reader, writer): &mut Halves,
    request: &R,
) -> io::Result<Result<R::Response, Failure>> {
    let head = encode_head(FrameKind::Request, R::API.number(), 0, request, 0);
    writer.write_all(&head.map_err(io::Error::other)?).await?;
    writer.flush().await?;
    let length = read_length(reader, SMALL_FRAME_BYTES).await?;
    let mut bytes = read_frame(reader, length).await?;
    let frame =
        FrameDecoder::new(SMALL_FRAME_BYTES).decode(&mut bytes).map_err(io::Error::other)?;
    frame.ok_or(io::ErrorKind::UnexpectedEof)?.message().map_err(io::Error::other)
}

fn start(handler: &NativeHandler, (reader, writer): Halves) -> Relay {
    let (frames, queue) = mpsc::unbounded_channel();
    let (tasks, pushes) = (&handler.broker.tasks, handler.pushes.clone());
    let (ended, memory) = (tasks.shutdown().child(), Arc::clone(&handler.broker.memory));
    let relay = Relay { frames, ended: ended.clone() };
    tasks.spawn("relay", async move {
        let relaying = async {
            let ended = tokio::select! {
                biased;
                ended = send_requests(queue, writer) => ended,
                ended = return_responses(reader, &pushes, &memory) => ended,
            };
            if let Err(error) = ended {
                tracing::debug!(%error, "lost a relayed connection");
                drop(pushes.send(Reply::relay_ended()).await);
            }
        };
        ended.or_stop(relaying).await;
    });
    relay
}

async fn send_requests(
    mut queue: mpsc::UnboundedReceiver<(Frame, oneshot::Sender<()>)>,
    mut writer: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    while let Some((frame, written)) = queue.recv().await {
        writer.write_all(&frame.head()).await?;
        writer.write_all(&frame.payload).await?;
        writer.flush().await?;
        written.send(()).ok();
    }
    Ok(())
}

async fn return_responses(
    mut reader: impl AsyncRead + Unpin,
    pushes: &mpsc::Sender<Reply>,
    memory: &Memory,
) -> io::Result<()> {
    while let Ok(permit) = pushes.reserve().await {
        let length = read_length(&mut reader, FRAME_BYTES_MAX).await?;
        let lease = if length as usize > SMALL_FRAME_BYTES {
            Some(memory.conversion.claim(length as usize).await)
        } else {
            None
        };
        let frame: Bytes = read_frame(&mut reader, length).await?.freeze();
        let heap_bytes = if lease.is_some() { 0 } else { frame.len() };
        permit.send(Reply::new(frame, Vec::new()).holding(heap_bytes, lease));
    }
    Ok(())
}

async fn read_length(reader: &mut (impl AsyncRead + Unpin), max: usize) -> io::Result<u32> {
    let length = reader.read_u32().await?;
    if length as usize > max {
        return Err(io::Error::other(format!("a frame of {length} bytes is too large")));
    }
    Ok(length)
}

/// Reads the rest of a frame whose length field has been read, and returns the whole frame.
async fn read_frame(reader: &mut (impl AsyncRead + Unpin), length: u32) -> io::Result<BytesMut> {
    let mut frame = BytesMut::with_capacity(size_of::<u32>() + length as usize);
    frame.put_u32(length);
    frame.resize(size_of::<u32>() + length as usize, 0);
    reader.read_exact(&mut frame[size_of::<u32>()..]).await?;
    Ok(frame)
}
