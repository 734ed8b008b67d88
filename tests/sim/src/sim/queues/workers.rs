//! Workers with many requests in flight. They wait for records, fail, forget records, acknowledge late, and
//! keep asking leaders that were replaced.

use std::collections::BTreeMap;

use tidemark_protocol::{
    LeaderEpoch, NodeId,
    api::Request,
    batch::{Record, batches},
    frame::Frame,
    messages::{
        QueueAcknowledgeRequest, QueueAcknowledgeResponse, QueueFetchRequest, QueueFetchResponse,
        QueueOutcome, RecordOutcome,
    },
};

use super::{
    history::{Delivery, History},
    setup::{LOCK_MS, QUEUES},
};
use crate::{
    oracle::{Verdict, Violation, require, violation},
    sim::{
        core::{MS, Micros, SECOND},
        mirroring::{
            calls::decode,
            pair::{Pair, Side},
        },
        network::ConnectionId,
    },
};

/// Each queue has two workers.
const WORKERS: usize = 2 * QUEUES.len();
const TIMEOUT_US: Micros = 5 * SECOND;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Mode {
    #[default]
    Unreliable,
    /// The workers send no fetches.
    Paused,
    /// The workers accept every record immediately.
    Reliable,
}

#[derive(Default)]
pub(super) struct Workers {
    pub(super) mode: Mode,
    all: [Worker; WORKERS],
    /// Acknowledgements, with the time at which they are sent.
    planned: Vec<(Micros, Delivery, QueueOutcome)>,
    acknowledging: Vec<(Flight, Vec<(Delivery, QueueOutcome)>)>,
}

#[derive(Clone, Copy, Default)]
struct Worker {
    leader: Option<NodeId>,
    fetch: Option<(Flight, Fetch)>,
}

#[derive(Clone, Copy)]
struct Flight {
    connection: ConnectionId,
    sent_us: Micros,
}

#[derive(Clone, Copy)]
struct Fetch {
    group: &'static str,
    node: NodeId,
    max_records: u32,
    /// By partition index: the leader's epoch, if the node knows the latest one and leads in it.
    epochs: [Option<LeaderEpoch>; 2],
}

impl Flight {
    fn begin<R: Request>(pair: &mut Pair, node: NodeId, request: &R) -> Self {
        Self {
            connection: pair.begin(node, R::API.number(), request, &[]),
            sent_us: pair.core.now_us(),
        }
    }

    /// Returns `None` while the request is outstanding, and `Some(None)` if it has failed.
    #[expect(clippy::option_option, reason = "the outer one is that of a poll")]
    fn poll(self, pair: &mut Pair) -> Option<Option<Frame>> {
        let is_over =
            pair.has_ended(self.connection) || pair.core.now_us() > self.sent_us + TIMEOUT_US;
        is_over.then(|| pair.end(self.connection).ok())
    }
}

impl Workers {
    pub(super) fn is_idle(&self) -> bool {
        let fetches = self.all.iter().any(|worker| worker.fetch.is_some());
        !fetches && self.planned.is_empty() && self.acknowledging.is_empty()
    }

    pub(super) fn step(&mut self, pair: &mut Pair, history: &mut History) -> Verdict {
        history.follow(pair);
        for (flight, outcomes) in std::mem::take(&mut self.acknowledging) {
            let Some(frame) = flight.poll(pair) else {
                self.acknowledging.push((flight, outcomes));
                continue;
            };
            let response = frame.and_then(|it| decode::<QueueAcknowledgeResponse>(&it).ok());
            for ((delivery, outcome), result) in
                outcomes.iter().zip(response.unwrap_or_default().records)
            {
                pair.core.figures.operation(if result.is_ok() {
                    "acknowledge ok"
                } else {
                    "acknowledge refused"
                });
                if result.is_ok() {
                    history.confirmed(delivery, *outcome, (flight.sent_us, pair.core.now_us()))?;
                }
            }
        }
        for index in 0..WORKERS {
            match self.all[index].fetch {
                Some((flight, fetch)) => {
                    let Some(frame) = flight.poll(pair) else { continue };
                    self.all[index].fetch = None;
                    let Some(frame) = frame else { continue };
                    for (delivery, record) in unpack(&frame, (flight, fetch), pair.core.now_us())? {
                        pair.core.figures.check("queue deliveries");
                        history.delivered(delivery, &record)?;
                        self.plan(pair, delivery);
                    }
                }
                None if self.mode == Mode::Paused => {}
                None => self.fetch(pair, history, index),
            }
        }
        self.acknowledge(pair, history);
        Ok(())
    }

    fn fetch(&mut self, pair: &mut Pair, history: &History, index: usize) {
        let (worker, (group, (name, partition))) = (&mut self.all[index], QUEUES[index / 2]);
        let Some(topic) = history.newest.topic(name) else { return };
        if worker.leader.is_none() || pair.core.chance(250) {
            worker.leader = topic.partition(partition).and_then(|it| it.leader);
        }
        let node = worker.leader.unwrap_or_else(|| pair.any(Side::East));
        let own = pair.image_of(node);
        let epochs = [0, 1].map(|index| {
            let known = own.as_ref()?.topic(name)?.partition(index)?.leader_epoch;
            let latest = topic.partition(index)?;
            (latest.leader == Some(node) && latest.leader_epoch == known).then_some(known)
        });
        let max_records = *pair.core.random.pick(&[0, 1, 1, 3, 20]);
        let mut request = QueueFetchRequest::new(group.to_owned(), vec![topic.id], max_records);
        request.max_wait_ms = *pair.core.random.pick(&[0, 200, 1_500]);
        request.max_bytes = *pair.core.random.pick(&[1, 200, u32::MAX]);
        worker.fetch =
            Some((Flight::begin(pair, node, &request), Fetch { group, node, max_records, epochs }));
    }

    fn plan(&mut self, pair: &mut Pair, delivery: Delivery) {
        use QueueOutcome::{Accept, Reject, Release, Renew, Return};
        let (now_us, lock_us) = (pair.core.now_us(), LOCK_MS * MS);
        let (soon_us, late_us) =
            (pair.core.draw(0, 400 * MS), pair.core.draw(lock_us, 3 * lock_us));
        let plan: &[_] = match pair.core.draw(0, 19) {
            _ if self.mode == Mode::Reliable => &[(0, Accept)],
            // A poison record.
            _ if delivery.offset % 23 == 7 => &[(soon_us, Release)],
            0 => &[],
            1 => &[(soon_us, Reject)],
            2 | 3 => &[(soon_us, Release)],
            4 => &[(lock_us / 2, Renew), (lock_us + soon_us, Accept)],
            5 => &[(late_us, Renew), (late_us + soon_us, Accept)],
            6 => &[(soon_us, Accept), (late_us, Accept)],
            7 => &[(soon_us, Return)],
            _ => &[(soon_us / 4, Accept)],
        };
        self.planned
            .extend(plan.iter().map(|(after_us, outcome)| (now_us + after_us, delivery, *outcome)));
    }

    fn acknowledge(&mut self, pair: &mut Pair, history: &mut History) {
        let (now_us, mut due) = (pair.core.now_us(), BTreeMap::<_, Vec<_>>::new());
        for (_, delivery, outcome) in self.planned.extract_if(.., |(at_us, ..)| *at_us <= now_us) {
            history.attempted(&delivery, outcome, now_us);
            due.entry((delivery.node, delivery.group)).or_default().push((delivery, outcome));
        }
        for ((node, group), outcomes) in due {
            let records = outcomes.iter().map(|(it, outcome)| {
                RecordOutcome::new(it.partition, it.offset, it.lease, *outcome)
            });
            let request = QueueAcknowledgeRequest::new(group.to_owned(), records.collect(), None);
            self.acknowledging.push((Flight::begin(pair, node, &request), outcomes));
        }
    }
}

/// The acquired records of a response. Checks Q4, and the bound on a response.
fn unpack(
    frame: &Frame,
    (flight, fetch): (Flight, Fetch),
    got_us: Micros,
) -> Result<Vec<(Delivery, Record)>, Violation> {
    let response = decode::<QueueFetchResponse>(frame).unwrap_or_default();
    let (mut payload, mut deliveries) = (frame.payload.clone(), Vec::new());
    for one in &response.partitions {
        let mut records = BTreeMap::new();
        for batch in batches(payload.split_to(one.batch_bytes as usize)) {
            let batch = batch.and_then(|it| it.verify_crc().map(|()| it));
            let found = batch
                .and_then(|it| if it.header.is_control() { Ok(Vec::new()) } else { it.records() });
            let found = found.map_err(|error| violation("Q4", error.to_string()))?;
            records.extend(found.into_iter().map(|record| (record.offset, record)));
        }
        let ascend = one.ranges.is_sorted_by(|left, right| left.end <= right.start);
        require(ascend, "Q4", || format!("the ranges do not ascend: {one:?}"))?;
        for (offset, count) in
            one.ranges.iter().flat_map(|it| it.offsets().map(|at| (at, it.delivery_count)))
        {
            let record = records.remove(&offset);
            let record = record.ok_or_else(|| {
                violation("Q4", format!("offset {offset} has no record: {one:?}"))
            })?;
            let delivery = Delivery {
                group: fetch.group,
                partition: one.partition,
                offset,
                node: fetch.node,
                epoch: fetch.epochs[one.partition.partition as usize],
                lease: response.lease,
                count,
                asked_us: flight.sent_us,
                got_us,
            };
            deliveries.push((delivery, record));
        }
    }
    let is_within = deliveries.len() <= fetch.max_records as usize;
    require(is_within, "Q12", || format!("more than {} records: {response:?}", fetch.max_records))?;
    Ok(deliveries)
}
