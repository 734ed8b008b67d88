//! Connections that move between threads, with a protocol of one-byte requests.

use std::{
    future::pending,
    ops::RangeInclusive,
    sync::{Mutex, mpsc as blocking},
    thread,
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use tidemark_runtime::{config::NodeConfig, memory::Memory, tasks};
use tidemark_security::access::{AnonymousAccess, ConnectionSlot};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::{Notify, mpsc},
    task::JoinHandle,
    time::timeout,
};

use super::*;
use crate::{BufferPool, FramingError, Limits, Order, Pending, Reply, Started};

const WAIT_MAX: Duration = Duration::from_mins(1);
const FRAME_BYTES: usize = 5;
const WRITE: u8 = b'w';
/// A write that blocks until the test lets it go.
const HUNG_WRITE: u8 = b'h';
const HEARTBEAT: u8 = b'b';

/// Responds with 1 on a producer thread, and with 0 on any other.
struct Handler {
    may_block: bool,
    disk: Arc<Disk>,
}

struct Disk {
    has_hung: Notify,
    recovers: Mutex<blocking::Receiver<()>>,
}

impl ProtocolHandler for Handler {
    type Request = u8;

    fn frame_lengths(&self) -> RangeInclusive<usize> {
        1..=1
    }

    fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<u8>, FramingError> {
        Ok((buffer.len() >= FRAME_BYTES).then(|| buffer.split_to(FRAME_BYTES)[FRAME_BYTES - 1]))
    }

    fn order(&self, request: &u8) -> Order {
        if *request == HEARTBEAT { Order::Beside } else { Order::Produce }
    }

    async fn begin(&mut self, request: u8) -> Started {
        let (may_block, disk) = (self.may_block, Arc::clone(&self.disk));
        let reply = async move {
            assert_eq!(may_block, thread::current().name() == Some("producer"));
            if request == HUNG_WRITE {
                disk.has_hung.notify_one();
                disk.recovers.lock().unwrap().recv().unwrap_err();
            }
            Reply::new(Bytes::from(vec![u8::from(may_block)]), Vec::new())
        };
        Started::Reply { held_bytes: 1, pending: Pending::Waiting(Box::pin(reply)) }
    }

    fn has_written_through(&self) -> bool {
        true
    }

    fn set_may_block(&mut self, may_block: bool) {
        self.may_block = may_block;
    }

    fn knows_peer(&mut self) -> bool {
        true
    }

    fn anonymous_access(&self) -> AnonymousAccess {
        AnonymousAccess::Write
    }

    fn mark_authenticated(&self, _slot: &ConnectionSlot) {}

    fn has_subscriptions(&self) -> bool {
        false
    }

    fn owes_last_pushes(&self) -> bool {
        false
    }
}

/// A broker with descriptors for one producer thread.
struct Rig {
    threads: ProducerThreads,
    disk: Arc<Disk>,
    _hang: blocking::Sender<()>,
}

impl Rig {
    fn new() -> Self {
        let (hang, recovers) = blocking::channel();
        Self {
            threads: ProducerThreads::new(Tasks::new(tasks::Shutdown::new()), 8, 9),
            disk: Arc::new(Disk { has_hung: Notify::new(), recovers: Mutex::new(recovers) }),
            _hang: hang,
        }
    }

    async fn connect(&self) -> (TcpStream, JoinHandle<Closed>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (socket, _) = listener.accept().await.unwrap();
        socket.set_nodelay(true).unwrap();
        let config = NodeConfig::default();
        let limits = Limits { idle_timeout: Duration::from_hours(1), ..Limits::of(&config) };
        let handler = Handler { may_block: false, disk: Arc::clone(&self.disk) };
        let (_pushes_in, pushes) = mpsc::channel(1);
        let pool = BufferPool::new(Memory::of(&config));
        let connection = Connection::new(socket, BytesMut::new(), handler, pushes, limits, pool);
        let serving = connection.run_with(self.threads.clone(), Box::pin(pending()));
        (client, self.threads.tasks.spawn("connection", serving))
    }
}

async fn send(client: &mut TcpStream, requests: &[u8]) {
    let frames: Vec<u8> = requests.iter().flat_map(|request| [0, 0, 0, 1, *request]).collect();
    client.write_all(&frames).await.unwrap();
}

async fn call(client: &mut TcpStream, requests: &[u8]) -> Vec<u8> {
    send(client, requests).await;
    let mut responses = vec![0; requests.len()];
    timeout(WAIT_MAX, client.read_exact(&mut responses)).await.expect("responses").unwrap();
    responses
}

/// Whether a producer thread serves the last of many writes. A tick between them restarts their count.
async fn gets_thread(client: &mut TcpStream) -> bool {
    for _ in 0..3 * BUSY_WRITES {
        call(client, &[WRITE]).await;
    }
    call(client, &[WRITE]).await == [1]
}

#[tokio::test]
async fn a_producer_thread_serves_only_writes_and_only_one_connection() {
    let rig = Rig::new();
    let (mut first, serving) = rig.connect().await;
    let (mut second, _serving) = rig.connect().await;
    assert!(gets_thread(&mut first).await);
    assert!(!gets_thread(&mut second).await);

    assert_eq!(call(&mut first, &[WRITE, WRITE, HEARTBEAT, WRITE]).await, [1, 1, 0, 0]);
    drop(rig.threads.free.acquire().await.unwrap());
    assert!(gets_thread(&mut first).await);
    drop(first);
    assert!(matches!(serving.await.unwrap(), Closed::ByPeer));
    drop(rig.threads.free.acquire().await.unwrap());
    assert!(gets_thread(&mut second).await);
}

#[tokio::test]
async fn a_connection_can_be_closed_while_its_thread_is_blocked() {
    let rig = Rig::new();
    let (mut producer, serving) = rig.connect().await;
    let (mut other, _serving) = rig.connect().await;
    assert!(gets_thread(&mut producer).await);
    send(&mut producer, &[HUNG_WRITE]).await;
    rig.disk.has_hung.notified().await;
    assert_eq!(call(&mut other, &[HEARTBEAT]).await, [0]);
    serving.abort();
    let end = timeout(WAIT_MAX, producer.read(&mut [0])).await;
    assert_eq!(end.expect("the connection is closed").unwrap(), 0);
}

#[test]
fn a_connection_moves_with_only_writes_in_flight_and_returns_after_a_quiet_tick() {
    let mut placement = Placement::default();
    (0..BUSY_WRITES).for_each(|_| placement.count_write());
    assert!(placement.moves(BUSY_WRITES) && !placement.moves(BUSY_WRITES + 1));
    placement.has_thread = true;
    placement.tick();
    assert!(!placement.is_returning());
    placement.count_write();
    placement.tick();
    assert!(placement.is_returning() && !placement.moves(1) && placement.moves(0));
}
