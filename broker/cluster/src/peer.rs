//! A connection to another node, for requests, one-way messages and pushes.
//!
//! One task reads and one writes; any task that holds the [`Peer`] may send requests. It never
//! reconnects or retries: a lost connection fails all pending requests, and the caller decides what
//! to do.

use std::{
    collections::HashMap,
    io,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use bytes::{BufMut as _, Bytes, BytesMut};
use serde::{Serialize, de::DeserializeOwned};
use tidemark_protocol::{
    ErrorCode, Failure,
    api::Request,
    frame::{Frame, FrameDecoder, FrameError, FrameKind, encode_head},
    limits::FRAME_BYTES_MAX,
};
use tidemark_runtime::{
    sandbox::Sandbox,
    tasks::{Shutdown, Tasks},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufWriter},
    sync::{mpsc, oneshot},
    time::timeout,
};

use crate::dial::{self, Protection};

/// Frames waiting for the socket; beyond it requests wait, and messages without an answer are dropped.
const SEND_QUEUE_FRAMES: usize = 1024;
/// Pushes waiting to be taken; beyond it the socket is not read.
const PUSHES_QUEUED_MAX: usize = 8;
/// Bytes that are read before the length of their frame is known. They are copied if it does not fit behind them.
const READ_AHEAD_BYTES: usize = 32 << 10;

/// Bytes of one frame on their way out.
struct Outgoing {
    head: Bytes,
    payload: Bytes,
}

/// A connection to another node. Clones share it; it closes when the last of them is dropped.
#[derive(Clone)]
pub struct Peer {
    outgoing: mpsc::Sender<Outgoing>,
    waiting: Arc<Waiting>,
    next_correlation: Arc<AtomicU32>,
    closed: Shutdown,
    /// Ends both tasks with the last clone.
    _open: Arc<Open>,
}

/// Requests whose answers have not come.
#[derive(Default)]
struct Waiting {
    /// `None`: the connection is lost.
    answers: Mutex<Option<HashMap<u32, oneshot::Sender<Frame>>>>,
}

struct Open(Shutdown);

impl Drop for Open {
    fn drop(&mut self) {
        self.0.start();
    }
}

impl Waiting {
    fn lock(&self) -> MutexGuard<'_, Option<HashMap<u32, oneshot::Sender<Frame>>>> {
        self.answers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Peer {
    /// Connects to `address` (`host:port`). Pushes that arrive go to the second value.
    pub async fn connect(
        tasks: &Tasks,
        address: &str,
        protection: Protection<'_>,
    ) -> io::Result<(Self, mpsc::Receiver<Frame>)> {
        let ((reader, writer), _is_encrypted) = dial::open(address, protection).await?;
        Ok(Self::start(tasks, address, reader, writer))
    }

    /// Connects to a node of a simulated cluster.
    pub(crate) async fn connect_in(
        sandbox: &dyn Sandbox,
        tasks: &Tasks,
        address: &str,
    ) -> io::Result<(Self, mpsc::Receiver<Frame>)> {
        let (reader, writer) = dial::open_in(sandbox, address).await?;
        Ok(Self::start(tasks, address, reader, writer))
    }

    fn start(
        tasks: &Tasks,
        address: &str,
        reader: impl AsyncRead + Unpin + Send + 'static,
        writer: impl AsyncWrite + Unpin + Send + 'static,
    ) -> (Self, mpsc::Receiver<Frame>) {
        let (outgoing, queue) = mpsc::channel(SEND_QUEUE_FRAMES);
        let (pushes, pushed) = mpsc::channel(PUSHES_QUEUED_MAX);
        let waiting = Arc::new(Waiting { answers: Mutex::new(Some(HashMap::new())) });
        let closed = tasks.shutdown().child();
        let peer = Self {
            outgoing,
            waiting: Arc::clone(&waiting),
            next_correlation: Arc::new(AtomicU32::new(1)),
            closed: closed.clone(),
            _open: Arc::new(Open(closed.clone())),
        };
        let address: Arc<str> = address.into();
        tasks.spawn("peer-writer", write(writer, queue, closed.clone()));
        tasks.spawn("peer-reader", async move {
            let ended = closed.or_stop(read(reader, &waiting, pushes)).await;
            if let Some(Err(error)) = ended {
                tracing::debug!(%address, %error, "lost the connection to a node");
            }
            closed.start();
            // Requests that wait learn it by the drop.
            waiting.lock().take();
        });
        (peer, pushed)
    }

    /// Completes when the connection is lost.
    pub async fn closed(&self) {
        self.closed.started().await;
    }

    /// Gives the connection up, for all tasks that hold it.
    pub fn close(&self) {
        self.closed.start();
    }

    pub fn is_closed(&self) -> bool {
        self.closed.has_started()
    }

    /// Asks, and waits for the answer and its payload for at most `wait`.
    pub async fn ask<R: Request>(
        &self,
        request: &R,
        wait: Duration,
    ) -> Result<(R::Response, Bytes), Failure> {
        self.exchange(R::API.number(), request, Bytes::new(), wait).await
    }

    /// Like [`Peer::ask`], for a request with a payload.
    pub async fn ask_with<R: Request>(
        &self,
        request: &R,
        payload: Bytes,
        wait: Duration,
    ) -> Result<R::Response, Failure> {
        Ok(self.exchange(R::API.number(), request, payload, wait).await?.0)
    }

    /// Like [`Peer::ask`], for a response without a payload.
    pub async fn call<R: Request>(
        &self,
        request: &R,
        wait: Duration,
    ) -> Result<R::Response, Failure> {
        Ok(self.exchange(R::API.number(), request, Bytes::new(), wait).await?.0)
    }

    async fn exchange<T: DeserializeOwned>(
        &self,
        api: u16,
        request: &impl Serialize,
        payload: Bytes,
        wait: Duration,
    ) -> Result<(T, Bytes), Failure> {
        let (correlation, answer) = self.send(api, request, payload).await?;
        let answered = receive(answer, wait).await;
        if answered.is_err() {
            self.waiting.lock().as_mut().map(|answers| answers.remove(&correlation));
        }
        answered
    }

    /// Waits for the answer to what [`Peer::begin`] began.
    pub async fn finish<R: Request>(
        &self,
        answer: oneshot::Receiver<Frame>,
        wait: Duration,
    ) -> Result<(R::Response, Bytes), Failure> {
        receive(answer, wait).await
    }

    /// Asks, and gives the correlation and where the answer will be.
    pub async fn begin<R: Request>(
        &self,
        request: &R,
    ) -> Result<(u32, oneshot::Receiver<Frame>), Failure> {
        self.send(R::API.number(), request, Bytes::new()).await
    }

    async fn send(
        &self,
        api: u16,
        request: &impl Serialize,
        payload: Bytes,
    ) -> Result<(u32, oneshot::Receiver<Frame>), Failure> {
        let correlation = self.next_correlation.fetch_add(1, Ordering::Relaxed);
        let (reply, answer) = oneshot::channel();
        let gone = || lost(ErrorCode::NotReady, "the connection to a node was lost");
        self.waiting.lock().as_mut().ok_or_else(gone)?.insert(correlation, reply);
        let head = head(api, request, correlation, payload.len())?;
        let sent = self.outgoing.send(Outgoing { head, payload }).await;
        sent.map_err(|_closed| gone())?;
        Ok((correlation, answer))
    }

    /// Sends a message that has no answer, waiting for room in the queue.
    pub async fn tell<R: Request>(&self, request: &R) -> Result<(), Failure> {
        let head = head(R::API.number(), request, 0, 0)?;
        let sent = self.outgoing.send(Outgoing { head, payload: Bytes::new() }).await;
        sent.map_err(|_closed| lost(ErrorCode::NotReady, "the connection to a node was lost"))
    }

    /// Sends a message that has no answer if there is room in the queue. Says whether it was taken.
    pub fn post<R: Request>(&self, request: &R, payload: Bytes) -> bool {
        let Ok(head) = head(R::API.number(), request, 0, payload.len()) else { return false };
        self.outgoing.try_send(Outgoing { head, payload }).is_ok()
    }
}

async fn receive<T: DeserializeOwned>(
    answer: oneshot::Receiver<Frame>,
    wait: Duration,
) -> Result<(T, Bytes), Failure> {
    let frame = timeout(wait, answer)
        .await
        .map_err(|_elapsed| lost(ErrorCode::Timeout, "a node did not respond in time"))?
        .map_err(|_dropped| lost(ErrorCode::NotReady, "the connection to a node was lost"))?;
    let outcome: Result<T, Failure> = frame.message().map_err(|error| undecodable(&error))?;
    outcome.map(|response| (response, frame.payload))
}

fn head(
    api: u16,
    request: &impl Serialize,
    correlation: u32,
    payload_bytes: usize,
) -> Result<Bytes, Failure> {
    encode_head(FrameKind::Request, api, correlation, request, payload_bytes)
        .map_err(|error| Failure::new(error.code(), error.to_string()))
}

fn lost(code: ErrorCode, message: &str) -> Failure {
    Failure::new(code, message)
}

fn undecodable(error: &FrameError) -> Failure {
    Failure::new(ErrorCode::Internal, format!("cannot decode a node's response: {error}"))
}

async fn write(
    writer: impl AsyncWrite + Unpin,
    mut queue: mpsc::Receiver<Outgoing>,
    closed: Shutdown,
) {
    let mut writer = BufWriter::with_capacity(64 << 10, writer);
    let writing = async {
        while let Some(Outgoing { head, payload }) = queue.recv().await {
            writer.write_all(&head).await?;
            writer.write_all(&payload).await?;
            if queue.is_empty() {
                writer.flush().await?;
            }
        }
        Ok::<_, io::Error>(())
    };
    if let Some(Err(error)) = closed.or_stop(writing).await {
        tracing::debug!(%error, "cannot send to a node");
    }
    closed.start();
}

async fn read(
    mut reader: impl AsyncRead + Unpin,
    waiting: &Waiting,
    pushes: mpsc::Sender<Frame>,
) -> io::Result<()> {
    let mut decoder = FrameDecoder::new(FRAME_BYTES_MAX);
    let mut received = BytesMut::new();
    loop {
        while let Some(frame) = next_frame(&mut decoder, &mut received)? {
            match frame.kind {
                FrameKind::Response => {
                    let mut answers = waiting.lock();
                    if let Some(reply) =
                        answers.as_mut().and_then(|answers| answers.remove(&frame.correlation))
                    {
                        // The task that asked may have given up.
                        drop(reply.send(frame));
                    }
                }
                FrameKind::Push => {
                    if pushes.send(frame).await.is_err() {
                        return Ok(());
                    }
                }
                FrameKind::Request | FrameKind::Credit | FrameKind::Cancel => {
                    return Err(io::Error::other(format!(
                        "a node sent an unexpected {:?} frame",
                        frame.kind
                    )));
                }
            }
        }
        let wanted_bytes = make_room(&mut received);
        if reader.read_buf(&mut (&mut received).limit(wanted_bytes)).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

/// For an empty buffer the decoder would reserve new memory, since the last push is still in use. By the time of the next push
/// that one's memory is free.
fn next_frame(decoder: &mut FrameDecoder, received: &mut BytesMut) -> io::Result<Option<Frame>> {
    if received.is_empty() { Ok(None) } else { decoder.decode(received).map_err(io::Error::other) }
}

/// Makes room for the whole frame that has begun, and returns how much to read. A buffer that grows
/// step by step, as that of a client does, would copy each push once more.
///
/// The decoder must have seen the frame's length, which bounds it.
fn make_room(received: &mut BytesMut) -> usize {
    let frame_bytes =
        received.first_chunk::<4>().map_or(0, |length| 4 + u32::from_be_bytes(*length) as usize);
    let missing_bytes = frame_bytes.saturating_sub(received.len());
    if received.capacity() - received.len() < missing_bytes.max(1) {
        received.reserve(missing_bytes + READ_AHEAD_BYTES);
    }
    missing_bytes + READ_AHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use tidemark_runtime::{clock::Clock, config::NodeConfig};
    use tidemark_security::tls::Tls;

    use super::*;

    /// Reads a push of 3 MiB. Also returns how many bytes were copied to another place meanwhile.
    fn receive(decoder: &mut FrameDecoder, received: &mut BytesMut) -> (Frame, usize) {
        let payload = vec![7; 3 << 20];
        let head = encode_head(FrameKind::Push, 0, 1, &(), payload.len()).unwrap();
        let sent = [&head[..], &payload].concat();
        let (mut left, mut moved_bytes) = (&sent[..], 0);
        loop {
            let (place, held_bytes) = (received.as_ptr(), received.len());
            if let Some(frame) = next_frame(decoder, received).unwrap() {
                assert!(frame.payload == payload);
                return (frame, moved_bytes);
            }
            let wanted_bytes = make_room(received).min(received.capacity() - received.len());
            moved_bytes += if received.as_ptr() == place { 0 } else { held_bytes };
            received.extend_from_slice(
                left.split_off(..wanted_bytes.min(left.len()).min(50_000)).unwrap(),
            );
        }
    }

    #[test]
    fn a_long_frame_is_read_to_one_place_and_the_next_to_the_same() {
        let (mut decoder, mut received) = (FrameDecoder::new(FRAME_BYTES_MAX), BytesMut::new());
        let (frame, moved_bytes) = receive(&mut decoder, &mut received);
        assert!(moved_bytes <= READ_AHEAD_BYTES, "{moved_bytes} bytes were copied");

        assert!(next_frame(&mut decoder, &mut received).unwrap().is_none());
        make_room(&mut received);
        drop(frame);
        assert!(received.try_reclaim(3 << 20), "the memory of the push was given up");
    }

    #[tokio::test]
    async fn a_node_that_is_slow_gets_no_plain_connection() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().to_str().unwrap();
        let secure = format!("{directory}/secure");
        let config =
            NodeConfig::with(&[("security_dir", &secure), ("data_dir", directory)]).unwrap();
        let tls = Tls::open(&config, &Clock::start()).await.unwrap().unwrap();
        let tasks = Tasks::new(Shutdown::new());
        let slow = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = slow.local_addr().unwrap().to_string();
        let protection = Protection::Tls { tls: &tls, node: 2, or_plain: true };
        let failed = Peer::connect(&tasks, &address, protection).await.err();
        assert_eq!(failed.map(|error| error.kind()), Some(io::ErrorKind::TimedOut));
        slow.set_nonblocking(true).unwrap();
        assert_eq!(slow.incoming().map_while(Result::ok).count(), 1);
    }
}
