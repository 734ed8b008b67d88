//! Appends the batches of a produce request, and sends its response.

use std::{ops::Range, sync::Arc, time::Instant};

use smallvec::SmallVec;
use tidemark_coordinator::producer_state::Guard;
use tidemark_protocol::{
    ErrorCode, Failure, LeaderEpoch, Offset, TopicPartition,
    api::Api,
    batch::Batch,
    messages::{Acks, Durability, ProduceReceipt, ProducerIdentity},
};
use tidemark_replication::{Event, Produced, Receipt};
use tidemark_runtime::{
    disk::watch::DiskState,
    metrics::{Flow, FlushStage, Protocol, Stage},
};
use tidemark_storage::{AppendError, WritePolicy};
use tokio::sync::oneshot;

use super::{Reply, Shard, ShardContext, partition::Partition};
use crate::{
    producers::Admitted,
    refusals::Received,
    unconfirmed::Step,
    view::{check_epoch, in_sync_of, unknown_partition},
};

/// The outcome of a produce request for one partition.
pub type ProduceOutcome = Result<ProduceReceipt, Failure>;

/// A request's batches for one partition. Kafka clients send only one.
pub type Batches = SmallVec<Batch, 1>;

/// Validated batches for one partition, and the channel for the outcome.
#[derive(Debug)]
pub struct AppendRequest {
    pub partition: TopicPartition,
    /// Never empty.
    pub batches: Batches,
    /// The first batch, if an idempotent producer has sent it over a connection.
    pub received: Option<Received>,
    pub leader_epoch: Option<LeaderEpoch>,
    /// Required offset of the first record, for a coordinator: it is the only writer of its
    /// partition and counts offsets itself.
    pub base_offset: Option<Offset>,
    /// The transactional id; `None` if no batch is transactional.
    pub transactional_id: Option<Arc<str>>,
    /// Whether the producer's next transaction has the same epoch, as before KIP-890.
    pub keeps_epoch: bool,
    /// Whether the producer may send a batch while an earlier one is failing, even on another broker,
    /// but retries them in order. The Java producer does that.
    pub orders_retries: bool,
    pub acks: Acks,
    pub durability: Durability,
    /// When the request expires, in monotonic milliseconds.
    pub deadline_ms: u64,
    pub protocol: Protocol,
    pub queued_at: Instant,
    /// With [`Acks::None`], the outcome is sent right after the append.
    pub reply: Reply,
}

impl AppendRequest {
    pub(super) fn bytes(&self) -> u64 {
        self.batches.iter().map(|batch| batch.bytes().len() as u64).sum()
    }

    /// Rejects the request. Nothing was appended.
    pub(super) fn refuse(self, failure: Failure, context: &ShardContext) {
        let records = self.batches.iter().map(|batch| u64::from(batch.header.record_count));
        context.metrics.requests().records_rejected(failure.code, records.sum());
        self.reply.send(Err(failed(self.received, failure, context)));
    }
}

fn failed(received: Option<Received>, failure: Failure, context: &ShardContext) -> Failure {
    match received {
        Some(received) => received.failed(failure, context.now_ms),
        None => failure,
    }
}

/// A request that waits for acknowledgements.
#[derive(Debug)]
pub(super) struct Awaiting {
    reply: Reply,
    appended_at: Instant,
    /// A batch whose outcome is unknown may be truncated, and is then sent again.
    received: Option<Received>,
}

impl Awaiting {
    pub(super) fn new(reply: oneshot::Sender<ProduceOutcome>, appended_at: Instant) -> Self {
        Self { reply: Reply::Alone(reply), appended_at, received: None }
    }

    pub(super) fn answer(
        self,
        partition: &Partition,
        outcome: Result<Receipt, ErrorCode>,
        context: &ShardContext,
    ) {
        let outcome = match outcome {
            Ok(receipt) => {
                let waited = context.now.saturating_duration_since(self.appended_at);
                let api = context.metrics.requests().of(Api::Produce);
                api.took(Stage::Flush, waited);
                let flushed_at = partition.flush_times.of(receipt.end_offset);
                let fsync = flushed_at.map(|at| at.saturating_duration_since(self.appended_at));
                let fsync = fsync.unwrap_or_default();
                api.flush_took(FlushStage::Fsync, fsync);
                api.flush_took(FlushStage::Replicate, waited.saturating_sub(fsync));
                context.metrics.cluster().produce_committed(waited);
                Ok(ProduceReceipt {
                    base_offset: receipt.base_offset,
                    record_count: count(receipt.base_offset, receipt.end_offset),
                    leader_epoch: receipt.leader_epoch,
                    durability: receipt.durability,
                    replicas_memory: receipt.replicas_memory,
                    replicas_durable: receipt.replicas_durable,
                    log_start_offset: partition.view.log_start_offset(),
                })
            }
            Err(code) => Err(failed(self.received, partition.in_doubt(code), context)),
        };
        self.reply.send(outcome);
    }
}

impl Shard {
    pub(super) fn produce(&mut self, produce: AppendRequest) {
        let id = produce.partition;
        let Some(partition) = self.partitions.get_mut(&id) else {
            return produce.refuse(unknown_partition(id), &self.context);
        };
        let context = &mut self.context;
        if produce.transactional_id.is_some() {
            partition.produce_in_transaction(produce, context);
        } else if let Some((_, produce)) = partition.produce(produce, None, context) {
            let message =
                format!("{id}: the batch's transaction is not verified; nothing was appended");
            produce.refuse(Failure::new(ErrorCode::TransactionUnverified, message), context);
        }
    }
}

/// The result of an append attempt.
enum Taken {
    /// The batches were appended at this base offset.
    Appended(Offset),
    /// The batches are duplicates of those at these offsets.
    Repeated(Range<Offset>),
    Unverified(Guard),
    /// An earlier batch may be missing, so these are appended only when they are retried.
    Deferred {
        /// Whether there was memory to recognize the retry by.
        is_noted: bool,
    },
}

impl Partition {
    /// Appends or rejects the request. Returns it if its transaction must first be verified with
    /// the coordinator. `guard` is the verification guard that the coordinator has confirmed.
    pub(super) fn produce(
        &mut self,
        produce: AppendRequest,
        guard: Option<Guard>,
        context: &mut ShardContext,
    ) -> Option<(Guard, AppendRequest)> {
        let began = context.clock.now();
        match self.append(&produce, guard, context) {
            Ok(Taken::Appended(base_offset)) => {
                self.appended(produce, base_offset, began, context);
            }
            Ok(Taken::Repeated(offsets)) => {
                context.metrics.transactions().repeated(produce.batches.len() as u64);
                self.repeated(produce, offsets, context);
            }
            Ok(Taken::Unverified(guard)) => return Some((guard, produce)),
            Ok(Taken::Deferred { is_noted }) => {
                let cure = if is_noted {
                    "retry after its earlier batches have completed"
                } else {
                    "retry for up to a minute, or raise `state_memory_bytes`"
                };
                let message = format!(
                    "{}: the batch skips sequence numbers that an earlier one of its producer may \
                     still fill; nothing was appended, so {cure}",
                    self.view.name()
                );
                // The partition remembers this refusal, so it needs no room in the connection's list.
                let produce = AppendRequest { received: None, ..produce };
                produce.refuse(Failure::new(ErrorCode::NotReady, message), context);
            }
            Err(failure) => produce.refuse(failure, context),
        }
        None
    }

    /// Notifies the replica that a request's batches were written. Returns their end offset.
    pub(super) fn appended(
        &mut self,
        produce: AppendRequest,
        base_offset: Offset,
        began: Instant,
        context: &mut ShardContext,
    ) -> Offset {
        let api = context.metrics.requests().of(Api::Produce);
        api.took(Stage::Queue, began.duration_since(produce.queued_at));
        api.took(Stage::Append, context.now.duration_since(began));
        let records =
            produce.batches.iter().map(|batch| u64::from(batch.header.last_offset_delta) + 1).sum();
        let flow = Flow { batches: produce.batches.len() as u64, records, bytes: produce.bytes() };
        self.view.metrics.produced(produce.protocol, flow);
        self.view.traffic.written(flow.bytes);
        self.grew(flow.bytes, context);
        let offsets = base_offset..base_offset + records;
        let produced = self.await_acks(produce, offsets, context);
        self.step(Event::Produced(produced), context);
        base_offset + records
    }

    /// Acknowledges a duplicate like the original: only once the batches are as durable as
    /// requested.
    fn repeated(
        &mut self,
        produce: AppendRequest,
        offsets: Range<Offset>,
        context: &mut ShardContext,
    ) {
        let produced = self.await_acks(produce, offsets, context);
        self.step(Event::Repeated(produced), context);
    }

    /// Registers the request for acknowledgement, or completes it at once for `acks=0`.
    fn await_acks(
        &self,
        produce: AppendRequest,
        offsets: Range<Offset>,
        context: &mut ShardContext,
    ) -> Produced {
        let token = context.next_token;
        context.next_token += 1;
        if produce.acks != Acks::All && matches!(self.replica.in_sync(), Some((1, ..=1))) {
            self.view.set_acknowledged(offsets.end);
        }
        if produce.acks == Acks::None {
            produce.reply.send(Ok(unacknowledged(self, &offsets)));
        } else {
            let AppendRequest { reply, received, .. } = produce;
            context.awaiting.insert(token, Awaiting { reply, appended_at: context.now, received });
        }
        Produced {
            token,
            acks: produce.acks,
            durability: produce.durability,
            deadline_ms: produce.deadline_ms,
            base_offset: offsets.start,
            end_offset: offsets.end,
        }
    }

    /// Appends the batches, unless they are rejected, duplicates or unverified.
    fn append(
        &mut self,
        produce: &AppendRequest,
        guard: Option<Guard>,
        context: &mut ShardContext,
    ) -> Result<Taken, Failure> {
        let disk = self.disk_state(context);
        if produce.transactional_id.is_some() {
            // The deletion waits for the transaction, so its producer must abort instead of retrying.
            self.require_open(ErrorCode::InvalidRequest, context)?;
        }
        let epoch = self.may_append(disk, produce.acks, produce.leader_epoch, context)?;
        let log_end = self.log.log_end_offset();
        if let Some(expected) = produce.base_offset.filter(|expected| *expected != log_end) {
            let name = self.view.name();
            let message =
                format!("{name} ends at {log_end}, not at {expected}: another writer appended");
            return Err(Failure::new(ErrorCode::InvalidUpdateVersion, message));
        }
        if self.needs_retry(produce, context) {
            return Ok(self.defer(produce, context));
        }
        self.producers.require_room(self.view.id, &produce.batches, context.now_ms)?;
        match self.admit(&produce.batches, guard, produce.keeps_epoch)? {
            Admitted::New if self.would_overtake(produce, context) => {
                return Ok(self.defer(produce, context));
            }
            Admitted::New => {}
            Admitted::Repeated(offsets) => {
                // The original may be cached, and this request may not wait for its flush.
                if self.write_policy(produce.acks, context) == WritePolicy::Through {
                    let written = self.log.write_cached();
                    written.map_err(|error| self.not_appended(&error.into(), context))?;
                }
                return Ok(Taken::Repeated(offsets));
            }
            Admitted::Unverified(guard) => return Ok(Taken::Unverified(guard)),
        }
        self.write(&produce.batches, produce.acks, epoch, context).map(Taken::Appended)
    }

    /// See [`Producers::admit`](crate::producers::Producers::admit).
    pub(super) fn admit(
        &mut self,
        batches: &[Batch],
        guard: Option<Guard>,
        keeps_epoch: bool,
    ) -> Result<Admitted, Failure> {
        if self.view.lacks_producers()
            && batches.iter().any(|batch| self.producers.may_repeat_unknown(&batch.header))
        {
            let message = format!(
                "{} is loading the producers of its offloaded records from the bucket; nothing was \
                 appended, so retry, or see `tidemark bucket status`",
                self.view.name()
            );
            return Err(Failure::new(ErrorCode::NotReady, message));
        }
        let admitted = self.producers.admit(self.view.id, batches, guard, keeps_epoch);
        // Verification adds the partition to the transaction. Without that, no abort marker would come.
        if !matches!(admitted, Ok(Admitted::Repeated(_) | Admitted::Unverified(_))) {
            for batch in batches.iter().filter(|batch| batch.header.is_transactional()) {
                let producer_id = batch.header.producer_id;
                let epoch = batch.header.producer_epoch;
                let producer = ProducerIdentity { producer_id, epoch };
                self.view.admit_step(
                    producer,
                    Step::Continue,
                    self.producers.started_transactions(),
                )?;
            }
        }
        admitted
    }

    fn defer(&mut self, produce: &AppendRequest, context: &ShardContext) -> Taken {
        Taken::Deferred {
            is_noted: self.producers.await_retry(&produce.batches[0].header, context.now_ms),
        }
    }

    /// Whether only a retry can show that the request does not overtake its producer's first batch.
    pub(super) fn needs_retry(&self, produce: &AppendRequest, context: &ShardContext) -> bool {
        self.producers.may_lack_predecessor(&produce.batches[0].header)
            && self.may_miss_earlier_batch(produce, context)
    }

    /// Whether a batch that skips sequence numbers must be sent again, to show that no earlier
    /// batch is on its way.
    fn may_miss_earlier_batch(&self, produce: &AppendRequest, context: &ShardContext) -> bool {
        let header = &produce.batches[0].header;
        let earlier_ms = produce
            .received
            .as_ref()
            .and_then(|received| received.earlier_refusal_ms(context.now_ms));
        match self.producers.refused_ms(header) {
            // Earlier batches are retried first. If none has failed again, none is missing.
            Some(refused_ms) => earlier_ms.is_some_and(|it| it >= refused_ms),
            None => produce.orders_retries || earlier_ms.is_some(),
        }
    }

    /// Whether the request skips sequence numbers that a refused batch may still fill, in the cases that
    /// [`Self::needs_retry`] does not cover: in a transaction, or after a mirror's promotion.
    pub(super) fn would_overtake(&self, produce: &AppendRequest, context: &ShardContext) -> bool {
        let header = &produce.batches[0].header;
        produce.received.as_ref().is_some_and(|received| received.follows_refusal(context.now_ms))
            && !self.producers.is_next(header)
            && !self.producers.may_lack_predecessor(header)
            && self.may_miss_earlier_batch(produce, context)
    }

    /// Appends admitted batches. Returns their base offset.
    pub(super) fn write(
        &mut self,
        batches: &[Batch],
        acks: Acks,
        epoch: LeaderEpoch,
        context: &mut ShardContext,
    ) -> Result<Offset, Failure> {
        let policy = self.write_policy(acks, context);
        let appended = self.log.append_with(policy, batches, epoch, context.wall_ms);
        context.now = context.clock.now();
        let base_offset = appended.map_err(|error| self.not_appended(&error, context))?.base_offset;
        self.producers_wrote(|producers| producers.appended(batches, base_offset));
        Ok(base_offset)
    }

    /// Checks that records may be appended now, and returns the leader epoch.
    pub(super) fn may_append(
        &self,
        disk: DiskState,
        acks: Acks,
        believed: Option<LeaderEpoch>,
        context: &ShardContext,
    ) -> Result<LeaderEpoch, Failure> {
        self.require_open(ErrorCode::NotReady, context)?;
        self.may_append_marker(disk, acks, believed, context)
    }

    fn require_open(&self, code: ErrorCode, context: &ShardContext) -> Result<(), Failure> {
        if !self.view.is_closed(context.now_ms) {
            return Ok(());
        }
        Err(Failure::new(
            code,
            format!("{} is being deleted; nothing was appended", self.view.name()),
        ))
    }

    /// Like [`Self::may_append`], also while the topic is closed.
    pub(super) fn may_append_marker(
        &self,
        disk: DiskState,
        acks: Acks,
        believed: Option<LeaderEpoch>,
        context: &ShardContext,
    ) -> Result<LeaderEpoch, Failure> {
        let epoch = self.may_write(disk, acks, believed, context)?;
        self.view.require_imported(self.log.log_end_offset()).map(|()| epoch)
    }

    /// Like [`Self::may_append_marker`], also while the log is being restored.
    pub(super) fn may_write(
        &self,
        disk: DiskState,
        acks: Acks,
        believed: Option<LeaderEpoch>,
        context: &ShardContext,
    ) -> Result<LeaderEpoch, Failure> {
        // Checked first: a replica with a failed log no longer leads, but the client should learn
        // the cause.
        match disk {
            DiskState::Ok => {}
            DiskState::Full => return Err(disk_full()),
            DiskState::Failed => return Err(storage_failed(context)),
        }
        let epoch = check_epoch(&self.view.name(), self.replica.leader_epoch(), believed)?;
        self.replica.admit(acks).map_err(|code| self.not_admitted(code))?;
        Ok(epoch)
    }

    /// Converts a failed append into an error, and fences the directory if needed.
    pub(super) fn not_appended(
        &mut self,
        error: &AppendError,
        context: &mut ShardContext,
    ) -> Failure {
        match error {
            AppendError::Full(_) => {
                context.disk_watch.fill();
                disk_full()
            }
            AppendError::TooLarge { .. } => {
                Failure::new(ErrorCode::BatchTooLarge, error.to_string())
            }
            AppendError::Empty => Failure::new(ErrorCode::InvalidRequest, error.to_string()),
            AppendError::Fenced | AppendError::Disk(_) => {
                self.failed(&format!("append to {}: {error}", self.view.name()), context);
                storage_failed(context)
            }
            AppendError::StaleEpoch { .. } | AppendError::NotContiguous { .. } => {
                tracing::error!(partition = %self.view.name(), %error, "append refused");
                Failure::new(ErrorCode::Internal, error.to_string())
            }
        }
    }

    /// The error for records that were not appended.
    fn not_admitted(&self, code: ErrorCode) -> Failure {
        let name = self.view.name();
        let why = match code {
            ErrorCode::NotEnoughReplicas => self.too_few_in_sync(),
            ErrorCode::Overloaded => format!("too many produce requests wait in {name}"),
            ErrorCode::StorageFailed => format!("the log of {name} failed"),
            _ => format!("{name} takes no records now"),
        };
        Failure::new(code, format!("{why}; nothing was appended"))
    }

    /// The error for records that were appended but not acknowledged. Its code must not be one that
    /// also rejects an append, because a client that retries a rejected request would write the
    /// records twice.
    fn in_doubt(&self, code: ErrorCode) -> Failure {
        let name = self.view.name();
        let (code, why) = match code {
            ErrorCode::Timeout => {
                (code, format!("{name} is not as durable as asked before the deadline"))
            }
            ErrorCode::StorageFailed => (code, format!("the flush of {name} failed")),
            ErrorCode::NotEnoughReplicasAfterAppend => (code, self.too_few_in_sync()),
            ErrorCode::UnknownTopicOrPartition => {
                (ErrorCode::NotLeaderAfterAppend, format!("{name} was deleted meanwhile"))
            }
            _ => (
                ErrorCode::NotLeaderAfterAppend,
                format!("{name} was given up before the outcome was known"),
            ),
        };
        Failure::new(code, format!("{why}; the records may yet become readable"))
    }

    fn too_few_in_sync(&self) -> String {
        let name = self.view.name();
        match self.replica.in_sync() {
            Some((in_sync, min)) => format!("{name} has {}", in_sync_of(in_sync, min)),
            None => format!("{name} has fewer replicas in sync than min_insync_replicas"),
        }
    }
}

fn unacknowledged(partition: &Partition, offsets: &Range<Offset>) -> ProduceReceipt {
    ProduceReceipt {
        base_offset: offsets.start,
        record_count: count(offsets.start, offsets.end),
        leader_epoch: partition.replica.leader_epoch().expect("it was checked before the append"),
        durability: Durability::Memory,
        replicas_memory: 1,
        replicas_durable: 0,
        log_start_offset: partition.view.log_start_offset(),
    }
}

fn count(base: Offset, end: Offset) -> u32 {
    u32::try_from(end - base).unwrap_or(u32::MAX)
}

fn disk_full() -> Failure {
    let message = "the disk is full; produce is refused until space returns";
    Failure::new(ErrorCode::DiskFull, message)
}

/// The error for writes after the directory has failed.
pub(super) fn storage_failed(context: &ShardContext) -> Failure {
    let cause = context.disk_watch.failure().unwrap_or("the log failed");
    let message =
        format!("the data directory takes no writes until tidemarkd is restarted: {cause}");
    Failure::new(ErrorCode::StorageFailed, message)
}
