//! An in-memory broker for the tests of the client and the CLI. Applications test against `tidemarkd --dev`.
//!
//! It speaks the native protocol over a real loopback socket, and injects faults on demand: see
//! [`Fault`]. Several brokers can form a cluster ([`FakeBroker::join`]), in which the test chooses
//! the leaders. They store nothing on disk, share their logs instead of replicating them, and
//! reject most admin requests.

#![expect(clippy::disallowed_methods, reason = "its tasks end with the broker")]

mod coordinator;
mod log;
mod serve;

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    net::SocketAddr,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use tidemark_protocol::{
    BrokerId, ErrorCode, Offset, TopicPartition,
    api::Api,
    messages::{BrokerMetadata, GroupListing, GroupState, ProducerIdentity},
};
use tokio::{net::TcpListener, sync::watch, task::JoinHandle};
use tokio_util::sync::{CancellationToken, DropGuard};

use coordinator::CoordinatorState;
use log::Topics;

/// A failure of the next request of an API. Each happens once.
#[derive(Clone, Debug)]
pub enum Fault {
    /// The broker refuses the whole request.
    Refuse(ErrorCode),
    /// The broker refuses the first partition of the request, and does nothing for it.
    RefuseFirstPartition(ErrorCode),
    /// The connection breaks before the request is carried out.
    BreakBefore,
    /// The request is carried out, and the connection breaks before the answer.
    BreakAfter,
    /// The request is carried out and answered this much later.
    Delay(Duration),
    /// The request is neither carried out nor answered.
    Swallow,
}

/// A running broker. Stops when it is dropped.
#[derive(Debug)]
pub struct FakeBroker {
    address: SocketAddr,
    state: Arc<BrokerState>,
    listening: Option<Listening>,
}

/// The task that accepts connections. Ends when this is dropped.
#[derive(Debug)]
struct Listening {
    task: JoinHandle<()>,
    stop: DropGuard,
}

/// State that all brokers of a cluster share.
#[derive(Debug)]
struct Shared {
    topics: Mutex<Topics>,
    members: Mutex<Members>,
    /// Counts changes of logs and leaders; notifies fetches and subscriptions that wait.
    changes: watch::Sender<u64>,
    /// The next producer id.
    producers: AtomicI64,
}

/// The brokers of a cluster, for its metadata.
#[derive(Clone, Debug)]
struct Members {
    brokers: BTreeMap<BrokerId, BrokerMetadata>,
    controller: Option<BrokerId>,
    metadata_index: u64,
}

/// State that all connections of one broker share.
#[derive(Debug)]
struct BrokerState {
    id: BrokerId,
    shared: Arc<Shared>,
    faults: Mutex<BTreeMap<Api, VecDeque<Fault>>>,
    requests: Mutex<BTreeMap<Api, usize>>,
    coordinator: Mutex<CoordinatorState>,
    /// While true, the broker accepts connections but answers nothing.
    paused: watch::Sender<bool>,
    connections: watch::Sender<usize>,
    /// Cancelled to break every open connection, then replaced.
    connected: Mutex<CancellationToken>,
}

impl FakeBroker {
    /// Starts a cluster of one broker, with id 1, on a free port of the loopback interface. It
    /// leads every partition and is the controller.
    pub async fn start() -> io::Result<Self> {
        let members = Members { brokers: BTreeMap::new(), controller: Some(1), metadata_index: 0 };
        let shared = Shared {
            topics: Mutex::default(),
            members: Mutex::new(members),
            changes: watch::Sender::new(0),
            producers: AtomicI64::new(0),
        };
        Self::start_in(Arc::new(shared)).await
    }

    /// Starts another broker in the same cluster, with the next free id.
    pub async fn join(&self) -> io::Result<Self> {
        Self::start_in(Arc::clone(&self.state.shared)).await
    }

    async fn start_in(shared: Arc<Shared>) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let id = shared.change_members(|members| {
            let id = members.brokers.keys().max().map_or(1, |last| last + 1);
            let (host, port) = (address.ip().to_string(), address.port());
            let broker = BrokerMetadata { id, host, port, ..BrokerMetadata::default() };
            members.brokers.insert(id, broker);
            id
        });
        let mut broker = Self { address, state: BrokerState::new(id, shared), listening: None };
        broker.listen(listener);
        Ok(broker)
    }

    /// The broker's address, `host:port`, for [`crate::ClientConfig`].
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// The broker's id.
    pub fn id(&self) -> BrokerId {
        self.state.id
    }

    /// Makes this broker the leader of a partition, in the next leader epoch.
    pub fn lead(&self, topic: &str, partition: u32) {
        self.state.shared.set_leader(topic, partition, Some(self.id()));
    }

    /// Leaves a partition without a leader, in the next leader epoch.
    pub fn depose(&self, topic: &str, partition: u32) {
        self.state.shared.set_leader(topic, partition, None);
    }

    /// Makes this broker the active controller.
    pub fn control(&self) {
        self.state.shared.change_members(|members| members.controller = Some(self.id()));
    }

    /// Makes a node that is no broker the active controller, so that clients cannot connect to it.
    pub fn use_dedicated_controller(&self) {
        self.state.shared.change_members(|members| members.controller = Some(BrokerId::MAX));
    }

    /// Marks this broker as fenced, or not, in the metadata. It serves requests either way.
    pub fn fence(&self, fenced: bool) {
        self.state.shared.change_members(|members| {
            if let Some(broker) = members.brokers.get_mut(&self.state.id) {
                broker.fenced = fenced;
            }
        });
    }

    /// Pauses or continues the broker, like `SIGSTOP` and `SIGCONT`: connections stay open, and no
    /// request is answered.
    pub fn pause(&self, paused: bool) {
        self.state.paused.send_replace(paused);
    }

    /// Makes the next request of this API fail. Further faults queue up for the requests after it.
    pub fn inject(&self, api: Api, fault: Fault) {
        locked(&self.state.faults).entry(api).or_default().push_back(fault);
    }

    /// How many requests of this API the broker has received.
    pub fn requests(&self, api: Api) -> usize {
        locked(&self.state.requests).get(&api).copied().unwrap_or(0)
    }

    /// How many connections are open.
    pub fn connections(&self) -> usize {
        *self.state.connections.borrow()
    }

    /// Waits until every connection is closed.
    pub async fn all_closed(&self) {
        let mut connections = self.state.connections.subscribe();
        // The sender lives as long as `self`.
        drop(connections.wait_for(|count| *count == 0).await);
    }

    /// Breaks every connection. The broker accepts new ones.
    pub fn break_connections(&self) {
        self.state.break_connections();
    }

    /// Breaks every connection and accepts none until [`FakeBroker::resume`]. Keeps the logs.
    pub async fn stop(&mut self) {
        if let Some(Listening { task, stop }) = self.listening.take() {
            drop(stop);
            // The port is free once the task has ended; how it ended does not matter.
            drop(task.await);
        }
        self.state.break_connections();
    }

    /// Breaks every connection and cuts the broker off from its cluster. Clients may connect again;
    /// the broker then shows them the cluster as it was, whatever the others decide. It
    /// acknowledges no writes.
    pub async fn cut_off(&mut self) -> io::Result<()> {
        self.stop().await;
        let shared = &self.state.shared;
        let alone = Shared {
            topics: Mutex::new(locked(&shared.topics).clone()),
            members: Mutex::new(locked(&shared.members).clone()),
            changes: watch::Sender::new(0),
            producers: AtomicI64::new(shared.producers.load(Ordering::Relaxed)),
        };
        self.state = BrokerState::new(self.id(), Arc::new(alone));
        locked(&self.state.faults).insert(Api::Produce, vec![Fault::Swallow; 1000].into());
        self.resume()
    }

    /// Accepts connections again, on the same port.
    pub fn resume(&mut self) -> io::Result<()> {
        let socket = tokio::net::TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind(self.address)?;
        self.listen(socket.listen(128)?);
        Ok(())
    }

    /// Deletes the records below `offset`, as retention would.
    pub fn trim(&self, topic: &str, partition: u32, offset: u64) {
        locked(&self.state.shared.topics).trim(topic, partition, offset);
    }

    /// The stored batches of a partition, in order.
    pub fn stored(&self, topic: &str, partition: u32) -> Vec<tidemark_protocol::batch::Batch> {
        locked(&self.state.shared.topics).stored(topic, partition)
    }

    /// The offsets that producers have committed in transactions here, with the producer's
    /// identity, in the order of the commits.
    pub fn transactional_offsets(&self) -> Vec<(ProducerIdentity, Offset)> {
        locked(&self.state.coordinator).transactional_offsets.clone()
    }

    /// Assigns these partitions, and no others, to every member of a group that this broker
    /// coordinates. Before the first call the broker refuses groups.
    pub fn assign<'a>(&self, partitions: impl IntoIterator<Item = (&'a str, u32)>) {
        let topics = locked(&self.state.shared.topics);
        let named = partitions.into_iter().filter_map(|(topic, partition)| {
            Some(TopicPartition { topic_id: topics.id_of(topic)?, partition })
        });
        let assigned = named.collect();
        drop(topics);
        locked(&self.state.coordinator).assigned = Some(assigned);
    }

    /// Adds an empty group to those that this broker lists.
    pub fn list_group(&self, name: &str) {
        let listing = GroupListing {
            group: name.to_owned(),
            state: GroupState::Empty,
            is_classic: false,
            members: 0,
        };
        locked(&self.state.coordinator).listed_groups.push(listing);
    }

    /// The partitions that a group's member reported as its own in its last heartbeat.
    pub fn owned(&self) -> Vec<TopicPartition> {
        locked(&self.state.coordinator).owned.clone()
    }

    /// The offsets committed for groups here, in the order of the commits.
    pub fn group_offsets(&self) -> Vec<(TopicPartition, Offset)> {
        locked(&self.state.coordinator).group_offsets.clone()
    }

    fn listen(&mut self, listener: TcpListener) {
        let stop = CancellationToken::new();
        let accepting = serve::accept(listener, self.state.clone(), stop.clone());
        let task = tokio::spawn(accepting);
        self.listening = Some(Listening { task, stop: stop.drop_guard() });
    }
}

impl Drop for FakeBroker {
    fn drop(&mut self) {
        self.state.break_connections();
    }
}

impl BrokerState {
    fn new(id: BrokerId, shared: Arc<Shared>) -> Arc<Self> {
        Arc::new(Self {
            id,
            shared,
            faults: Mutex::default(),
            requests: Mutex::default(),
            coordinator: Mutex::default(),
            paused: watch::Sender::new(false),
            connections: watch::Sender::new(0),
            connected: Mutex::default(),
        })
    }

    fn break_connections(&self) {
        std::mem::take(&mut *locked(&self.connected)).cancel();
    }

    /// Counts a request and takes its fault.
    fn receive(&self, api: Api) -> Option<Fault> {
        *locked(&self.requests).entry(api).or_default() += 1;
        locked(&self.faults).get_mut(&api).and_then(VecDeque::pop_front)
    }

    /// Waits until the broker is not paused.
    async fn wait_unpaused(&self) {
        let mut paused = self.paused.subscribe();
        // The sender lives as long as `self`.
        drop(paused.wait_for(|paused| !paused).await);
    }
}

impl Shared {
    fn next_producer_id(&self) -> i64 {
        self.producers.fetch_add(1, Ordering::Relaxed)
    }

    fn changed(&self) {
        self.changes.send_modify(|count| *count += 1);
    }

    fn change_members<T>(&self, change: impl FnOnce(&mut Members) -> T) -> T {
        let mut members = locked(&self.members);
        members.metadata_index += 1;
        change(&mut members)
    }

    fn set_leader(&self, topic: &str, partition: u32, leader: Option<BrokerId>) {
        locked(&self.topics).set_leader(topic, partition, leader);
        self.change_members(|_| {});
        self.changed();
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
