//! The end of a run: the stored state against the leaders', liveness, and the cause of every finished record.

use tidemark_protocol::{
    Offset,
    message::AddedRequest as _,
    messages::{
        DescribeQueueRequest, ListQueueRecordsRequest, QueueFetchRequest, QueuePartition,
        UnfinishedRecord,
    },
};

use super::{
    Run,
    setup::{JOBS, LOSSY, ORDERED, PLAIN, Producer, QUEUES},
    workers::Mode,
};
use crate::{
    oracle::{require, violation},
    sim::{
        core::{Micros, SECOND},
        heal::Wrong,
        mirroring::{
            calls::{Called, Place, at_coordinator, not_yet},
            pair::{Pair, Side},
        },
    },
};

/// Outlasts every fault.
const HEALING_US: Micros = 8 * SECOND;
const DRAINING_US: Micros = 120 * SECOND;

/// The state of a queue, as its leader reports it to the coordinator.
pub(super) fn describe(pair: &mut Pair, group: &str, place: Place<'_>) -> Called<QueuePartition> {
    let request = DescribeQueueRequest::new(group.to_owned());
    pair.at_leader(Side::East, place, |pair, _, id| {
        let described =
            at_coordinator(pair, Side::East, |pair, node| pair.call_added_at(node, &request))?;
        Ok(described.and_then(|all| {
            let found =
                all.partitions.into_iter().find(|it| it.partition == id && it.end_offset.is_some());
            found.map_or_else(|| not_yet("the leader has not described the queue"), Ok)
        }))
    })
}

pub(super) fn list(
    pair: &mut Pair,
    group: &str,
    place: Place<'_>,
) -> Called<Vec<UnfinishedRecord>> {
    pair.at_leader(Side::East, place, |pair, node, id| {
        let (mut request, mut records) =
            (ListQueueRecordsRequest::new(group.to_owned(), id, 100), Vec::new());
        loop {
            match pair.call_added_at(node, &request)? {
                Ok(page) if page.records.is_empty() => return Ok(Ok(records)),
                Ok(page) => records.extend(page.records),
                Err(failure) => return Ok(Err(failure)),
            }
            request.from = records.last().map_or(0, |last| last.offset + 1);
        }
    })
}

/// The frontier of a queue without locks, and the delivery counts of its unfinished records.
fn snapshot(
    pair: &mut Pair,
    group: &str,
    place: Place<'_>,
) -> Result<(Offset, Vec<(Offset, u16)>), Wrong> {
    let described = pair.insist(("L13", "the end of locks and dead letters"), |pair| {
        Ok(describe(pair, group, place)?.and_then(|it| {
            if it.records.acquired + it.records.archiving == 0 {
                Ok(it)
            } else {
                not_yet(format!("{it:?}"))
            }
        }))
    })?;
    let listed = pair.insist(("L13", "a list of records"), |pair| list(pair, group, place))?;
    let counts: Vec<_> = listed.iter().map(|it| (it.offset, it.delivery_count)).collect();
    let below = counts.partition_point(|(offset, _)| *offset < described.frontier) as u64;
    let recount = below + described.end_offset.unwrap_or(0).saturating_sub(described.frontier);
    require(recount == described.records.total(), "Q8", || format!("{described:?} has {counts:?}"))
        .map_err(Wrong::Safety)?;
    Ok((described.frontier, counts))
}

impl Run<'_> {
    pub(super) fn audit(&mut self) -> Result<(), Wrong> {
        self.workers.mode = Mode::Paused;
        Producer::close(self.pair)?;
        self.restore_letters()?;
        let healed_us = self.pair.core.now_us() + HEALING_US;
        while self.pair.core.now_us() < healed_us || !self.workers.is_idle() {
            self.tick()?;
        }
        self.compare_across_restart()?;
        self.mark_letters()?;
        self.drain()?;
        self.wake()?;
        self.drain()?;
        for (group, place) in QUEUES {
            let log =
                self.pair.insist(("L11", "a read"), |pair| pair.read_all(Side::East, place))?;
            let topic = self.history.newest.topic(place.0).expect("it was created");
            let id = tidemark_protocol::TopicPartition { topic_id: topic.id, partition: place.1 };
            self.history.read_letters(self.pair).map_err(Wrong::Safety)?;
            self.history.check_causes(id, &log, group != LOSSY).map_err(Wrong::Safety)?;
            if group == ORDERED {
                self.history.check_order(id, &log).map_err(Wrong::Safety)?;
            }
        }
        Ok(())
    }

    /// Q8: what the leaders had is what they read from `__groups` after all nodes were killed.
    fn compare_across_restart(&mut self) -> Result<(), Wrong> {
        let snapshots = |pair: &mut Pair| -> Result<Vec<_>, Wrong> {
            let whole = QUEUES.into_iter().filter(|(group, _)| *group != LOSSY);
            whole.map(|(group, place)| snapshot(pair, group, place)).collect()
        };
        let before = snapshots(self.pair)?;
        // The expiry of a lock is stored without a request that waits for it.
        self.pair.wait(SECOND).map_err(Wrong::Safety)?;
        Side::East.nodes().into_iter().for_each(|id| self.pair.kill(id));
        Side::East
            .nodes()
            .into_iter()
            .try_for_each(|id| self.pair.start(id))
            .map_err(Wrong::Safety)?;
        for (mut before, mut after) in before.into_iter().zip(snapshots(self.pair)?) {
            // What was only scanned is not stored.
            let frontier = before.0.min(after.0);
            for (_, counts) in [&mut before, &mut after] {
                counts.retain(|(offset, count)| *offset < frontier || *count > 0);
            }
            require(before.1 == after.1, "Q8", || format!("{before:?} became {after:?}"))
                .map_err(Wrong::Safety)?;
            self.pair.core.figures.check("stored queues");
        }
        Ok(())
    }

    /// Works until every record is finished.
    fn drain(&mut self) -> Result<(), Wrong> {
        self.workers.mode = Mode::Reliable;
        let deadline_us = self.pair.core.now_us() + DRAINING_US;
        for (group, place) in QUEUES {
            loop {
                let described = describe(self.pair, group, place)?;
                if described.as_ref().is_ok_and(|it| it.records.total() == 0) {
                    break;
                }
                if self.pair.core.now_us() > deadline_us {
                    return Err(Wrong::Liveness(violation(
                        "L13",
                        format!("{group} is stuck: {described:?}"),
                    )));
                }
                self.unpark()?;
                (0..20).try_for_each(|_| self.tick())?;
            }
        }
        self.workers.mode = Mode::Paused;
        while !self.workers.is_idle() {
            self.tick()?;
        }
        Ok(())
    }

    /// A fetch waits while there is no record, and returns when one is written.
    fn wake(&mut self) -> Result<(), Wrong> {
        let place = (JOBS, 0);
        let fail = |why: &str| Err(Wrong::Liveness(violation("L13", why.to_owned())));
        let Some((id, leader)) = self.locate(place) else { return fail("there is no leader") };
        let mut request = QueueFetchRequest::new(PLAIN.to_owned(), vec![id.topic_id], 0);
        request.max_wait_ms = 60_000;
        let (index, api) =
            (self.pair.image(Side::East).metadata_index(), QueueFetchRequest::API.number());
        let fetch = self.pair.begin(leader, api, &request, &[]);
        self.pair.wait(SECOND).map_err(Wrong::Safety)?;
        // New metadata also ends the wait, and may have been on its way.
        let is_quiet = self.pair.image(Side::East).metadata_index() == index
            && self.history.newest.metadata_index() == index;
        if self.pair.has_ended(fetch) && is_quiet {
            return fail("a fetch without records has not waited");
        }
        self.pair.insist(("L11", "a write"), |pair| self.producer.write(pair, place, None))?;
        self.pair.wait(2 * SECOND).map_err(Wrong::Safety)?;
        let has_ended = self.pair.has_ended(fetch);
        drop(self.pair.end(fetch));
        if has_ended { Ok(()) } else { fail("a new record has not woken a fetch") }
    }
}
