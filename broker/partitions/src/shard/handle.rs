//! How other tasks reach a shard: through its mailbox.

use std::sync::Arc;

use smallvec::SmallVec;
use tidemark_protocol::{ErrorCode, Failure, TopicPartition};
use tokio::sync::{mpsc, oneshot};

use super::{Command, PendingWork, ReplicaPort, Shard, ShardExecutor, Thread};
use crate::flusher::Flusher;

/// Sends commands to a shard. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ShardHandle {
    /// Number of the shard.
    pub index: usize,
    pub(super) mailbox: mpsc::Sender<Command>,
    pub(super) executor: Arc<ShardExecutor>,
    pub(super) outputs: Arc<Outputs>,
}

/// Where the shards' results go.
#[derive(Debug)]
pub(super) struct Outputs {
    pub(super) flusher: Flusher,
    pub(super) port: Arc<dyn ReplicaPort>,
}

impl Outputs {
    pub(super) fn plug(&self) -> Plug<'_> {
        self.port.plug();
        Plug(self)
    }
}

/// Defers wake-ups while a thread runs shards, so that their results are batched into one commit and
/// one push on each stream. Dropping it wakes the committer and the streams. It is named after
/// Linux's `blk_plug`.
pub(super) struct Plug<'a>(&'a Outputs);

impl Drop for Plug<'_> {
    fn drop(&mut self) {
        self.0.flusher.wake_committer();
        self.0.port.unplug();
    }
}

impl ShardHandle {
    /// Submits a command, and may execute it on this thread. A full mailbox makes it wait, which is the backpressure.
    pub async fn send(&self, command: Command) -> Result<(), Failure> {
        let is_combinable = command.is_combinable();
        self.put(command).await?;
        if is_combinable {
            let _plug = self.outputs.plug();
            self.executor.try_combine();
        } else {
            self.executor.wake_thread();
        }
        Ok(())
    }

    async fn put(&self, command: Command) -> Result<(), Failure> {
        let Err(refused) = self.mailbox.try_send(command) else { return Ok(()) };
        // The mailbox may be full of this sender's own deferred commands, which no combiner is going to execute.
        self.executor.wake_thread();
        self.mailbox.send(refused.into_inner()).await.map_err(|_closed| stopping())
    }

    /// Like [`Self::send`], for a test that knows that there is room.
    #[cfg(feature = "simulation")]
    pub fn send_now(&self, command: Command) {
        self.mailbox.try_send(command).expect("there is room");
        self.executor.wake_thread();
    }

    /// Sends a command with a reply channel, and waits for the reply.
    pub async fn ask<T>(
        &self,
        command: impl FnOnce(oneshot::Sender<T>) -> Command,
    ) -> Result<T, Failure> {
        let (reply, response) = oneshot::channel();
        self.send(command(reply)).await?;
        response.await.map_err(|_closed| stopping())
    }
}

/// The commands of one request or frame. Each shard executes its share in one pass, when the batch is
/// dropped, and one commit and one push on each stream cover them all.
#[derive(Debug, Default)]
pub struct ShardBatch {
    /// One for each shard, with its index.
    pending: SmallVec<(usize, PendingWork), 1>,
    /// `None` until the first command is added.
    outputs: Option<Arc<Outputs>>,
    thread: Thread,
}

impl ShardBatch {
    /// A batch that will be dropped, and thus executed, on this kind of thread.
    pub fn on(thread: Thread) -> Self {
        Self { pending: SmallVec::new(), outputs: None, thread }
    }

    /// Queues a command that the sender may handle itself. Waits for room in the mailbox.
    pub async fn add(&mut self, shard: &ShardHandle, command: Command) -> Result<(), Failure> {
        assert!(command.is_combinable(), "{command:?} is for the shard's own thread");
        shard.put(command).await?;
        if self.pending.iter().any(|(index, _)| *index == shard.index) {
            shard.executor.publish();
            return Ok(());
        }
        self.pending.push((shard.index, shard.executor.combine_later()));
        self.outputs.get_or_insert_with(|| Arc::clone(&shard.outputs));
        Ok(())
    }
}

impl Drop for ShardBatch {
    fn drop(&mut self) {
        let Some(outputs) = &self.outputs else { return };
        let _plug = outputs.plug();
        let pass =
            if self.thread.may_block() { Shard::combine_for_producer } else { Shard::combine };
        self.pending.iter().for_each(|(_, work)| work.combine(pass));
        self.pending.clear();
    }
}

/// The shard that owns a partition if this broker has it. The result never changes while the process runs.
pub fn owner(shards: &[ShardHandle], id: TopicPartition) -> &ShardHandle {
    let seed: u32 = id.topic_id.0.iter().map(|byte| u32::from(*byte)).sum();
    &shards[seed.wrapping_add(id.partition) as usize % shards.len()]
}

fn stopping() -> Failure {
    Failure::new(ErrorCode::NotReady, "the broker is stopping")
}
