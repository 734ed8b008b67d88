//! A simulated consumer: reads every partition from the start, one fetch at a time, validates every
//! batch, and records what it has read. It fetches one partition per request, or all partitions of a
//! broker in a fetch session, from leaders or from the follower in its rack.

use std::collections::BTreeMap;

use tidemark_protocol::{
    ErrorCode, Failure, NodeId, Offset, TopicPartition, batch::batches, messages::Isolation,
};

use super::{
    Caller, ClientId, ClientIo, Correlation, Fetched, REFRESH_US, Reply, Request, Response,
    draw_wait_ms, kafka::session::FetchSession, named, request::SessionFetched,
};
use crate::{
    history::{Action, History, OpId, Outcome, Poll, Read, Value},
    oracle::{Verdict, violation},
    sim::{
        core::{Core, Event, MS, Micros},
        network::Delivery,
    },
};

/// The timer for the consumer's next step.
const NEXT: u64 = 1;
/// The longest delay between two steps.
const STEP_INTERVAL_US: Micros = 60 * MS;
/// This many of a thousand consumers use fetch sessions.
const SESSIONS_PER_MILLE: u64 = 400;

#[derive(Debug)]
struct Fetching {
    correlation: Correlation,
    op: OpId,
    node: NodeId,
    partition: TopicPartition,
    is_list: bool,
}

/// A consumer that assigns itself all partitions of the plain topics.
#[derive(Debug)]
pub struct Consumer {
    caller: Caller,
    max_bytes: usize,
    is_sped_up: bool,
    positions: BTreeMap<TopicPartition, Offset>,
    /// The fetch session with each broker, or `None` if the consumer uses no sessions.
    sessions: Option<BTreeMap<NodeId, FetchSession>>,
    fetching: Option<Fetching>,
    refreshing: Option<Correlation>,
    turn: usize,
}

impl Consumer {
    pub fn new(id: ClientId, nodes: Vec<NodeId>, max_bytes: usize, core: &mut Core) -> Self {
        core.after(core.now_us().max(MS), Event::Client { client: id, timer: NEXT });
        Self {
            caller: Caller::in_any_rack(id, nodes, core),
            max_bytes,
            is_sped_up: false,
            positions: BTreeMap::new(),
            sessions: core.chance(SESSIONS_PER_MILLE).then(BTreeMap::new),
            fetching: None,
            refreshing: None,
            turn: 0,
        }
    }

    /// Raises the fetch size and stops long polling, so that the consumer catches up quickly after
    /// the faults.
    pub fn speed_up(&mut self) {
        (self.max_bytes, self.is_sped_up) = (1 << 20, true);
    }

    /// The next offset to fetch from each partition.
    pub fn positions(&self) -> &BTreeMap<TopicPartition, Offset> {
        &self.positions
    }

    pub fn deliver(
        &mut self,
        delivery: Delivery,
        history: &mut History,
        io: &mut ClientIo<'_>,
    ) -> Verdict {
        for (correlation, reply) in self.caller.receive(delivery, io) {
            self.on_reply(correlation, reply, history, io)?;
        }
        Ok(())
    }

    pub fn timer(&mut self, timer: u64, history: &mut History, io: &mut ClientIo<'_>) -> Verdict {
        for (correlation, reply) in self.caller.overdue(io) {
            self.on_reply(correlation, reply, history, io)?;
        }
        if timer == NEXT {
            let pause_us = io.core.draw(MS, STEP_INTERVAL_US);
            io.core.after(pause_us, Event::Client { client: self.caller.id, timer: NEXT });
            self.next_step(history, io);
        }
        Ok(())
    }

    fn next_step(&mut self, history: &mut History, io: &mut ClientIo<'_>) {
        if self.fetching.is_some() || self.refreshing.is_some() {
            return;
        }
        let partitions = self.caller.partitions();
        if self.caller.is_stale(io) {
            self.refreshing = Some(self.caller.refresh(io));
            return;
        }
        if partitions.is_empty() {
            return;
        }
        self.turn += 1;
        let partition = partitions[self.turn % partitions.len()];
        let Some((leader, leader_epoch)) = self.caller.leader(partition) else {
            self.refreshing = Some(self.caller.refresh(io));
            return;
        };
        let position = self.positions.get(&partition).copied();
        if position.is_none() {
            self.positions.insert(partition, 0);
            self.assign(history, io);
        }
        let is_list = io.core.chance(50);
        let max_wait_ms = if self.is_sped_up { 0 } else { draw_wait_ms(io.core) };
        let node =
            if is_list { leader } else { self.caller.rack.choose(partition, leader, io.core) };
        let request = if is_list {
            Request::LatestOffset(partition)
        } else if let Some(sessions) = &mut self.sessions {
            let served = self.positions.iter().filter_map(|(id, offset)| {
                let (leader, epoch) = self.caller.leader(*id)?;
                (self.caller.rack.source(*id, leader) == node).then_some((*id, (epoch, *offset)))
            });
            let (session, limits) =
                (sessions.entry(node).or_default(), (self.max_bytes, max_wait_ms));
            Request::Kafka(session.request(
                served.collect(),
                limits,
                self.caller.rack.name(),
                io.core,
            ))
        } else {
            Request::Fetch {
                partition,
                leader_epoch: Some(leader_epoch),
                offset: position.unwrap_or(0),
                max_bytes: self.max_bytes,
                isolation: Isolation::ReadUncommitted,
                max_wait_ms,
            }
        };
        let action = if is_list {
            Action::ReadEnd { partition: named(partition), end: None }
        } else {
            Action::Poll(Poll::default())
        };
        let op = history.invoke(self.caller.id, io.core.now_us() * 1_000, action);
        let correlation = self.caller.ask(node, request, io);
        self.fetching = Some(Fetching { correlation, op, node, partition, is_list });
    }

    fn assign(&self, history: &mut History, io: &ClientIo<'_>) {
        let now_ns = io.core.now_us() * 1_000;
        let assigned = self.positions.iter().map(|(id, offset)| (named(*id), *offset)).collect();
        let action = Action::Assign(assigned);
        history.record(self.caller.id, (now_ns, now_ns), action, Outcome::Ok);
    }

    fn on_reply(
        &mut self,
        correlation: Correlation,
        reply: Reply,
        history: &mut History,
        io: &mut ClientIo<'_>,
    ) -> Verdict {
        if self.refreshing == Some(correlation) {
            self.refreshing = None;
            if let Reply::Response(Response::Metadata(index, topics)) = reply {
                self.caller.learn(index, topics, io);
            }
            return Ok(());
        }
        let Some(fetching) = self.fetching.take_if(|fetching| fetching.correlation == correlation)
        else {
            return Ok(());
        };
        let now_ns = io.core.now_us() * 1_000;
        let partition = fetching.partition;
        if let Some(sessions) = self.sessions.as_mut().filter(|_| !fetching.is_list) {
            let session_id = match &reply {
                Reply::Response(Response::SessionFetch(fetched)) => fetched.session_id,
                _ => 0,
            };
            sessions.entry(fetching.node).or_default().on_reply(session_id);
        }
        match reply {
            Reply::Response(Response::Fetch(fetched)) => {
                self.poll(fetching.op, partition, &fetched, history)?;
                io.core.figures.operation("fetch ok");
                history.complete(fetching.op, now_ns, Outcome::Ok);
            }
            Reply::Response(Response::SessionFetch(SessionFetched { partitions, .. })) => {
                let mut failures = Vec::new();
                for (partition, outcome) in partitions {
                    match outcome {
                        Ok(fetched) => self.poll(fetching.op, partition, &fetched, history)?,
                        Err(failure) => failures.push((partition, failure)),
                    }
                }
                io.core.figures.operation("session fetch ok");
                history.complete(fetching.op, now_ns, Outcome::Ok);
                for (partition, failure) in failures {
                    self.refused(&Fetching { partition, ..fetching }, &failure, history, io);
                }
            }
            Reply::Response(Response::LatestOffset { offset, leader_epoch }) => {
                io.core.figures.operation("list offsets ok");
                if let Action::ReadEnd { end, .. } = &mut history.operations[fetching.op].action {
                    *end = Some((offset, leader_epoch));
                }
                history.complete(fetching.op, now_ns, Outcome::Ok);
            }
            Reply::Refused(failure) => {
                io.core.figures.operation("fetch refused");
                history.complete(fetching.op, now_ns, Outcome::Fail);
                self.refused(&fetching, &failure, history, io);
            }
            Reply::Lost | Reply::Response(_) => {
                io.core.figures.operation("fetch unknown");
                self.caller.rack.failed(partition);
                history.complete(fetching.op, now_ns, Outcome::Info);
                self.refreshing = Some(self.caller.refresh(io));
            }
        }
        Ok(())
    }

    /// Adds the records of one partition to the poll `op`.
    fn poll(
        &mut self,
        op: OpId,
        partition: TopicPartition,
        fetched: &Fetched,
        history: &mut History,
    ) -> Verdict {
        self.caller.rack.redirect(partition, fetched.preferred);
        let reads = self.read(partition, fetched)?;
        if let Action::Poll(poll) = &mut history.operations[op].action
            && !reads.is_empty()
        {
            poll.records.push((named(partition), reads));
        }
        Ok(())
    }

    fn refused(
        &mut self,
        fetching: &Fetching,
        failure: &Failure,
        history: &mut History,
        io: &mut ClientIo<'_>,
    ) {
        let partition = fetching.partition;
        self.caller.rack.failed(partition);
        match failure.code {
            ErrorCode::OffsetOutOfRange if !fetching.is_list => {
                let position = self.positions.get(&partition).copied().unwrap_or(0);
                let now_ns = io.core.now_us() * 1_000;
                let action = Action::OutOfRange { partition: named(partition), position };
                history.record(self.caller.id, (now_ns, now_ns), action, Outcome::Ok);
            }
            _ if self.refreshing.is_some() => {}
            _ => {
                let client = self.caller.id;
                io.core.after(REFRESH_US, Event::Client { client, timer: 0 });
                self.refreshing = Some(self.caller.refresh(io));
            }
        }
    }

    /// Checks and decodes the fetched batches, and advances the position. Each batch must have a
    /// valid checksum (S25) and lie below the high watermark (S9).
    fn read(
        &mut self,
        partition: TopicPartition,
        fetched: &Fetched,
    ) -> Result<Vec<Read>, crate::oracle::Violation> {
        let position = self.positions.entry(partition).or_insert(0);
        let mut reads = Vec::new();
        for batch in batches(fetched.bytes.clone()) {
            let batch = match batch {
                Ok(batch) => batch,
                Err(error) => return Err(violation("S25", format!("{partition}: {error}"))),
            };
            if let Err(error) = batch.verify_crc() {
                return Err(violation(
                    "S25",
                    format!("{partition}: a corrupt batch was served: {error}; {:?}", batch.header),
                ));
            }
            let header = &batch.header;
            if header.next_offset() > fetched.high_watermark {
                let text = format!("{partition}: {} is above the watermark", header.base_offset);
                return Err(violation("S9", text));
            }
            let records = batch.records().map_err(|error| {
                violation("S25", format!("{partition}: records do not decode: {error}"))
            })?;
            for record in records {
                let value = record.value.as_deref().and_then(value_of);
                let Some(value) = value else {
                    return Err(violation(
                        "S25",
                        format!("{partition}: a record that no producer sent"),
                    ));
                };
                if record.offset >= *position {
                    *position = record.offset + 1;
                    reads.push(Read { offset: record.offset, value, epoch: header.leader_epoch });
                }
            }
        }
        Ok(reads)
    }
}

fn value_of(bytes: &[u8]) -> Option<Value> {
    Some(u64::from_be_bytes(*bytes.first_chunk()?))
}
