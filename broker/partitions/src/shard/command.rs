//! The commands in a shard's mailbox.

use bytes::Bytes;
use tidemark_controller::Succession;
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, LeaderEpoch, Offset, PartitionEpoch, TopicPartition,
    messages::{OpenTransaction, ReplicaLog},
};
use tidemark_replication::ReplicaId;
use tidemark_runtime::disk::{CompactionJob, CompactionOutcome, Log};
use tidemark_storage::EpochEnd;
use tidemark_tiering::boundary::Start;
use tokio::sync::oneshot;

use super::{
    Adoption, AppendRequest, Assigned, CheckpointBatch, Closed, FollowerPosition, FullBrokers,
    HandoverTerms, Import, LeaderAnswer, Maintained, MirrorWrite, OffloadedProducers, Pause,
    RepairCommand, Trim, Verified, WriteMarker,
};
use crate::producers::ActiveProducer;

/// A request that only the owner of a partition can serve.
#[derive(Debug)]
pub enum Command {
    /// Append batches.
    Produce(AppendRequest),
    /// Continue with the batches of a producer whose transaction was verified by its coordinator.
    Verified(Verified),
    /// Append the end of a transaction.
    WriteMarker(WriteMarker),
    /// Take over an open log. The reply comes when the partition is served.
    Adopt { adoption: Box<Adoption>, reply: oneshot::Sender<()> },
    /// Apply a partition's metadata: settings, leader, in-sync replicas.
    Assign { partition: TopicPartition, assigned: Box<Assigned> },
    /// A follower reports its position.
    FollowerPosition(FollowerPosition),
    /// The stream of a follower ended.
    FollowerLost { partition: TopicPartition, follower: ReplicaId },
    /// The leader answered a position.
    LeaderAnswer(Box<LeaderAnswer>),
    /// The stream to this leader has ended, or there is a new one.
    LeaderConnected { leader: BrokerId },
    /// The controller answered a change of the in-sync set that was based on this epoch.
    IsrAnswered {
        partition: TopicPartition,
        partition_epoch: PartitionEpoch,
        answer: Result<(), ErrorCode>,
    },
    /// Pass the leadership of these partitions to other replicas.
    HandOver { successions: Vec<Succession>, terms: HandoverTerms },
    /// Pass every leadership to another replica, because the broker is about to stop.
    Leave { terms: HandoverTerms, unresponsive: Vec<BrokerId> },
    /// Give up the leaderships whose commits need other brokers, because replication has stopped.
    Resign,
    /// The set of brokers that cannot append has changed.
    FullBrokers(FullBrokers),
    /// Reply when all earlier commands are done, except produce requests that wait for a handover.
    Barrier { reply: oneshot::Sender<()> },
    /// Give up a partition and return its log. Pending requests fail with `reason`. `None`: the
    /// partition is not here.
    Release { partition: TopicPartition, reason: ErrorCode, reply: oneshot::Sender<Option<Log>> },
    /// Raise the log start offset, and return it.
    Trim { partition: TopicPartition, trim: Trim, reply: oneshot::Sender<Result<Offset, Failure>> },
    /// Describe logs for an election.
    DescribeLogs {
        partitions: Vec<TopicPartition>,
        /// A follower that is about to stop.
        stopping: Option<BrokerId>,
        reply: oneshot::Sender<Vec<Option<ReplicaLog>>>,
    },
    /// Apply another replica's deletion, if the partition has no leader in this epoch.
    RaiseLogStart {
        partition: TopicPartition,
        epoch: LeaderEpoch,
        start: Start,
        reply: oneshot::Sender<()>,
    },
    /// End the doubt about a log's transactions, if they have ended or an operator has released them.
    RefreshUnconfirmed { partition: TopicPartition, reply: oneshot::Sender<()> },
    /// Drop the local records below the partition's floor, which the bucket has.
    Offload { partition: TopicPartition, reply: oneshot::Sender<Result<(), Failure>> },
    /// Complete the producer state with the bucket's.
    AdoptProducers {
        partition: TopicPartition,
        producers: Box<OffloadedProducers>,
        reply: oneshot::Sender<()>,
    },
    /// Encode the producers below an offset. `None`: the partition is not led here.
    ProducersBelow {
        partition: TopicPartition,
        start: Offset,
        reply: oneshot::Sender<Option<Bytes>>,
    },
    /// Roll every active segment that has this many bytes.
    RollLarge { bytes: u64 },
    /// Append records from the bucket.
    Import(Import),
    /// Append for a mirror.
    Mirror(MirrorWrite),
    /// Find the end of a leader epoch. `None`: the partition is not here, or its log does not know.
    EpochEnd {
        partition: TopicPartition,
        epoch: LeaderEpoch,
        reply: oneshot::Sender<Option<EpochEnd>>,
    },
    /// List the open transactions of partitions led here.
    OpenTransactions { reply: oneshot::Sender<Vec<OpenTransaction>> },
    /// List the producers that a partition remembers. `None`: the partition is not here.
    ActiveProducers {
        partition: TopicPartition,
        reply: oneshot::Sender<Option<Vec<ActiveProducer>>>,
    },
    /// Roll segments by age and apply retention, in a few partitions.
    Maintain { partitions: Vec<Maintained>, reply: oneshot::Sender<()> },
    /// Return a compaction job, if there is something to compact.
    BeginCompaction { partition: TopicPartition, reply: oneshot::Sender<Option<CompactionJob>> },
    /// Replace the compacted segments.
    InstallCompaction { partition: TopicPartition, done: CompactionOutcome },
    /// Take part in the repair of a log. Dropped if the partition is not here.
    Repair { partition: TopicPartition, command: Box<RepairCommand> },
    /// Return the checkpoints of a few partitions.
    Checkpoints { partitions: Vec<TopicPartition>, reply: oneshot::Sender<CheckpointBatch> },
    /// Stop appending for a consistent cut. The reply has the partitions that take part.
    Pause { pause: Pause, reply: oneshot::Sender<Vec<(TopicPartition, LeaderEpoch)>> },
    /// End that pause, and reply whether it has lasted until now.
    Resume { id: u64, reply: oneshot::Sender<bool> },
    /// Answer pending requests, flush and close every log, and end.
    Close { reply: oneshot::Sender<Closed> },
}
