//! A simulated `read_committed` consumer: follows the `ledger` topic from the start, skips the
//! transactions that brokers report as aborted, and records whose batches it delivered to the
//! application.

use std::collections::BTreeMap;

use tidemark_protocol::{
    NodeId, Offset, TopicPartition,
    batch::{BatchHeader, batches},
    messages::{AbortedRecords, Isolation},
};

use super::{
    Caller, ClientId, ClientIo, Correlation, Fetched, Reply, Request, Response, draw_wait_ms,
};
use crate::{
    oracle::{Verdict, violation},
    sim::{
        core::{Core, Event, MS, Micros},
        network::Delivery,
        shape::LEDGER,
    },
};

/// The timer for the reader's next step.
const NEXT: u64 = 1;
const STEP_INTERVAL_US: Micros = 60 * MS;

/// A `read_committed` consumer.
#[derive(Debug)]
pub struct Reader {
    caller: Caller,
    max_bytes: usize,
    positions: BTreeMap<TopicPartition, Offset>,
    fetching: Option<(Correlation, TopicPartition)>,
    refreshing: Option<Correlation>,
    turn: usize,
    /// For the oracles: the batches that were delivered to the application.
    pub read: Vec<(TopicPartition, BatchHeader)>,
}

impl Reader {
    pub fn new(id: ClientId, nodes: Vec<NodeId>, max_bytes: usize, core: &mut Core) -> Self {
        core.after(core.now_us().max(MS), Event::Client { client: id, timer: NEXT });
        Self {
            caller: Caller::in_any_rack(id, nodes, core),
            max_bytes,
            positions: BTreeMap::new(),
            fetching: None,
            refreshing: None,
            turn: 0,
            read: Vec::new(),
        }
    }

    /// The next offset to fetch from a partition.
    pub fn position(&self, partition: TopicPartition) -> Offset {
        self.positions.get(&partition).copied().unwrap_or(0)
    }

    pub fn deliver(&mut self, delivery: Delivery, io: &mut ClientIo<'_>) -> Verdict {
        for (correlation, reply) in self.caller.receive(delivery, io) {
            self.on_reply(correlation, reply, io)?;
        }
        Ok(())
    }

    pub fn timer(&mut self, timer: u64, io: &mut ClientIo<'_>) -> Verdict {
        for (correlation, reply) in self.caller.overdue(io) {
            self.on_reply(correlation, reply, io)?;
        }
        if timer == NEXT {
            let pause_us = io.core.draw(MS, STEP_INTERVAL_US);
            io.core.after(pause_us, Event::Client { client: self.caller.id, timer: NEXT });
            self.next_step(io);
        }
        Ok(())
    }

    fn next_step(&mut self, io: &mut ClientIo<'_>) {
        if self.fetching.is_some() || self.refreshing.is_some() {
            return;
        }
        let partitions = self.caller.partitions_of(LEDGER);
        let turn = self.turn;
        self.turn += 1;
        let partition = partitions.get(turn % partitions.len().max(1)).copied();
        let known =
            partition.and_then(|partition| Some((partition, self.caller.leader(partition)?)));
        let Some((partition, (leader, epoch))) = known.filter(|_| !self.caller.is_stale(io)) else {
            self.refreshing = Some(self.caller.refresh(io));
            return;
        };
        let request = Request::Fetch {
            partition,
            leader_epoch: Some(epoch),
            offset: self.position(partition),
            max_bytes: self.max_bytes,
            isolation: Isolation::ReadCommitted,
            max_wait_ms: draw_wait_ms(io.core),
        };
        let node = self.caller.rack.choose(partition, leader, io.core);
        self.fetching = Some((self.caller.ask(node, request, io), partition));
    }

    fn on_reply(
        &mut self,
        correlation: Correlation,
        reply: Reply,
        io: &mut ClientIo<'_>,
    ) -> Verdict {
        if self.refreshing.take_if(|it| *it == correlation).is_some() {
            if let Reply::Response(Response::Metadata(index, topics)) = reply {
                self.caller.learn(index, topics, io);
            }
            return Ok(());
        }
        let Some((_, partition)) = self.fetching.take_if(|(it, _)| *it == correlation) else {
            return Ok(());
        };
        let Reply::Response(Response::Fetch(fetched)) = reply else {
            self.caller.rack.failed(partition);
            self.refreshing = Some(self.caller.refresh(io));
            return Ok(());
        };
        io.core.figures.operation("read_committed fetch ok");
        self.caller.rack.redirect(partition, fetched.preferred);
        self.take(partition, &fetched)
    }

    fn take(&mut self, partition: TopicPartition, fetched: &Fetched) -> Verdict {
        let position = self.position(partition);
        let none = Vec::new();
        let aborted = fetched.stable.as_ref().map_or(&none, |stable| &stable.aborted);
        for batch in batches(fetched.bytes.clone()) {
            let batch = batch.map_err(|error| violation("S25", format!("{partition}: {error}")))?;
            let header = batch.header;
            if header.base_offset >= position && !header.is_control() && !is_in(aborted, &header) {
                self.read.push((partition, header));
            }
        }
        self.positions.insert(partition, fetched.next_offset.max(position));
        Ok(())
    }
}

/// Whether a batch belongs to one of the aborted transactions.
pub(super) fn is_in(aborted: &[AbortedRecords], header: &BatchHeader) -> bool {
    header.is_transactional()
        && aborted.iter().any(|one| {
            one.producer_id == header.producer_id
                && (one.first_offset..=one.last_offset).contains(&header.base_offset)
        })
}
