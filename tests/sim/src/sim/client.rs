//! Simulated clients: producers, consumers and an administrator, each a faithful model of how the
//! real client reacts to the same responses. The real client's own logic decides what is safe to
//! retry.

pub mod admin;
pub mod classic;
pub mod consumer;
pub mod copier;
pub(super) mod kafka;
pub mod member;
mod native;
mod numbers;
mod pipeline;
pub mod prober;
pub mod producer;
mod rack;
pub mod reader;
pub mod registrar;
mod request;
mod share;
pub mod streams;
pub mod transactor;

use std::{collections::BTreeMap, sync::Arc};

use tidemark_client::RequestError;
use tidemark_protocol::{
    Failure, LeaderEpoch, NodeId, TopicId, TopicPartition, frame::Preface,
    partitioner::partition_for_key,
};

pub use self::{numbers::Written, rack::rack_name};
use self::{
    rack::Rack,
    request::{Correlation, Fetched, Protocol, Request, Response, TopicView},
};
use super::{
    core::{Core, Event, MS, Micros},
    message::{Message, all_frames},
    network::{Address, ConnectionId, Delivery, Network, Packet},
    shape::is_plain,
};
use crate::history::Partition;

/// Identifies a client. It is also the client's process id in the history.
pub type ClientId = u32;

/// How long a client waits for a response.
const RESPONSE_TIMEOUT_US: Micros = 1_500 * MS;
/// The timeout that requests pass to a coordinator or the controller. It is longer than the client
/// itself waits.
const BROKER_TIMEOUT_MS: u32 = 3_000;
/// The age at which a client refreshes its metadata.
const METADATA_AGE_US: Micros = 1_000 * MS;
/// How long a client backs off before it refreshes its metadata after an error.
pub const REFRESH_US: Micros = 80 * MS;

/// This many of a thousand clients produce and fetch over the Kafka protocol.
const KAFKA_PER_MILLE: u64 = 400;
/// How many of a thousand fetches use long polling, and the limit on their wait.
const WAITS_PER_MILLE: u64 = 400;
const WAIT_MS_MAX: u64 = 500;

/// The outcome of a request.
#[derive(Debug)]
pub enum Reply {
    Response(Response),
    Refused(Failure),
    /// No response arrived, so it is unknown whether the request took effect.
    Lost,
}

impl Reply {
    fn of(outcome: Result<Response, Failure>) -> Self {
        outcome.map_or_else(Self::Refused, Self::Response)
    }

    /// Whether the request may have taken effect although it did not succeed. This uses the real
    /// client's rule.
    pub fn is_indeterminate(&self) -> bool {
        match self {
            Self::Response(_) => false,
            Self::Lost => true,
            Self::Refused(failure) => refused(failure).is_indeterminate(),
        }
    }

    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Response(_) => false,
            Self::Lost => true,
            Self::Refused(failure) => refused(failure).is_retriable(),
        }
    }
}

fn refused(failure: &Failure) -> RequestError {
    RequestError::Refused(failure.clone())
}

#[derive(Debug)]
struct Link {
    connection: ConnectionId,
    is_open: bool,
    /// The messages to send when the connection has opened.
    waiting: Vec<(Correlation, Message)>,
}

/// A request that awaits its response.
#[derive(Debug)]
struct PendingRequest {
    request: Request,
    connection: ConnectionId,
    deadline_us: Micros,
}

/// A client's connections, its outstanding requests, and its cached metadata.
#[derive(Debug)]
pub struct Caller {
    pub id: ClientId,
    links: BTreeMap<(NodeId, Protocol), Link>,
    next: Correlation,
    asked: BTreeMap<Correlation, PendingRequest>,
    pub topics: Vec<TopicView>,
    learned_us: Micros,
    learned_index: u64,
    nodes: Vec<NodeId>,
    /// Whether the client produces and fetches over the Kafka protocol. This is drawn at its first
    /// request.
    speaks_kafka: Option<bool>,
    rack: Rack,
}

/// The parts of the simulation that a client uses.
pub struct ClientIo<'a> {
    pub core: &'a mut Core,
    pub net: &'a mut Network,
}

impl Caller {
    pub fn new(id: ClientId, nodes: Vec<NodeId>) -> Self {
        Self {
            id,
            links: BTreeMap::new(),
            next: 1,
            asked: BTreeMap::new(),
            topics: Vec::new(),
            learned_us: 0,
            learned_index: 0,
            nodes,
            speaks_kafka: None,
            rack: Rack::default(),
        }
    }

    /// Creates the caller of a consumer, which may have a rack.
    fn in_any_rack(id: ClientId, nodes: Vec<NodeId>, core: &mut Core) -> Self {
        Self { rack: Rack::draw(&nodes, core), ..Self::new(id, nodes) }
    }

    /// Sends a request to a node, and returns the correlation id under which its outcome is
    /// reported.
    pub fn ask(&mut self, to: NodeId, request: Request, io: &mut ClientIo<'_>) -> Correlation {
        self.ask_within(RESPONSE_TIMEOUT_US, to, request, io)
    }

    /// Like [`Self::ask`], with another timeout.
    pub fn ask_within(
        &mut self,
        timeout_us: Micros,
        to: NodeId,
        request: Request,
        io: &mut ClientIo<'_>,
    ) -> Correlation {
        let correlation = self.next;
        self.next += 1;
        let from = Address::Client(self.id);
        let ClientIo { core, net } = io;
        let speaks_kafka = *self.speaks_kafka.get_or_insert_with(|| core.chance(KAFKA_PER_MILLE));
        let translated = speaks_kafka
            .then(|| kafka::records::translate(&request, &self.topics, self.rack.name(), core));
        let request = translated.flatten().map_or(request, Request::Kafka);
        let link = self.links.entry((to, request.protocol())).or_insert_with(|| Link {
            connection: net.dial(core, from, to),
            is_open: false,
            waiting: Vec::new(),
        });
        let message = match &request {
            Request::Kafka(request) => kafka::encode(self.id, correlation, request),
            request => native::encode(correlation, request, self.rack.name()),
        };
        let (connection, deadline_us) = (link.connection, core.now_us() + timeout_us);
        self.asked.insert(correlation, PendingRequest { request, connection, deadline_us });
        if link.is_open {
            net.send(core, connection, from, message);
        } else {
            link.waiting.push((correlation, message));
        }
        core.after(timeout_us, Event::Client { client: self.id, timer: 0 });
        correlation
    }

    /// Requests metadata from a random node.
    pub fn refresh(&mut self, io: &mut ClientIo<'_>) -> Correlation {
        self.ask_any_node(Request::Metadata, io)
    }

    /// Sends a request to a random node.
    pub fn ask_any_node(&mut self, request: Request, io: &mut ClientIo<'_>) -> Correlation {
        let node = *io.core.random.pick(&self.nodes);
        self.ask(node, request, io)
    }

    /// Closes a request's connection, as the real client does on a timeout. Returns the outcomes of
    /// all requests on it.
    pub fn give_up(
        &mut self,
        correlation: Correlation,
        io: &mut ClientIo<'_>,
    ) -> Vec<(Correlation, Reply)> {
        let Some(&PendingRequest { connection, .. }) = self.asked.get(&correlation) else {
            return Vec::new();
        };
        io.net.close(io.core, connection, Address::Client(self.id));
        self.lost(connection)
    }

    /// Breaks a request's connection. Data that was already sent may still arrive, possibly late.
    pub fn break_off(&mut self, correlation: Correlation, io: &mut ClientIo<'_>) {
        if let Some(PendingRequest { connection, .. }) = self.asked.get(&correlation) {
            io.net.reset(io.core, *connection);
        }
    }

    /// Breaks a request's connection, and delivers the request `late_us` from now.
    pub fn abandon(&mut self, correlation: Correlation, late_us: Micros, io: &mut ClientIo<'_>) {
        if let Some(PendingRequest { connection, .. }) = self.asked.get(&correlation) {
            io.net.abandon(io.core, *connection, late_us);
        }
    }

    /// Handles a delivery from the network, and returns the outcomes of the requests that it
    /// completes.
    pub fn receive(
        &mut self,
        delivery: Delivery,
        io: &mut ClientIo<'_>,
    ) -> Vec<(Correlation, Reply)> {
        let (connection, from) = (delivery.connection, Address::Client(self.id));
        let found = self.links.iter_mut().find(|(_, link)| link.connection == connection);
        let Some((&(_, protocol), link)) = found else { return Vec::new() };
        match (delivery.packet, protocol) {
            (Packet::Accepted, _) => {
                link.is_open = true;
                let preface = Message::copy_from_slice(&Preface::OURS.encode());
                let preface = (protocol == Protocol::Native).then_some(preface);
                let waiting = link.waiting.drain(..).map(|(_, message)| message);
                for message in preface.into_iter().chain(waiting) {
                    io.net.send(io.core, connection, from, message);
                }
                Vec::new()
            }
            (Packet::Message(message), Protocol::Native) => {
                let replies = all_frames(&message).map(|frame| {
                    let correlation = frame.correlation.into();
                    (correlation, Reply::of(native::decode(&self.on_reply(correlation), &frame)))
                });
                replies.collect()
            }
            (Packet::Message(message), Protocol::Kafka) => {
                let replies = kafka::responses(message).map(|(correlation, response)| {
                    let Request::Kafka(request) = self.on_reply(correlation) else {
                        panic!("a response arrived on another connection than its request");
                    };
                    (correlation, Reply::of(kafka::decode(&request, response)))
                });
                replies.collect()
            }
            (Packet::Closed, _) => self.lost(connection),
            (Packet::Open, _) => unreachable!("clients do not listen"),
        }
    }

    fn on_reply(&mut self, correlation: Correlation) -> Request {
        self.asked.remove(&correlation).expect("a broker responds to each request once").request
    }

    /// Fails all requests on a closed connection. Those that were sent have an unknown outcome, and
    /// the others have certainly failed.
    fn lost(&mut self, connection: ConnectionId) -> Vec<(Correlation, Reply)> {
        let mut unsent = Vec::new();
        self.links.retain(|_, link| {
            if link.connection == connection {
                unsent.extend(link.waiting.iter().map(|(correlation, _)| *correlation));
            }
            link.connection != connection
        });
        let lost: Vec<_> = self
            .asked
            .iter()
            .filter(|(_, pending)| pending.connection == connection)
            .map(|(correlation, _)| *correlation)
            .collect();
        lost.into_iter()
            .map(|correlation| {
                self.asked.remove(&correlation);
                let reply = if unsent.contains(&correlation) {
                    Reply::Refused(Failure::new(
                        tidemark_protocol::ErrorCode::NotReady,
                        "no connection",
                    ))
                } else {
                    Reply::Lost
                };
                (correlation, reply)
            })
            .collect()
    }

    /// Fails the requests that have timed out, and closes their connections, as the real client
    /// does.
    pub fn overdue(&mut self, io: &mut ClientIo<'_>) -> Vec<(Correlation, Reply)> {
        let now_us = io.core.now_us();
        let late = self.asked.values().filter(|pending| pending.deadline_us <= now_us);
        let mut connections: Vec<_> = late.map(|pending| pending.connection).collect();
        connections.dedup();
        let mut replies = Vec::new();
        for connection in connections {
            io.net.close(io.core, connection, Address::Client(self.id));
            replies.extend(self.lost(connection));
        }
        replies
    }

    /// Caches the metadata of topics. Like the real client, it ignores metadata that is older than
    /// the cache.
    pub fn learn(&mut self, index: u64, topics: Vec<TopicView>, io: &ClientIo<'_>) {
        if index >= self.learned_index {
            self.learned_index = index;
            self.topics = topics;
            self.learned_us = io.core.now_us();
        }
    }

    /// Whether the cached metadata is empty or too old.
    pub fn is_stale(&self, io: &ClientIo<'_>) -> bool {
        self.topics.is_empty() || io.core.now_us() - self.learned_us > METADATA_AGE_US
    }

    /// The leader and leader epoch of a partition, according to the cached metadata.
    pub fn leader(&self, partition: TopicPartition) -> Option<(NodeId, LeaderEpoch)> {
        let topic = self.topics.iter().find(|topic| topic.id == partition.topic_id)?;
        let (leader, epoch) = topic.partitions.get(partition.partition as usize)?;
        Some(((*leader)?, *epoch))
    }

    /// All known partitions of the plain topics, which are used without groups or transactions.
    pub fn partitions(&self) -> Vec<TopicPartition> {
        let plain = self.topics.iter().filter(|topic| is_plain(&topic.name));
        plain.flat_map(partitions_of).collect()
    }

    /// Every partition of a topic.
    pub fn partitions_of(&self, name: &str) -> Vec<TopicPartition> {
        self.topics.iter().filter(|topic| topic.name == name).flat_map(partitions_of).collect()
    }

    /// The broker that coordinates this key.
    pub fn coordinator(&self, topic: &str, key: &str) -> Option<NodeId> {
        let topic = self.topics.iter().find(|it| it.name == topic)?;
        let count = u32::try_from(topic.partitions.len()).ok()?;
        let partition = partition_for_key(key.as_bytes(), count);
        let (leader, _) = topic.partitions.get(partition as usize)?;
        *leader
    }

    /// The index of the cached metadata.
    pub fn metadata_index(&self) -> u64 {
        self.learned_index
    }
}

fn partitions_of(topic: &TopicView) -> impl Iterator<Item = TopicPartition> + use<> {
    let (topic_id, count) = (topic.id, topic.partitions.len());
    (0..).take(count).map(move |partition| TopicPartition { topic_id, partition })
}

/// Draws how long a fetch waits for records. The client must send nothing else to that broker
/// meanwhile.
fn draw_wait_ms(core: &mut Core) -> u32 {
    let wait_ms = if core.chance(WAITS_PER_MILLE) { core.draw(1, WAIT_MS_MAX) } else { 0 };
    u32::try_from(wait_ms).expect("less than a second")
}

/// The user as which a client is logged in.
pub fn user_name(id: ClientId) -> String {
    format!("client-{id}")
}

/// The name of a partition in the history. It uses the topic's id, because topic names are reused.
pub fn named(partition: TopicPartition) -> Partition {
    Partition::new(topic_name(partition.topic_id), partition.partition)
}

fn topic_name(id: TopicId) -> Arc<str> {
    id.to_string()[..8].into()
}
