//! The final checks of a run: the stored state equals the leaders' state, all queues drain, and
//! every finished record has a cause.

use std::collections::BTreeMap;

use tidemark_protocol::{
    Offset,
    api::Request as _,
    messages::{
        DescribeQueueRequest, ListQueueRecordsRequest, QueueFetchRequest, QueuePartition,
        RecordState, UnfinishedRecord,
    },
};

use super::{
    Run,
    setup::{COMPACTED, JOBS, LOSSY, ORDERED, PLAIN, Producer, QUEUES},
    workers::Mode,
};
use crate::{
    oracle::{require, violation},
    sim::{
        core::{Micros, SECOND},
        heal::RunError,
        mirroring::{
            calls::{Called, NamedPartition, at_coordinator, not_yet},
            pair::{Pair, Side},
        },
    },
};

/// This is longer than any fault lasts.
const HEALING_US: Micros = 8 * SECOND;
const DRAINING_US: Micros = 120 * SECOND;

/// The state of a queue, as its leader reports it to the coordinator.
pub(super) fn describe(
    pair: &mut Pair,
    group: &str,
    target: NamedPartition<'_>,
) -> Called<QueuePartition> {
    let request = DescribeQueueRequest::new(group.to_owned());
    pair.at_leader(Side::East, target, |pair, _, id| {
        let described =
            at_coordinator(pair, Side::East, |pair, node| pair.call_slow_at(node, &request))?;
        Ok(described.and_then(|all| {
            let found =
                all.partitions.into_iter().find(|it| it.partition == id && it.end_offset.is_some());
            found.map_or_else(|| not_yet("the leader has not described the queue"), Ok)
        }))
    })
}

/// The records in one state, or in all but the kept one.
pub(super) fn list(
    pair: &mut Pair,
    group: &str,
    target: NamedPartition<'_>,
    state: Option<RecordState>,
) -> Called<Vec<UnfinishedRecord>> {
    pair.at_leader(Side::East, target, |pair, node, id| {
        let (mut request, mut records) =
            (ListQueueRecordsRequest::new(group.to_owned(), id, 100), Vec::new());
        request.state = state;
        loop {
            match pair.call_slow_at(node, &request)? {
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
    target: NamedPartition<'_>,
) -> Result<(Offset, Vec<(Offset, u16)>), RunError> {
    let described = pair.retry(("L13", "the end of locks and dead letters"), |pair| {
        Ok(describe(pair, group, target)?.and_then(|it| {
            if it.records.acquired + it.records.archiving == 0 {
                Ok(it)
            } else {
                not_yet(format!("{it:?}"))
            }
        }))
    })?;
    let mut listed =
        |state| pair.retry(("L13", "a list of records"), |pair| list(pair, group, target, state));
    let outstanding = listed(None)?;
    let kept = listed(Some(RecordState::Kept))?;
    let start = outstanding.first().map_or(Offset::MAX, |it| it.offset).min(described.frontier);
    require(described.start_offset == start, "Q14", || format!("{described:?} keeps {kept:?}"))
        .map_err(RunError::Safety)?;
    let all = outstanding.iter().chain(&kept);
    let mut counts: Vec<_> = all.map(|it| (it.offset, it.delivery_count)).collect();
    counts.sort_unstable();
    let below = counts.partition_point(|(offset, _)| *offset < described.frontier) as u64;
    let recount = below + described.end_offset.unwrap_or(0).saturating_sub(described.frontier);
    require(recount == described.records.total(), "Q8", || format!("{described:?} has {counts:?}"))
        .map_err(RunError::Safety)?;
    Ok((described.frontier, counts))
}

impl Run<'_> {
    pub(super) fn audit(&mut self) -> Result<(), RunError> {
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
        for (group, target) in QUEUES {
            let log =
                self.pair.retry(("L11", "a read"), |pair| pair.read_all(Side::East, target))?;
            let topic = self.history.newest.topic(target.0).expect("it was created");
            let id = tidemark_protocol::TopicPartition { topic_id: topic.id, partition: target.1 };
            self.history.read_letters(self.pair).map_err(RunError::Safety)?;
            self.history.check_values(id, &log, group != LOSSY).map_err(RunError::Safety)?;
            // Replicas compact independently, so an earlier leader may have deleted, and thereby
            // finished, a superseded record that this one still has.
            let newest: BTreeMap<_, _> = log.iter().map(|it| (&it.key, it.offset)).collect();
            let undeletable =
                log.iter().filter(|it| target.0 != COMPACTED || newest[&it.key] == it.offset);
            self.history.check_causes(id, undeletable).map_err(RunError::Safety)?;
            if group == ORDERED {
                self.history.check_order(id, &log).map_err(RunError::Safety)?;
            }
        }
        Ok(())
    }

    /// Q8: what the leaders had is what they read from `__groups` after all nodes were killed.
    fn compare_across_restart(&mut self) -> Result<(), RunError> {
        let snapshots = |pair: &mut Pair| -> Result<Vec<_>, RunError> {
            let whole = QUEUES.into_iter().filter(|(group, _)| *group != LOSSY);
            whole.map(|(group, target)| snapshot(pair, group, target)).collect()
        };
        let before = snapshots(self.pair)?;
        // The expiry of a lock is stored without a request that waits for it.
        self.pair.wait(SECOND).map_err(RunError::Safety)?;
        Side::East.nodes().into_iter().for_each(|id| self.pair.kill(id));
        Side::East
            .nodes()
            .into_iter()
            .try_for_each(|id| self.pair.start(id))
            .map_err(RunError::Safety)?;
        for (mut before, mut after) in before.into_iter().zip(snapshots(self.pair)?) {
            // Records that the leader has only scanned, and never delivered, are not stored.
            let frontier = before.0.min(after.0);
            for (_, counts) in [&mut before, &mut after] {
                counts.retain(|(offset, count)| *offset < frontier || *count > 0);
            }
            require(before.1 == after.1, "Q8", || format!("{before:?} became {after:?}"))
                .map_err(RunError::Safety)?;
            self.pair.core.figures.check("stored queues");
        }
        Ok(())
    }

    /// Runs the workers until every record is finished.
    fn drain(&mut self) -> Result<(), RunError> {
        self.workers.mode = Mode::Reliable;
        let deadline_us = self.pair.core.now_us() + DRAINING_US;
        for (group, target) in QUEUES {
            loop {
                let described = describe(self.pair, group, target)?;
                if described.as_ref().is_ok_and(|it| it.records.total() == 0) {
                    break;
                }
                if self.pair.core.now_us() > deadline_us {
                    return Err(RunError::Liveness(violation(
                        "L13",
                        format!("{group} is stuck: {described:?}"),
                    )));
                }
                self.unpark()?;
                self.clear_kept()?;
                (0..20).try_for_each(|_| self.tick())?;
            }
        }
        self.workers.mode = Mode::Paused;
        while !self.workers.is_idle() {
            self.tick()?;
        }
        Ok(())
    }

    /// Checks that a fetch waits while there is no record, and returns when one is written.
    fn wake(&mut self) -> Result<(), RunError> {
        let target = (JOBS, 0);
        let fail = |why: &str| Err(RunError::Liveness(violation("L13", why.to_owned())));
        let Some((id, leader)) = self.locate(target) else { return fail("there is no leader") };
        let mut request = QueueFetchRequest::new(PLAIN.to_owned(), vec![id.topic_id], 0);
        request.max_wait_ms = 60_000;
        let (index, api) =
            (self.pair.image(Side::East).metadata_index(), QueueFetchRequest::API.number());
        let is_current = self.pair.image_of(leader).is_some_and(|it| it.metadata_index() == index);
        let fetch = self.pair.begin(leader, api, &request, &[]);
        self.pair.wait(SECOND).map_err(RunError::Safety)?;
        // New metadata also ends the wait, and an update may have been in transit to the leader.
        let is_quiet = is_current
            && self.pair.image(Side::East).metadata_index() == index
            && self.history.newest.metadata_index() == index;
        if self.pair.has_ended(fetch) && is_quiet {
            return fail("a fetch without records has not waited");
        }
        self.pair.retry(("L11", "a write"), |pair| self.producer.write(pair, target, None))?;
        self.pair.wait(2 * SECOND).map_err(RunError::Safety)?;
        let has_ended = self.pair.has_ended(fetch);
        drop(self.pair.end(fetch));
        if has_ended { Ok(()) } else { fail("a new record has not woken a fetch") }
    }
}
