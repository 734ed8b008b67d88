//! What the clients have seen of each record, and the properties that follow from it.
//!
//! A client sees a response some time after the broker has decided. So one event counts as later than
//! another only if its request was sent after the response to the other had arrived.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use bytes::Bytes;
use tidemark_controller::Image;
use tidemark_protocol::{
    LeaderEpoch, NodeId, Offset, TopicPartition,
    batch::{Record, batches},
    messages::{QueueOutcome, UnfinishedRecord},
    queue::{DELIVER_AT_HEADER, DeadLetter},
};

use super::setup::{BACKOFF_MS, DELIVERY_LIMIT, LOSSY, transaction_of};
use crate::{
    oracle::{Verdict, require, violation},
    sim::{
        core::{MS, Micros},
        mirroring::pair::{Pair, Side},
        world::EPOCH_MS,
    },
};

/// Identifies a record. It needs no group, because each partition is read by only one.
pub(super) type Id = (TopicPartition, Offset);

#[derive(Clone, Copy, Debug)]
pub(super) struct Delivery {
    pub(super) group: &'static str,
    pub(super) partition: TopicPartition,
    pub(super) offset: Offset,
    pub(super) node: NodeId,
    /// The leader's epoch, or `None` if the leader had been replaced without knowing it.
    pub(super) epoch: Option<LeaderEpoch>,
    pub(super) lease: u64,
    pub(super) count: u16,
    pub(super) asked_us: Micros,
    pub(super) got_us: Micros,
}

/// An acknowledgement that has succeeded.
#[derive(Clone, Copy, Debug)]
struct Confirmed {
    of: Delivery,
    sent_us: Micros,
    at_us: Micros,
}

#[derive(Debug, Default)]
struct Events {
    value: Option<Bytes>,
    deliveries: Vec<Delivery>,
    /// For each attempt to accept: when the record was received, and when the attempt was made.
    accepts: Vec<(Micros, Micros)>,
    /// An accept or a reject. No delivery follows either.
    settled: Option<Confirmed>,
    released: Option<Confirmed>,
    is_rejected: bool,
    letters_us: Vec<Micros>,
}

/// An operator's change of some records.
#[derive(Clone, Debug)]
pub(super) struct Change {
    pub(super) partition: TopicPartition,
    pub(super) offsets: Range<Offset>,
    pub(super) began_us: Micros,
    /// No attempt takes effect after this.
    pub(super) settled_us: Micros,
    pub(super) is_certain: bool,
}

pub(super) struct History {
    parks: bool,
    pub(super) newest: Arc<Image>,
    records: BTreeMap<Id, Events>,
    /// The transactions that the producer has tried to commit.
    pub(super) commits: BTreeSet<u64>,
    /// The records that a reset or a redrive has queued again.
    pub(super) requeued: Vec<Change>,
    /// The records whose delays the operator has tried to end.
    pub(super) made_due: BTreeSet<Id>,
    /// The records that a skip or a reset has passed over.
    pub(super) skipped: Vec<Change>,
}

fn covering(changes: &[Change], (partition, offset): Id) -> impl Iterator<Item = &Change> {
    changes.iter().filter(move |it| it.partition == partition && it.offsets.contains(&offset))
}

impl Delivery {
    fn id(&self) -> Id {
        (self.partition, self.offset)
    }
}

impl History {
    pub(super) fn new(parks: bool) -> Self {
        let (newest, records, commits, made_due) = Default::default();
        Self {
            parks,
            newest,
            records,
            commits,
            made_due,
            requeued: Vec::new(),
            skipped: Vec::new(),
        }
    }

    pub(super) fn follow(&mut self, pair: &Pair) {
        let image = pair.image(Side::East);
        if image.metadata_index() > self.newest.metadata_index() {
            self.newest = image;
        }
    }

    pub(super) fn dead_letters(&self) -> Vec<Id> {
        self.records.iter().filter(|(_, it)| !it.letters_us.is_empty()).map(|(id, _)| *id).collect()
    }

    fn is_requeued_since(&self, id: Id, since_us: Micros) -> bool {
        covering(&self.requeued, id).any(|change| change.settled_us >= since_us)
    }

    pub(super) fn delivered(&mut self, new: Delivery, record: &Record) -> Verdict {
        require((1..=DELIVERY_LIMIT).contains(&new.count), "Q6", || {
            format!("beyond the limit: {new:?}")
        })?;
        let transaction = record.value.as_deref().and_then(transaction_of);
        let is_committed = transaction.is_none_or(|number| self.commits.contains(&number));
        require(is_committed, "Q5", || format!("{record:?} is not committed: {new:?}"))?;
        let header = record.headers.iter().find(|header| header.key == DELIVER_AT_HEADER);
        let due_ms =
            header.and_then(|it| str::from_utf8(it.value.as_deref()?).ok()?.parse::<u64>().ok());
        let is_due = due_ms.is_none_or(|due_ms| EPOCH_MS + new.got_us / MS >= due_ms)
            || self.made_due.contains(&new.id());
        require(is_due, "Q10", || format!("due at {due_ms:?}: {new:?}"))?;

        let events = self.records.entry(new.id()).or_default();
        events.deliveries.push(new);
        let is_same = events.value.is_none() || events.value == record.value;
        require(is_same, "Q4", || format!("another record at the same offset: {new:?}"))?;
        events.value.clone_from(&record.value);
        let Events { settled, released, .. } = *events;
        let binds = |it: &Confirmed| {
            new.epoch.is_some()
                && it.at_us <= new.asked_us
                && !self.is_requeued_since(new.id(), it.of.asked_us)
        };
        if let Some(settled) = settled.filter(binds) {
            return Err(violation("Q2", format!("{new:?} after {settled:?}")));
        }
        let Some(released) = released.filter(binds) else { return Ok(()) };
        require(new.count > released.of.count, "Q6", || format!("{new:?} after {released:?}"))?;
        let has_waited = new.got_us + MS >= released.sent_us + BACKOFF_MS * MS;
        require(has_waited, "Q10", || format!("no backoff: {new:?} after {released:?}"))
    }

    pub(super) fn attempted(&mut self, delivery: &Delivery, outcome: QueueOutcome, now_us: Micros) {
        let events = self.records.entry(delivery.id()).or_default();
        events
            .accepts
            .extend((outcome == QueueOutcome::Accept).then_some((delivery.got_us, now_us)));
        events.is_rejected |= outcome == QueueOutcome::Reject;
    }

    pub(super) fn confirmed(
        &mut self,
        of: &Delivery,
        outcome: QueueOutcome,
        (sent_us, at_us): (Micros, Micros),
    ) -> Verdict {
        let epoch = self.newest.partition(of.partition).map(|it| it.leader_epoch);
        let is_requeued = self.is_requeued_since(of.id(), 0);
        let (events, confirmed) =
            (self.records.entry(of.id()).or_default(), Confirmed { of: *of, sent_us, at_us });
        let mut later =
            events.deliveries.iter().filter(|it| it.asked_us >= of.got_us && it.got_us <= sent_us);
        // A return stores nothing, and also succeeds for a record that another worker has finished.
        if outcome == QueueOutcome::Return {
            return Ok(());
        }
        if outcome == QueueOutcome::Renew {
            let holder = later.find(|it| it.node == of.node && it.lease != of.lease);
            return require(holder.is_none(), "Q1", || {
                format!("renewed {confirmed:?} after {holder:?}")
            });
        }
        let successor = later.find(|it| it.node != of.node && it.epoch == epoch && !is_requeued);
        require(successor.is_none(), "Q7", || format!("{confirmed:?} after {successor:?}"))?;
        match outcome {
            QueueOutcome::Accept | QueueOutcome::Reject => events.settled = Some(confirmed),
            QueueOutcome::Release => events.released = Some(confirmed),
            _ => {}
        }
        Ok(())
    }

    /// Takes the dead letters that leaders have committed since the last call.
    pub(super) fn read_letters(&mut self, pair: &mut Pair) -> Verdict {
        for batch in std::mem::take(&mut pair.tapped).into_iter().flat_map(batches) {
            let records = batch.and_then(|it| it.records());
            for record in records.map_err(|error| violation("Q11", error.to_string()))? {
                let letter = DeadLetter::from_headers(&record.headers);
                let letter = letter
                    .ok_or_else(|| violation("Q11", format!("{record:?} is not a dead letter")))?;
                let events = self.records.entry((letter.partition, letter.offset)).or_default();
                let has_failed = events.is_rejected || letter.delivery_count == DELIVERY_LIMIT;
                require(has_failed, "Q3", || format!("{letter:?} has not failed: {events:?}"))?;
                let is_copy = events.value.is_none() || record.value == events.value;
                require(is_copy || letter.group == LOSSY, "Q11", || {
                    format!("{record:?} differs from the failed record")
                })?;
                events.letters_us.push((record.timestamp_ms.cast_unsigned() - EPOCH_MS) * MS);
                pair.core.figures.check("dead letters");
            }
        }
        Ok(())
    }

    pub(super) fn check_kept(&self, partition: TopicPartition, kept: &UnfinishedRecord) -> Verdict {
        let events = self.records.get(&(partition, kept.offset));
        let has_failed =
            events.is_some_and(|it| it.is_rejected) || kept.delivery_count == DELIVERY_LIMIT;
        require(has_failed, "Q14", || format!("{kept:?} has not failed: {events:?}"))
    }

    /// Checks that the workers got the values in `log`, and, if it `is_whole`, no other records.
    pub(super) fn check_values(
        &self,
        partition: TopicPartition,
        log: &[Record],
        is_whole: bool,
    ) -> Verdict {
        for (id, events) in self.records.range((partition, 0)..(partition, Offset::MAX)) {
            let Ok(index) = log.binary_search_by_key(&id.1, |it| it.offset) else {
                require(!is_whole, "Q5", || format!("no committed record: {id:?}, {events:?}"))?;
                continue;
            };
            let record = &log[index];
            let is_same = events.value.is_none() || events.value == record.value;
            require(is_same, "Q4", || format!("{record:?} was delivered as {events:?}"))?;
        }
        Ok(())
    }

    /// Checks that each of these finished records had a cause to finish.
    pub(super) fn check_causes<'a>(
        &self,
        partition: TopicPartition,
        finished: impl Iterator<Item = &'a Record>,
    ) -> Verdict {
        let nothing = Events::default();
        for record in finished {
            let id = (partition, record.offset);
            let events = self.records.get(&id).unwrap_or(&nothing);
            let requeued = covering(&self.requeued, id).filter(|it| it.is_certain);
            let since_us = requeued.map(|it| it.began_us).max().unwrap_or(0);
            let has_cause = events.accepts.iter().any(|(got_us, _)| *got_us >= since_us)
                || events.letters_us.iter().any(|at_us| at_us + MS >= since_us)
                || covering(&self.skipped, id).any(|it| it.settled_us >= since_us);
            let has_failed =
                events.is_rejected || events.deliveries.iter().any(|it| it.count == DELIVERY_LIMIT);
            let property = if has_failed && since_us == 0 { "Q11" } else { "Q3" };
            require(has_cause, property, || {
                format!("{id:?} is finished, but since {since_us}: {events:?}")
            })?;
        }
        Ok(())
    }

    /// Checks that no record was delivered before the earlier ones of its key were durably finished.
    pub(super) fn check_order(&self, partition: TopicPartition, log: &[Record]) -> Verdict {
        // For each key: the earliest time by which its records so far can have finished, and the last
        // time at which one of them was certainly unfinished.
        let (mut keys, nothing) = (BTreeMap::<_, (Micros, Micros)>::new(), Events::default());
        for record in log {
            let id = (partition, record.offset);
            let events = self.records.get(&id).unwrap_or(&nothing);
            let (finished_us, unfinished_us) = keys.entry(&record.key).or_default();
            if let Some(first) = events.deliveries.first() {
                let is_in_turn = first.got_us >= *finished_us && first.got_us > *unfinished_us;
                require(is_in_turn, "Q9", || {
                    format!("{first:?} overtakes: {finished_us}, {unfinished_us}")
                })?;
            }
            let letters = events.letters_us.iter().copied().filter(|_| !self.parks);
            let skips = covering(&self.skipped, id).map(|it| it.began_us);
            let causes =
                events.accepts.iter().map(|(_, sent_us)| *sent_us).chain(letters).chain(skips);
            *finished_us = causes.min().unwrap_or(Micros::MAX).max(*finished_us);
            if !self.is_requeued_since(id, 0) {
                let current = events.deliveries.iter().filter(|it| it.epoch.is_some());
                *unfinished_us = current.map(|it| it.asked_us).fold(*unfinished_us, Micros::max);
            }
        }
        Ok(())
    }
}
