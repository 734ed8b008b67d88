//! A client that keeps using one partition or coordinator, and knows when it was last served.
//!
//! It is as patient as Kafka's clients: it waits long for a response, reads metadata only after an error,
//! and asks the same broker for it until that connection breaks.

use tidemark_protocol::{
    NodeId, Offset, PartitionIndex, TopicPartition,
    messages::{Acks, CommitOffsetsRequest, Isolation, OffsetToCommit},
};

use super::{Caller, ClientId, ClientIo, Correlation, Reply, Request, Response, producer::build};
use crate::sim::{
    core::{Core, Event, MS, Micros},
    network::{Address, Delivery, Packet},
    shape::GROUPS,
};

/// The topic that only these clients use.
pub const PROBED: &str = "probed";
const TIMEOUT_MS: u32 = 30_000;
const PAUSE_US: Micros = 400 * MS;
/// The timer for the next request.
const NEXT: u64 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probe {
    Write,
    /// It counts as served only when it gets new records.
    Read,
    /// Commits offsets for a group of its own.
    Commit,
}

#[derive(Debug)]
pub struct Prober {
    caller: Caller,
    pub probe: Probe,
    pub index: PartitionIndex,
    pub served_us: Option<Micros>,
    pub is_done: bool,
    connected_to: Option<NodeId>,
    /// The nodes to ask without a connection: all but the one that was lost last.
    others: Vec<NodeId>,
    needs_metadata: bool,
    asked: Option<Correlation>,
    /// The next offset to read, or the number of requests so far.
    position: Offset,
}

impl Prober {
    pub fn new(
        id: ClientId,
        nodes: Vec<NodeId>,
        probe: Probe,
        index: PartitionIndex,
        core: &mut Core,
    ) -> Self {
        core.after(PAUSE_US, Event::Client { client: id, timer: NEXT });
        Self {
            others: nodes.clone(),
            caller: Caller::new(id, nodes),
            probe,
            index,
            served_us: None,
            is_done: false,
            connected_to: None,
            needs_metadata: true,
            asked: None,
            position: 0,
        }
    }

    pub fn deliver(&mut self, delivery: Delivery, io: &mut ClientIo<'_>) {
        if matches!((&delivery.packet, delivery.from), (Packet::Closed, Address::Node { node, .. }) if Some(node) == self.connected_to)
        {
            self.disconnected();
        }
        let replies = self.caller.receive(delivery, io);
        self.on_replies(replies, io);
    }

    pub fn timer(&mut self, timer: u64, io: &mut ClientIo<'_>) {
        let replies = self.caller.overdue(io);
        self.on_replies(replies, io);
        if timer != NEXT || self.is_done {
            return;
        }
        let request = if self.needs_metadata { None } else { self.next_request(io.core) };
        let (node, request) = request.unwrap_or_else(|| {
            (
                self.connected_to.unwrap_or_else(|| *io.core.random.pick(&self.others)),
                Request::Metadata,
            )
        });
        self.connected_to = Some(node);
        self.asked = Some(self.caller.ask_within(Micros::from(TIMEOUT_MS) * MS, node, request, io));
    }

    fn disconnected(&mut self) {
        if let Some(lost) = self.connected_to.take() {
            self.others = self.caller.nodes.iter().copied().filter(|it| *it != lost).collect();
        }
        self.needs_metadata = true;
    }

    fn next_request(&mut self, core: &mut Core) -> Option<(NodeId, Request)> {
        let topic_id = self.caller.partitions_of(PROBED).first()?.topic_id;
        let partition = TopicPartition { topic_id, partition: self.index };
        let (mut node, epoch) = self.caller.leader(partition)?;
        let (leader_epoch, timeout_ms, offset) = (Some(epoch), TIMEOUT_MS, self.position);
        self.position += u64::from(self.probe != Probe::Read);
        let request = match self.probe {
            Probe::Write => {
                let batches = build(&[u64::from(self.caller.id) << 32 | offset], None, false, core);
                let (acks, transactional_id) = (Acks::All, None);
                Request::Produce {
                    partition,
                    leader_epoch,
                    acks,
                    timeout_ms,
                    batches,
                    transactional_id,
                }
            }
            Probe::Read => {
                let (max_bytes, isolation) = (1 << 20, Isolation::ReadUncommitted);
                Request::Fetch {
                    partition,
                    leader_epoch,
                    offset,
                    max_bytes,
                    isolation,
                    max_wait_ms: 0,
                }
            }
            Probe::Commit => {
                let group = format!("{PROBED}-{}", self.index);
                node = self.caller.coordinator(GROUPS, &group)?;
                let metadata = String::new();
                let offsets =
                    vec![OffsetToCommit { partition, offset, leader_epoch: None, metadata }];
                Request::CommitOffsets(CommitOffsetsRequest {
                    group,
                    member: None,
                    offsets,
                    timeout_ms,
                })
            }
        };
        Some((node, request))
    }

    fn on_replies(&mut self, replies: Vec<(Correlation, Reply)>, io: &mut ClientIo<'_>) {
        for (correlation, reply) in replies {
            assert_eq!(self.asked.take(), Some(correlation), "one request is in flight");
            self.on_reply(reply, io);
            io.core.after(PAUSE_US, Event::Client { client: self.caller.id, timer: NEXT });
        }
    }

    fn on_reply(&mut self, reply: Reply, io: &ClientIo<'_>) {
        let now_us = Some(io.core.now_us());
        match reply {
            Reply::Response(Response::Metadata(index, topics)) => {
                self.caller.learn(index, topics, io);
                self.needs_metadata = false;
            }
            Reply::Response(Response::Fetch(fetched)) => {
                if fetched.next_offset > self.position {
                    (self.position, self.served_us) = (fetched.next_offset, now_us);
                }
            }
            Reply::Response(Response::Committed(all)) if all.iter().any(Result::is_err) => {
                self.needs_metadata = true;
            }
            Reply::Response(_) => self.served_us = now_us,
            // Tidemark's own client, whose protocol the commits use, changes brokers after an error.
            Reply::Refused(_) if self.probe != Probe::Commit && !self.needs_metadata => {
                self.needs_metadata = true;
            }
            Reply::Refused(_) | Reply::Lost => self.disconnected(),
        }
    }
}
