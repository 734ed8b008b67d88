//! Indexes a history for the checks: the writer of each value, the values at each offset, and each
//! consumer's reads.

use std::collections::{BTreeMap, HashMap, HashSet};

use tidemark_protocol::Offset;

use crate::history::{
    Action, History, OpId, Operation, Outcome, Partition, Poll, Read, Send, TransactionId, Value,
};

/// A value that is known to be at an offset, and how that is known.
#[derive(Clone, Copy, Debug)]
pub(super) struct Observation {
    pub(super) read: Read,
    pub(super) by: OpId,
    /// Whether a leader acknowledged it; otherwise it was read.
    pub(super) acknowledged: bool,
    /// Whether the value must stay there, because it was acknowledged durably or read as committed.
    pub(super) durable: bool,
}

/// Everything that is known about the records of one partition.
#[derive(Debug, Default)]
pub(super) struct Versions {
    /// Sorted by offset, and within one offset by the order of the history.
    pub(super) observations: Vec<Observation>,
    /// The distinct offsets of the durable observations, in ascending order.
    pub(super) durable: Vec<Offset>,
    /// Records below this may have been deleted.
    pub(super) log_start: Offset,
    /// The largest offset that was read.
    pub(super) read_max: Option<Offset>,
}

impl Versions {
    /// The first durable offset in `from..to` that has not been deleted.
    pub(super) fn durable_between(&self, from: Offset, to: Offset) -> Option<Offset> {
        let from = from.max(self.log_start);
        let first = self.durable.partition_point(|offset| *offset < from);
        self.durable.get(first).copied().filter(|offset| *offset < to)
    }
}

/// Where a value was read.
#[derive(Clone, Copy, Debug)]
struct ReadAt<'a> {
    partition: &'a Partition,
    offset: Offset,
}

/// A value that must exist but was never read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Missing<'a> {
    pub(super) op: OpId,
    pub(super) partition: &'a Partition,
    pub(super) value: Value,
    pub(super) offset: Option<Offset>,
}

#[derive(Debug)]
pub(super) struct Index<'a> {
    pub(super) history: &'a History,
    pub(super) partitions: BTreeMap<&'a Partition, Versions>,
    /// The operation that sent each value. The map is never iterated, so its order cannot matter.
    writers: HashMap<Value, OpId>,
    /// The first committed read of each value. The map is never iterated.
    reads: HashMap<Value, ReadAt<'a>>,
    /// The values that `read_uncommitted` consumers have read. The set is never iterated.
    uncommitted_reads: HashSet<Value>,
    /// How transactions ended, according to their producers.
    pub(super) ends: BTreeMap<&'a TransactionId, (bool, Outcome)>,
}

impl<'a> Index<'a> {
    pub(super) fn new(history: &'a History) -> Self {
        let mut index = Self {
            history,
            partitions: BTreeMap::new(),
            writers: HashMap::new(),
            reads: HashMap::new(),
            uncommitted_reads: HashSet::new(),
            ends: BTreeMap::new(),
        };
        for (op, operation) in history.operations.iter().enumerate() {
            match &operation.action {
                Action::Send(send) => index.add_send(op, operation, send),
                Action::Poll(poll) => index.add_poll(op, poll),
                Action::EndTransaction { transaction, commit } => {
                    index.ends.insert(transaction, (*commit, operation.outcome));
                }
                _ => {}
            }
        }
        let log_starts = history.log_starts();
        for (partition, versions) in &mut index.partitions {
            versions.log_start = log_starts.get(partition).copied().unwrap_or(0);
            versions
                .observations
                .sort_by_key(|observation| (observation.read.offset, observation.by));
            let durable = versions.observations.iter().filter(|observation| observation.durable);
            versions.durable = durable.map(|observation| observation.read.offset).collect();
            versions.durable.dedup();
        }
        index
    }

    fn add_send(&mut self, op: OpId, operation: &Operation, send: &'a Send) {
        let versions = self.partitions.entry(&send.partition).or_default();
        for value in &send.values {
            let before = self.writers.insert(*value, op);
            assert!(before.is_none(), "{value} was sent twice: values are unique by contract");
        }
        // Records of a transaction do not count until it is decided, and an acknowledgement that is
        // not durable guarantees nothing.
        if let Some((base, epoch)) = send.acknowledged
            && operation.outcome == Outcome::Ok
            && send.survives
            && send.transaction.is_none()
        {
            for (offset, value) in (base..).zip(&send.values) {
                let read = Read { offset, value: *value, epoch };
                let observation = Observation { read, by: op, acknowledged: true, durable: true };
                versions.observations.push(observation);
            }
        }
    }

    fn add_poll(&mut self, op: OpId, poll: &'a Poll) {
        for (partition, reads) in &poll.records {
            let versions = self.partitions.entry(partition).or_default();
            for read in reads {
                let durable = !poll.uncommitted;
                versions.observations.push(Observation {
                    read: *read,
                    by: op,
                    acknowledged: false,
                    durable,
                });
                versions.read_max = versions.read_max.max(Some(read.offset));
                if durable {
                    let at = ReadAt { partition, offset: read.offset };
                    self.reads.entry(read.value).or_insert(at);
                } else {
                    self.uncommitted_reads.insert(read.value);
                }
            }
        }
    }

    fn operation(&self, op: OpId) -> &'a Operation {
        &self.history.operations[op]
    }

    /// The operation that sent a value.
    pub(super) fn writer(&self, value: Value) -> Option<(OpId, &'a Operation, &'a Send)> {
        let op = *self.writers.get(&value)?;
        let operation = self.operation(op);
        match &operation.action {
            Action::Send(send) => Some((op, operation, send)),
            _ => None,
        }
    }

    /// Whether a consumer of committed records has read the value.
    pub(super) fn is_committed(&self, value: Value) -> bool {
        self.reads.contains_key(&value)
    }

    /// Sends, in the order in which they were invoked.
    pub(super) fn sends(&self) -> impl Iterator<Item = (OpId, &'a Operation, &'a Send)> {
        self.history.operations.iter().enumerate().filter_map(|(op, operation)| {
            match &operation.action {
                Action::Send(send) => Some((op, operation, send)),
                _ => None,
            }
        })
    }

    /// Polls, in the order in which they were recorded.
    pub(super) fn polls(&self) -> impl Iterator<Item = (OpId, &'a Operation, &'a Poll)> {
        self.history.operations.iter().enumerate().filter_map(|(op, operation)| {
            match &operation.action {
                Action::Poll(poll) => Some((op, operation, poll)),
                _ => None,
            }
        })
    }

    /// Values that must exist but were never read, with their offsets if known.
    pub(super) fn missing(&self) -> impl Iterator<Item = Missing<'a>> {
        let required = self.sends().filter(|(_, operation, send)| self.must_exist(operation, send));
        required.flat_map(|(op, _, send)| {
            let base = self.base_of(send);
            let missing = move |(place, value): (usize, &Value)| {
                let offset = base.map(|base| base + place as u64);
                Missing { op, partition: &send.partition, value: *value, offset }
            };
            let unread = send.values.iter().enumerate().filter(|(_, value)| !self.is_read(**value));
            unread.map(missing).filter(|missing| !self.is_deleted(missing)).collect::<Vec<_>>()
        })
    }

    fn is_read(&self, value: Value) -> bool {
        self.reads.contains_key(&value) || self.uncommitted_reads.contains(&value)
    }

    fn is_deleted(&self, missing: &Missing<'_>) -> bool {
        let log_start = self.partitions[missing.partition].log_start;
        missing.offset.map_or(log_start > 0, |offset| offset < log_start)
    }

    /// Offset of the first value of a send, from its acknowledgement or from a read of another of
    /// its values.
    pub(super) fn base_of(&self, send: &Send) -> Option<Offset> {
        let told = send.acknowledged.map(|(base, _)| base);
        told.or_else(|| {
            let mut places = (0..).zip(&send.values);
            places.find_map(|(place, value)| {
                let at = self.reads.get(value).filter(|at| *at.partition == send.partition)?;
                at.offset.checked_sub(place)
            })
        })
    }

    /// Whether the values of a send must exist: it was acknowledged, or one of them was read.
    fn must_exist(&self, operation: &Operation, send: &Send) -> bool {
        let decided = match &send.transaction {
            None => send.survives && operation.outcome == Outcome::Ok,
            Some(transaction) => self.ends.get(transaction) == Some(&(true, Outcome::Ok)),
        };
        decided || send.values.iter().any(|value| self.is_committed(*value))
    }
}
