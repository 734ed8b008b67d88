//! A history of client operations and their results, checked by [`crate::checker`].
//!
//! Plain data, recorded by clients of both real processes and the simulator. Timestamps are
//! nanoseconds from any monotonic source. This module has no clock, no broker access and no
//! checking logic.

use std::{collections::BTreeMap, fmt, sync::Arc};

use tidemark_protocol::{LeaderEpoch, NodeId, Offset, PartitionIndex};

/// A record's value. It is unique in a history, because only one operation sends it.
pub type Value = u64;
/// One client. Its operations are ordered by when they were invoked; sends may overlap each other.
pub type ProcessId = u32;
/// Nanoseconds, on one clock for the whole history.
pub type TimeNs = u64;
/// The index of an operation in the history.
pub type OpId = usize;

/// A partition of a topic. A topic that is deleted and created again must get a different name in
/// the history.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Partition {
    pub topic: Arc<str>,
    pub index: PartitionIndex,
}

impl Partition {
    pub fn new(topic: impl Into<Arc<str>>, index: PartitionIndex) -> Self {
        Self { topic: topic.into(), index }
    }
}

impl fmt::Display for Partition {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.topic, self.index)
    }
}

/// How an operation ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// It took effect.
    Ok,
    /// It took no effect and never will.
    Fail,
    /// Unknown: it may have taken effect, or may yet.
    Info,
}

/// Whether and how a producer retries a send whose outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retries {
    /// It does not retry, so the values are written at most once.
    Never,
    /// It retries without idempotence, so the values may be written twice, and late.
    NonIdempotent,
    /// It retries with a sequence number, so the values are written once and in order.
    Idempotent,
}

/// Identifies a transaction within the history.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TransactionId {
    pub producer: Arc<str>,
    /// The number increases with each transaction of the producer.
    pub number: u64,
}

/// A producer and the epoch by which brokers fence it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducerEpoch {
    pub producer: Arc<str>,
    pub epoch: u32,
}

/// A batch of values for one partition. They are written contiguously and atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Send {
    pub partition: Partition,
    pub values: Vec<Value>,
    pub retries: Retries,
    /// Whether acknowledged values must survive every fault in this history.
    pub survives: bool,
    /// Whether the acknowledgement comes only once consumers can read the values, as with `acks=all`.
    pub awaits_commit: bool,
    pub producer: Option<ProducerEpoch>,
    pub transaction: Option<TransactionId>,
    /// The offset of the first value and the leader's epoch, if the send was acknowledged.
    pub acknowledged: Option<(Offset, LeaderEpoch)>,
}

impl Send {
    /// A send of one value outside a transaction, which must survive once it is acknowledged.
    pub fn durable(partition: Partition, value: Value, retries: Retries) -> Self {
        Self {
            partition,
            values: vec![value],
            retries,
            survives: true,
            awaits_commit: true,
            producer: None,
            transaction: None,
            acknowledged: None,
        }
    }
}

/// A record that a consumer read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Read {
    pub offset: Offset,
    pub value: Value,
    /// The epoch of the leader that appended the record.
    pub epoch: LeaderEpoch,
}

/// A member of a group in one generation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Member {
    pub group: Arc<str>,
    pub generation: u64,
    pub id: Arc<str>,
}

/// The records that one poll returned.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Poll {
    /// The records of each partition, in the order in which they were returned.
    pub records: Vec<(Partition, Vec<Read>)>,
    /// Whether the consumer uses `read_uncommitted`.
    pub uncommitted: bool,
    pub member: Option<Member>,
    /// The transaction during which the records were read.
    pub transaction: Option<TransactionId>,
}

/// A client's request. The fields for its result are filled in when it completes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Send(Send),
    /// A consumer is assigned exactly these partitions, at these offsets.
    Assign(Vec<(Partition, Offset)>),
    Poll(Poll),
    /// A consumer got an out-of-range error for its position.
    OutOfRange {
        partition: Partition,
        position: Offset,
    },
    /// A query for a partition's readable end offset. The result includes the epoch of the
    /// responding leader.
    ReadEnd {
        partition: Partition,
        end: Option<(Offset, LeaderEpoch)>,
    },
    CommitOffset {
        group: Arc<str>,
        partition: Partition,
        offset: Offset,
    },
    /// A query for a group's committed offset. `offset` is the result, if there is one.
    FetchOffset {
        group: Arc<str>,
        partition: Partition,
        offset: Option<Offset>,
    },
    EndTransaction {
        transaction: TransactionId,
        commit: bool,
    },
    /// Records below `before` may be deleted from now on.
    DeleteRecords {
        partition: Partition,
        before: Offset,
    },
}

impl Action {
    /// The name under which actions of this kind are counted.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Send(_) => "send",
            Self::Assign(_) => "assign",
            Self::Poll(_) => "poll",
            Self::OutOfRange { .. } => "out of range",
            Self::ReadEnd { .. } => "read end",
            Self::CommitOffset { .. } => "commit offset",
            Self::FetchOffset { .. } => "fetch offset",
            Self::EndTransaction { .. } => "end transaction",
            Self::DeleteRecords { .. } => "delete records",
        }
    }
}

/// One operation of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    pub process: ProcessId,
    pub action: Action,
    pub invoked_ns: TimeNs,
    /// `None` if the operation never completed.
    pub completed_ns: Option<TimeNs>,
    /// An operation that never completed has [`Outcome::Info`].
    pub outcome: Outcome,
}

impl fmt::Display for Operation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { process, action, invoked_ns, outcome, .. } = self;
        let until = self.completed_ns.map_or("...".to_owned(), |at| ms(at).to_string());
        write!(out, "{:>9}..{until:<9} p{process:<3} {outcome:?} {action:?}", ms(*invoked_ns))
    }
}

fn ms(time_ns: TimeNs) -> TimeNs {
    time_ns / 1_000_000
}

/// The log of one replica, read from its disk after the node had stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaLog {
    pub node: NodeId,
    pub partition: Partition,
    /// The replica must have every record from `start` to `end`.
    pub start: Offset,
    pub end: Offset,
    pub records: Vec<Read>,
    /// Whether the replica was in the ISR after all writes had ended, so that it must have all
    /// acknowledged records.
    pub complete: bool,
}

/// All operations of clients, in the order in which they began.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    pub operations: Vec<Operation>,
    pub replicas: Vec<ReplicaLog>,
    /// The faults that were injected. They help a reader, and the checker ignores them.
    pub notes: Vec<(TimeNs, String)>,
    /// The time when all faults had ended. A consumer that reads to the end after this must see
    /// everything acknowledged. It is `None` if there was no such read.
    pub healed_ns: Option<TimeNs>,
}

impl History {
    /// Records the start of an operation.
    pub fn invoke(&mut self, process: ProcessId, invoked_ns: TimeNs, action: Action) -> OpId {
        let (completed_ns, outcome) = (None, Outcome::Info);
        self.operations.push(Operation { process, action, invoked_ns, completed_ns, outcome });
        self.operations.len() - 1
    }

    /// Records the completion of an operation, whose action must already contain the result.
    pub fn complete(&mut self, op: OpId, completed_ns: TimeNs, outcome: Outcome) {
        let operation = &mut self.operations[op];
        assert!(operation.completed_ns.is_none(), "an operation completed twice: {operation}");
        operation.completed_ns = Some(completed_ns);
        operation.outcome = outcome;
    }

    /// Records that a send was acknowledged.
    pub fn acknowledge(&mut self, op: OpId, at_ns: TimeNs, offset: Offset, epoch: LeaderEpoch) {
        if let Action::Send(send) = &mut self.operations[op].action {
            send.acknowledged = Some((offset, epoch));
        }
        self.complete(op, at_ns, Outcome::Ok);
    }

    /// Records an operation that has already completed.
    pub fn record(
        &mut self,
        process: ProcessId,
        (invoked_ns, completed_ns): (TimeNs, TimeNs),
        action: Action,
        outcome: Outcome,
    ) -> OpId {
        let op = self.invoke(process, invoked_ns, action);
        self.complete(op, completed_ns, outcome);
        op
    }

    /// Formats the history with one numbered operation per line, and the notes about faults in
    /// between.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        let mut notes = self.notes.iter().peekable();
        let operations = self.operations.iter().enumerate().flat_map(move |(op, operation)| {
            let mut lines = Vec::new();
            while let Some((at, note)) = notes.next_if(|(at, _)| *at <= operation.invoked_ns) {
                lines.push(format!("        {:>9} --- {note}", ms(*at)));
            }
            lines.push(format!("{op:>7} {operation}"));
            lines
        });
        operations.chain(self.replicas.iter().map(|log| format!("{log:?}")))
    }

    /// For each partition with deletions, the highest log start offset that they may have reached.
    pub fn log_starts(&self) -> BTreeMap<&Partition, Offset> {
        let mut starts = BTreeMap::new();
        for operation in &self.operations {
            if let Action::DeleteRecords { partition, before } = &operation.action
                && operation.outcome != Outcome::Fail
            {
                let start = starts.entry(partition).or_insert(0);
                *start = (*before).max(*start);
            }
        }
        starts
    }
}
