//! Scans all committed records once, in order, and tracks the state that the producer and
//! transaction properties need: sequence numbers, open transactions and outcomes. The sibling
//! modules check the properties.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tidemark_broker::simulation::ToldEnded;
use tidemark_coordinator::{
    Record, TransactionLoader,
    producer_state::Marker,
    transactions::{Transaction, TransactionState},
};
use tidemark_protocol::{
    Offset, TopicId, TopicPartition,
    batch::{Batch, BatchHeader},
};

use super::{
    Verdict, Violation, atomicity,
    compaction::{FullHistory, Kind},
    exactly_once::ExactlyOnce,
    group_log::{Effect, GroupLog, RecordContext},
    idempotence,
    markers::{self, Ended, Replica, Served, Span},
    producer_fencing, require, stable_offset, verified, violation,
};
use crate::sim::{client::Written, core::Micros};

/// A producer's id and epoch.
pub(super) type Epoch = (i64, i16);

/// A producer's state in one partition, according to its committed batches.
#[derive(Debug)]
pub(super) struct Producer {
    pub(super) epoch: i16,
    /// The sequence number of its next record in that epoch, or `None` if it has written none.
    pub(super) next_sequence: Option<i32>,
    pub(super) last_offset: Offset,
}

/// The state derived from the committed records of one partition.
#[derive(Debug, Default)]
pub(super) struct Committed {
    /// For each producer, the last offset of a batch that later ones have displaced from a replica's state.
    superseded: BTreeMap<i64, Offset>,
    pub(super) end: Offset,
    /// The highest log start offset of any replica. A replica that was added after that deletion
    /// knows no older producers.
    start: Offset,
    /// Offloaded records are not deleted, so this may be below `start`.
    deleted_end: Offset,
    /// How far any replica has been compacted.
    pub(super) compacted_end: Offset,
    pub(super) producers: BTreeMap<i64, Producer>,
    /// The offset of each batch, by producer and sequence number.
    pub(super) numbers: BTreeMap<(Epoch, i32), Offset>,
    /// The batches of transactions that have not ended, by producer.
    pub(super) open: BTreeMap<i64, Span>,
    /// The outcome of each ended transaction, by the epoch of its marker. True means committed.
    pub(super) markers: BTreeMap<Epoch, bool>,
    /// The markers, by producer id and offset.
    pub(super) ended: BTreeMap<(i64, Offset), Ended>,
    /// The coordinator epoch that ended each producer's last transaction, and when its commit was
    /// seen.
    pub(super) coordinators: BTreeMap<i64, (i32, Micros)>,
}

/// How a transaction was decided.
#[derive(Clone, Debug)]
pub(super) struct Decision {
    pub(super) commit: bool,
    pub(super) partitions: BTreeSet<TopicPartition>,
    /// When its first record was appended.
    pub(super) appended_us: Micros,
}

/// The committed decisions of the transaction coordinators.
#[derive(Debug, Default)]
pub(super) struct Coordinated {
    /// Every partition that was ever added to a transaction, with that transaction's producer.
    pub(super) joined: BTreeSet<(Epoch, TopicPartition)>,
    /// The decisions, by the epoch of their markers.
    pub(super) decisions: BTreeMap<Epoch, Decision>,
    pub(super) last: BTreeMap<String, (Epoch, TransactionState)>,
    processes: BTreeMap<String, producer_fencing::Processes>,
}

/// The state derived from all committed records.
#[derive(Debug, Default)]
pub struct Scan {
    pub(super) partitions: BTreeMap<TopicPartition, Committed>,
    pub(super) coordinated: Coordinated,
    /// The ids of the topics that the oracles decode, if they exist.
    pub topics: Roles,
    groups: BTreeMap<TopicPartition, GroupLog>,
    /// The full history of each partition of a compacted topic.
    whole: BTreeMap<TopicPartition, FullHistory>,
    pub exactly_once: ExactlyOnce,
    pub now_us: Micros,
}

/// Topics whose records the oracles decode.
#[derive(Clone, Copy, Debug, Default)]
pub struct Roles {
    pub groups: Option<TopicId>,
    pub ledger: Option<TopicId>,
    pub copies: Option<TopicId>,
    pub keyed: Option<TopicId>,
}

impl Scan {
    /// Records a replica's new log start offset.
    pub fn begins(&mut self, partition: TopicPartition, start: Offset) {
        let committed = self.partitions.entry(partition).or_default();
        committed.start = committed.start.max(start);
    }

    /// Records that the records below `end` may have been deleted, and not only offloaded.
    pub fn deleted(&mut self, partition: TopicPartition, end: Offset) {
        let committed = self.partitions.entry(partition).or_default();
        committed.deleted_end = committed.deleted_end.max(end);
    }

    /// Records that a replica is compacting the records below `end`.
    pub fn compacted(&mut self, partition: TopicPartition, end: Offset) {
        let committed = self.partitions.entry(partition).or_default();
        committed.compacted_end = committed.compacted_end.max(end);
    }

    /// Passes over the next offset, whose record was deleted before it could be read.
    pub(super) fn skip(&mut self, partition: TopicPartition, offset: Offset) {
        let committed = self.partitions.entry(partition).or_default();
        if committed.end == offset {
            committed.end += 1;
        }
    }

    /// The offset up to which a partition has been scanned.
    pub fn end(&self, partition: TopicPartition) -> Offset {
        self.partitions.get(&partition).map_or(0, |committed| committed.end)
    }

    /// The last stable offset of the scanned part of a partition.
    pub fn decided_end(&self, partition: TopicPartition) -> Option<Offset> {
        self.partitions.get(&partition).map(Committed::last_stable_offset)
    }

    pub fn has_open_transaction(&self, partition: TopicPartition) -> bool {
        self.partitions.get(&partition).is_some_and(|committed| !committed.open.is_empty())
    }

    /// Processes the next committed batch of a partition.
    pub fn take(&mut self, partition: TopicPartition, batch: &Batch) -> Verdict {
        self.advance(partition, &batch.header)?;
        if batch.header.producer_id >= 0 {
            self.produced(partition, batch)?;
        } else if Some(partition.topic_id) == self.topics.groups {
            self.grouped(partition, batch)?;
        }
        if Some(partition.topic_id) == self.topics.keyed {
            self.keyed(partition, batch)?;
        }
        Ok(())
    }

    fn advance(&mut self, partition: TopicPartition, header: &BatchHeader) -> Verdict {
        let committed = self.partitions.entry(partition).or_default();
        let end = std::mem::replace(&mut committed.end, header.next_offset());
        require(header.base_offset == end, "S1", || {
            format!("{partition}: the committed batch after {end} begins at {}", header.base_offset)
        })
    }

    /// Processes user records in a compacted topic.
    fn keyed(&mut self, partition: TopicPartition, batch: &Batch) -> Verdict {
        let records = batch.records().map_err(|error| {
            violation("S25", format!("{partition}: records do not decode: {error}"))
        })?;
        let whole = self.whole.entry(partition).or_default();
        whole.ends_at(batch.header.next_offset());
        for record in records {
            let key = record.key.map_or_default(|key| key.to_vec());
            let value = record.value.map(|value| value.to_vec());
            whole.take(record.offset, &Record { key, value }, Kind::Users, self.now_us);
        }
        Ok(())
    }

    /// Processes the records of a group coordinator.
    fn grouped(&mut self, partition: TopicPartition, batch: &Batch) -> Verdict {
        let records = batch.records().map_err(|error| {
            violation("S22", format!("{partition}: records do not decode: {error}"))
        })?;
        let log = self.groups.entry(partition).or_default();
        let whole = self.whole.entry(partition).or_default();
        whole.ends_at(batch.header.next_offset());
        for record in records {
            let key = record.key.map_or_default(|key| key.to_vec());
            let value = record.value.map(|value| value.to_vec());
            let (at, record) = (record.offset, Record { key, value });
            whole.take(at, &record, Kind::Groups, self.now_us);
            let context = RecordContext { partition, at, coordinated: &self.coordinated };
            match log.take(&context, &record)? {
                Some(Effect::Settled(settled)) => self.exactly_once.settled(&settled)?,
                Some(Effect::Ended { epoch, commit, coordinator_epoch }) => {
                    let committed = self.partitions.entry(partition).or_default();
                    committed.markers.insert(epoch, commit);
                    committed.coordinators.insert(epoch.0, (coordinator_epoch, self.now_us));
                }
                None => {}
            }
        }
        Ok(())
    }

    fn produced(&mut self, partition: TopicPartition, batch: &Batch) -> Verdict {
        let header = &batch.header;
        let committed = self.partitions.entry(partition).or_default();
        producer_fencing::check(committed, partition, header)?;
        if header.is_control() {
            let marker = marker(batch).ok_or_else(|| {
                violation("S18", format!("{partition}: {} is not a marker", header.base_offset))
            })?;
            atomicity::check_marker(&self.coordinated, committed, partition, header, marker)?;
            committed.ended(header, marker.commit);
            let coordinator = (marker.coordinator_epoch, self.now_us);
            committed.coordinators.insert(header.producer_id, coordinator);
            if Some(partition.topic_id) == self.topics.copies {
                let epoch = (header.producer_id, header.producer_epoch);
                self.exactly_once.ended(partition, epoch, marker.commit)?;
            }
            return Ok(());
        }
        if header.is_transactional() {
            verified::check(&self.coordinated, partition, header)?;
        }
        idempotence::check(committed, partition, header)?;
        committed.written(header);
        if Some(partition.topic_id) == self.topics.ledger {
            self.exactly_once.entered(partition, header);
        }
        if Some(partition.topic_id) == self.topics.copies {
            self.exactly_once.written(partition, batch)?;
        }
        Ok(())
    }

    /// Processes the next committed batch of a transaction coordinator. `is_intact` says whether a
    /// partition still exists and has lost no data.
    pub fn take_coordinated(
        &mut self,
        partition: TopicPartition,
        batch: &Batch,
        appended_us: Micros,
        is_intact: impl Fn(TopicPartition) -> bool,
    ) -> Verdict {
        self.advance(partition, &batch.header)?;
        self.whole.entry(partition).or_default().ends_at(batch.header.next_offset());
        let records = batch.records().map_err(|error| {
            violation("S22", format!("{partition}: records do not decode: {error}"))
        })?;
        for record in records {
            let key = record.key.map_or_default(|key| key.to_vec());
            let value = record.value.map(|value| value.to_vec());
            let (at, record) = (record.offset, Record { key, value });
            let whole = self.whole.entry(partition).or_default();
            whole.take(at, &record, Kind::Transactions, self.now_us);
            self.coordinated(&record, appended_us, &is_intact)?;
        }
        Ok(())
    }

    fn coordinated(
        &mut self,
        record: &Record,
        appended_us: Micros,
        is_intact: &impl Fn(TopicPartition) -> bool,
    ) -> Verdict {
        if record.is_opening() {
            return Ok(());
        }
        // Replaying this record alone decodes the state that it contains.
        let mut loader = TransactionLoader::new();
        let said = loader.replay(0, record).and_then(|()| loader.state());
        let said = said.map_err(|error| violation("S22", error.to_string()))?;
        for (id, transaction) in said {
            self.decided(&id, &transaction, appended_us, is_intact)?;
        }
        Ok(())
    }

    fn decided(
        &mut self,
        id: &str,
        transaction: &Transaction,
        appended_us: Micros,
        is_intact: &impl Fn(TopicPartition) -> bool,
    ) -> Verdict {
        let epoch = (transaction.producer_id, transaction.producer_epoch);
        let processes = self.coordinated.processes.entry(id.to_owned()).or_default();
        processes.take(id, transaction)?;
        let before = self.coordinated.last.insert(id.to_owned(), (epoch, transaction.state));
        if transaction.state == TransactionState::Ongoing {
            let joined = transaction.partitions.iter().map(|partition| (epoch, *partition));
            self.coordinated.joined.extend(joined);
        }
        if let Some(commit) = transaction.state.decision() {
            let partitions = transaction.partitions.clone();
            atomicity::check_decision(&self.coordinated, id, epoch, commit)?;
            let decisions = &mut self.coordinated.decisions;
            let appended_us = decisions.get(&epoch).map_or(appended_us, |first| first.appended_us);
            decisions.insert(epoch, Decision { commit, partitions, appended_us });
        }
        let is_complete = matches!(
            transaction.state,
            TransactionState::CompleteCommit | TransactionState::CompleteAbort
        );
        if let Some((of, state)) = before
            && is_complete
            && state.decision().is_some()
        {
            atomicity::check_complete(self, id, of, is_intact)?;
        }
        Ok(())
    }

    /// Checks an acknowledged batch.
    pub fn acknowledged(&self, written: &Written) -> Verdict {
        idempotence::check_acknowledged(self, written)
    }

    /// Checks the outcome that a producer received.
    pub fn told(&self, producer: Epoch, commit: bool) -> Verdict {
        atomicity::check_told(&self.coordinated, producer, commit)
    }

    /// The end offset of a compacted partition.
    pub fn whole_end(&self, partition: TopicPartition) -> Option<Offset> {
        self.whole.get(&partition).map(FullHistory::end)
    }

    /// Compares a replica of a compacted partition with all committed records.
    pub fn compare_whole(
        &self,
        partition: TopicPartition,
        start: Offset,
        bytes: &Bytes,
        keeps_removals_us: Micros,
    ) -> Verdict {
        let Some(whole) = self.whole.get(&partition) else { return Ok(()) };
        let kind = match Some(partition.topic_id) {
            topic if topic == self.topics.groups => Kind::Groups,
            topic if topic == self.topics.keyed => Kind::Users,
            _ => Kind::Transactions,
        };
        whole.compare((partition, kind), start, bytes, keeps_removals_us, self.now_us)
    }

    /// Compares the transactions of a replica with the committed ones. Returns how many markers it
    /// has removed.
    pub fn compare_markers(&self, replica: &Replica) -> Result<usize, Violation> {
        let Some(committed) = self.partitions.get(&replica.key.1) else { return Ok(0) };
        markers::check(committed, replica)?;
        Ok(markers::count_removed(committed, replica))
    }

    /// The partitions that have had a transaction.
    pub fn transactional(&self) -> impl Iterator<Item = TopicPartition> {
        self.partitions.iter().filter(|(_, it)| !it.ended.is_empty()).map(|(id, _)| *id)
    }

    /// Compares what a replica would tell a `read_committed` consumer with the committed outcomes.
    pub fn compare_served(&self, served: &Served, is_readable: impl Fn(Offset) -> bool) -> Verdict {
        markers::check_served(&self.partitions[&served.key.1], served, is_readable)
    }

    /// Checks a partition leader's response that it has written a transaction's marker.
    pub fn told_ended(&self, told: &ToldEnded) -> Verdict {
        producer_fencing::check_coordinator(self, told)
    }

    /// Checks the last stable offset that a consumer received.
    pub fn shown(&self, partition: TopicPartition, last_stable_offset: Offset) -> Verdict {
        stable_offset::check(self, partition, last_stable_offset)
    }

    /// Checks a batch that an application received as committed.
    pub fn read(&self, partition: TopicPartition, header: &BatchHeader) -> Verdict {
        stable_offset::check_read(&self.coordinated, partition, header)
    }

    /// Compares the copiers' output with their input. Call it when all transactions are decided.
    pub fn compare_copies(&self) -> Verdict {
        self.exactly_once.compare(&self.coordinated)
    }

    /// Describes a transaction that is still open in a partition or at its coordinator.
    pub fn unended(&self) -> Option<String> {
        let open = self.partitions.iter().find(|(_, committed)| !committed.open.is_empty());
        if let Some((partition, committed)) = open {
            return Some(format!("{partition} has open transactions: {:?}", committed.open));
        }
        let mut groups = self.groups.iter();
        if let Some((partition, log)) = groups.find(|(_, log)| log.is_open()) {
            return Some(format!("{partition} has offsets of open transactions: {log:?}"));
        }
        let is_open = |state: &TransactionState| {
            state.decision().is_some() || *state == TransactionState::Ongoing
        };
        let mut last = self.coordinated.last.iter();
        let (id, (epoch, state)) = last.find(|(_, (_, state))| is_open(state))?;
        Some(format!("{id} in {epoch:?} is {}", state.name()))
    }
}

impl Committed {
    /// The state of a producer that every replica must know, because its last batch is on every
    /// disk.
    pub(super) fn known(&self, producer_id: i64) -> Option<&Producer> {
        self.producers.get(&producer_id).filter(|producer| producer.last_offset >= self.start)
    }

    /// Like [`Self::known`], for a producer without transactions. It must also be known while its
    /// last batch is offloaded, unless it will not retry that batch.
    pub(super) fn known_idempotent(&self, producer_id: i64) -> Option<&Producer> {
        if self.is_superseded(producer_id) {
            return self.known(producer_id);
        }
        let from = self.deleted_end.min(self.start);
        self.producers.get(&producer_id).filter(|producer| producer.last_offset >= from)
    }

    pub(super) fn is_superseded(&self, producer_id: i64) -> bool {
        let last = self.producers.get(&producer_id).map(|producer| &producer.last_offset);
        last.is_some() && self.superseded.get(&producer_id) == last
    }

    /// Notes the producers that have appended five uncommitted batches, or one in a new epoch.
    pub(super) fn note_superseded(&mut self, oldest_batch: impl Fn(i64) -> Option<Offset>) {
        let all = self.producers.iter().map(|(id, producer)| (*id, producer.last_offset));
        self.superseded.extend(all.filter(|(id, last)| oldest_batch(*id) > Some(*last)));
    }

    /// The first offset of the oldest open transaction, or else the end offset.
    pub(super) fn last_stable_offset(&self) -> Offset {
        self.open.values().map(|span| span.first).fold(self.end, Offset::min)
    }

    fn written(&mut self, header: &BatchHeader) {
        let epoch = (header.producer_id, header.producer_epoch);
        let records = i32::try_from(header.last_offset_delta).expect("the number is small") + 1;
        let next_sequence = Some(header.base_sequence + records);
        let last_offset = header.last_offset();
        let producer = Producer { epoch: header.producer_epoch, next_sequence, last_offset };
        self.producers.insert(header.producer_id, producer);
        self.numbers.insert((epoch, header.base_sequence), header.base_offset);
        if header.is_transactional() {
            let span = Span { first: header.base_offset, last: last_offset };
            self.open.entry(header.producer_id).or_insert(span).last = last_offset;
        }
    }

    fn ended(&mut self, header: &BatchHeader, commit: bool) {
        let epoch = (header.producer_id, header.producer_epoch);
        let span = self.open.remove(&header.producer_id);
        self.ended.insert((header.producer_id, header.base_offset), Ended { span, commit });
        self.markers.insert(epoch, commit);
        let last_offset = header.last_offset();
        let producer = Producer { epoch: header.producer_epoch, next_sequence: None, last_offset };
        self.producers.insert(header.producer_id, producer);
    }
}

pub(super) fn marker(batch: &Batch) -> Option<Marker> {
    let record = batch.iter_records().ok()?.next()?.ok()?;
    Marker::decode(&record.key?, &record.value?).ok().flatten()
}
