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
pub mod producer;
mod rack;
pub mod reader;
pub mod registrar;
mod request;
mod share;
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
    network::{Address, ConnectionId, Delivery, Network, Parcel},
    shape::is_plain,
};
use crate::history::Partition;

/// Names a client; in a history, its process.
pub type ClientId = u32;

/// How long an answer is waited for.
const ANSWER_US: Micros = 1_500 * MS;
/// How long a coordinator or the controller may take: longer than its client waits.
const BROKER_TIMEOUT_MS: u32 = 3_000;
/// How old a client lets its knowledge of topics become.
const METADATA_AGE_US: Micros = 1_000 * MS;
/// How long a client waits before it looks for leaders again.
pub const REFRESH_US: Micros = 80 * MS;

/// So many of a thousand clients produce and fetch in Kafka's protocol.
const KAFKA_PER_MILLE: u64 = 400;
/// So many of a thousand fetches of consumers and readers wait for records, and for how long at most.
const WAITS_PER_MILLE: u64 = 400;
const WAIT_MS_MAX: u64 = 500;

/// How a question ended.
#[derive(Debug)]
pub enum Answer {
    Response(Response),
    Refused(Failure),
    /// It is unknown whether it was carried out.
    Lost,
}

impl Answer {
    fn of(outcome: Result<Response, Failure>) -> Self {
        outcome.map_or_else(Self::Refused, Self::Response)
    }

    /// Whether the broker may have acted on the request although it did not say so: the shipped rule.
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
    /// What is sent once it is open.
    waiting: Vec<(Correlation, Message)>,
}

/// A request without an answer.
#[derive(Debug)]
struct Question {
    request: Request,
    connection: ConnectionId,
    deadline_us: Micros,
}

/// A client's connections, its questions, and what it knows of the cluster.
#[derive(Debug)]
pub struct Caller {
    pub id: ClientId,
    links: BTreeMap<(NodeId, Protocol), Link>,
    next: Correlation,
    asked: BTreeMap<Correlation, Question>,
    pub topics: Vec<TopicView>,
    learned_us: Micros,
    learned_index: u64,
    nodes: Vec<NodeId>,
    /// Whether it produces and fetches in Kafka's protocol. Drawn with its first request.
    speaks_kafka: Option<bool>,
    rack: Rack,
}

/// What a client acts through.
pub struct Reach<'a> {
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

    /// A consumer that may name a rack in its fetches.
    fn in_any_rack(id: ClientId, nodes: Vec<NodeId>, core: &mut Core) -> Self {
        Self { rack: Rack::draw(&nodes, core), ..Self::new(id, nodes) }
    }

    /// Asks a node. The answer, or that there is none, comes under the number given back.
    pub fn ask(&mut self, to: NodeId, request: Request, reach: &mut Reach<'_>) -> Correlation {
        self.ask_within(ANSWER_US, to, request, reach)
    }

    /// Asks a node, and waits so long for the answer.
    pub fn ask_within(
        &mut self,
        patience_us: Micros,
        to: NodeId,
        request: Request,
        reach: &mut Reach<'_>,
    ) -> Correlation {
        let correlation = self.next;
        self.next += 1;
        let from = Address::Client(self.id);
        let Reach { core, net } = reach;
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
        let (connection, deadline_us) = (link.connection, core.now_us() + patience_us);
        self.asked.insert(correlation, Question { request, connection, deadline_us });
        if link.is_open {
            net.send(core, connection, from, message);
        } else {
            link.waiting.push((correlation, message));
        }
        core.after(patience_us, Event::Client { client: self.id, timer: 0 });
        correlation
    }

    /// Asks any node where the leaders are.
    pub fn refresh(&mut self, reach: &mut Reach<'_>) -> Correlation {
        self.ask_anybody(Request::Metadata, reach)
    }

    /// Asks any node.
    pub fn ask_anybody(&mut self, request: Request, reach: &mut Reach<'_>) -> Correlation {
        let node = *reach.core.random.pick(&self.nodes);
        self.ask(node, request, reach)
    }

    /// Gives up the connection that a question went over, as the shipped client does when no answer comes.
    pub fn give_up(
        &mut self,
        correlation: Correlation,
        reach: &mut Reach<'_>,
    ) -> Vec<(Correlation, Answer)> {
        let Some(&Question { connection, .. }) = self.asked.get(&correlation) else {
            return Vec::new();
        };
        reach.net.close(reach.core, connection, Address::Client(self.id));
        self.lost(connection)
    }

    /// The connection that a question went over breaks: what was sent may arrive all the same, and late.
    pub fn break_off(&mut self, correlation: Correlation, reach: &mut Reach<'_>) {
        if let Some(Question { connection, .. }) = self.asked.get(&correlation) {
            reach.net.reset(reach.core, *connection);
        }
    }

    /// The connection that a question went over breaks, and the question arrives `late_us` from now.
    pub fn abandon(&mut self, correlation: Correlation, late_us: Micros, reach: &mut Reach<'_>) {
        if let Some(Question { connection, .. }) = self.asked.get(&correlation) {
            reach.net.abandon(reach.core, *connection, late_us);
        }
    }

    /// Takes in what a connection brings, and gives the answers that are in it.
    pub fn take_in(
        &mut self,
        delivery: Delivery,
        reach: &mut Reach<'_>,
    ) -> Vec<(Correlation, Answer)> {
        let (connection, from) = (delivery.connection, Address::Client(self.id));
        let found = self.links.iter_mut().find(|(_, link)| link.connection == connection);
        let Some((&(_, protocol), link)) = found else { return Vec::new() };
        match (delivery.parcel, protocol) {
            (Parcel::Accepted, _) => {
                link.is_open = true;
                let preface = Message::copy_from_slice(&Preface::OURS.encode());
                let preface = (protocol == Protocol::Native).then_some(preface);
                let waiting = link.waiting.drain(..).map(|(_, message)| message);
                for message in preface.into_iter().chain(waiting) {
                    reach.net.send(reach.core, connection, from, message);
                }
                Vec::new()
            }
            (Parcel::Message(message), Protocol::Native) => {
                let answers = all_frames(&message).map(|frame| {
                    let correlation = frame.correlation.into();
                    (correlation, Answer::of(native::decode(&self.answered(correlation), &frame)))
                });
                answers.collect()
            }
            (Parcel::Message(message), Protocol::Kafka) => {
                let answers = kafka::responses(message).map(|(correlation, response)| {
                    let Request::Kafka(request) = self.answered(correlation) else {
                        panic!("an answer came over another connection than its request");
                    };
                    (correlation, Answer::of(kafka::decode(&request, response)))
                });
                answers.collect()
            }
            (Parcel::Closed, _) => self.lost(connection),
            (Parcel::Open, _) => unreachable!("clients do not listen"),
        }
    }

    fn answered(&mut self, correlation: Correlation) -> Request {
        self.asked.remove(&correlation).expect("a broker answers each request once").request
    }

    /// The connection is gone, and with it the answers to what was sent. What was not is known not to be carried out.
    fn lost(&mut self, connection: ConnectionId) -> Vec<(Correlation, Answer)> {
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
            .filter(|(_, question)| question.connection == connection)
            .map(|(correlation, _)| *correlation)
            .collect();
        lost.into_iter()
            .map(|correlation| {
                self.asked.remove(&correlation);
                let answer = if unsent.contains(&correlation) {
                    Answer::Refused(Failure::new(
                        tidemark_protocol::ErrorCode::NotReady,
                        "no connection",
                    ))
                } else {
                    Answer::Lost
                };
                (correlation, answer)
            })
            .collect()
    }

    /// Questions that have waited for too long. Their connections are given up, as the shipped client does.
    pub fn overdue(&mut self, reach: &mut Reach<'_>) -> Vec<(Correlation, Answer)> {
        let now_us = reach.core.now_us();
        let late = self.asked.values().filter(|question| question.deadline_us <= now_us);
        let mut connections: Vec<_> = late.map(|question| question.connection).collect();
        connections.dedup();
        let mut answers = Vec::new();
        for connection in connections {
            reach.net.close(reach.core, connection, Address::Client(self.id));
            answers.extend(self.lost(connection));
        }
        answers
    }

    /// Remembers where topics are. An answer older than what is known changes nothing, as in the shipped client.
    pub fn learn(&mut self, index: u64, topics: Vec<TopicView>, reach: &Reach<'_>) {
        if index >= self.learned_index {
            self.learned_index = index;
            self.topics = topics;
            self.learned_us = reach.core.now_us();
        }
    }

    /// Whether what it knows of topics is old, or nothing.
    pub fn is_stale(&self, reach: &Reach<'_>) -> bool {
        self.topics.is_empty() || reach.core.now_us() - self.learned_us > METADATA_AGE_US
    }

    /// Leader and epoch of a partition, as far as is known.
    pub fn leader(&self, partition: TopicPartition) -> Option<(NodeId, LeaderEpoch)> {
        let topic = self.topics.iter().find(|topic| topic.id == partition.topic_id)?;
        let (leader, epoch) = topic.partitions.get(partition.partition as usize)?;
        Some(((*leader)?, *epoch))
    }

    /// Every partition of every topic known that is for those who know nothing of coordinators.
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

    /// The metadata that it has learned last.
    pub fn metadata_index(&self) -> u64 {
        self.learned_index
    }
}

fn partitions_of(topic: &TopicView) -> impl Iterator<Item = TopicPartition> + use<> {
    let (topic_id, count) = (topic.id, topic.partitions.len());
    (0..).take(count).map(move |partition| TopicPartition { topic_id, partition })
}

/// How long a fetch waits for records. The client must send nothing else to that broker meanwhile.
fn draw_wait_ms(core: &mut Core) -> u32 {
    let wait_ms = if core.chance(WAITS_PER_MILLE) { core.draw(1, WAIT_MS_MAX) } else { 0 };
    u32::try_from(wait_ms).expect("less than a second")
}

/// The user as which a client is logged in.
pub fn user_name(id: ClientId) -> String {
    format!("client-{id}")
}

/// A partition as a history names it: by the topic's id, since names come back.
pub fn named(partition: TopicPartition) -> Partition {
    Partition::new(topic_name(partition.topic_id), partition.partition)
}

fn topic_name(id: TopicId) -> Arc<str> {
    id.to_string()[..8].into()
}
