//! How other tasks reach a shard: through its mailbox.

use std::sync::Arc;

use tidemark_protocol::{ErrorCode, Failure, TopicPartition};
use tokio::sync::{mpsc, oneshot};

use super::{AppendRequest, Command, PendingWork, ShardExecutor};

/// Sends commands to a shard. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct ShardHandle {
    /// Number of the shard.
    pub(crate) index: usize,
    pub(super) mailbox: mpsc::Sender<Command>,
    pub(super) executor: Arc<ShardExecutor>,
}

impl ShardHandle {
    /// Waits for room in the mailbox, which slows down the producers of a busy shard. May do the work itself.
    pub(crate) async fn send(&self, command: Command) -> Result<(), Failure> {
        let is_combinable = command.is_combinable();
        self.put(command).await?;
        if is_combinable {
            self.executor.try_combine();
        } else {
            self.executor.wake_thread();
        }
        Ok(())
    }

    /// Like [`Self::send`], but the work may wait until the result is dropped, so that further requests can join this one.
    pub(crate) async fn enqueue(&self, request: AppendRequest) -> Result<PendingWork, Failure> {
        self.put(Command::Produce(request)).await?;
        Ok(self.executor.combine_later())
    }

    async fn put(&self, command: Command) -> Result<(), Failure> {
        let Err(refused) = self.mailbox.try_send(command) else { return Ok(()) };
        // All that fills the mailbox may be waiting for this very sender to go on.
        self.executor.wake_thread();
        self.mailbox.send(refused.into_inner()).await.map_err(|_closed| stopping())
    }

    /// Like [`Self::send`], for a test that knows that there is room.
    #[cfg(test)]
    pub(crate) fn send_now(&self, command: Command) {
        self.mailbox.try_send(command).expect("there is room");
        self.executor.wake_thread();
    }

    /// Sends a command with a reply channel, and waits for the reply.
    pub(crate) async fn ask<T>(
        &self,
        command: impl FnOnce(oneshot::Sender<T>) -> Command,
    ) -> Result<T, Failure> {
        let (reply, answer) = oneshot::channel();
        self.send(command(reply)).await?;
        answer.await.map_err(|_closed| stopping())
    }
}

/// The commands of one frame. Each shard handles its share in one visit, when the batch is dropped.
#[derive(Debug, Default)]
pub(crate) struct ShardBatch {
    pending: Vec<PendingWork>,
}

impl ShardBatch {
    /// Queues a command that the sender may handle itself. Waits for room in the mailbox.
    pub(crate) async fn add(
        &mut self,
        shard: &ShardHandle,
        command: Command,
    ) -> Result<(), Failure> {
        assert!(command.is_combinable(), "{command:?} is for the shard's own thread");
        shard.put(command).await?;
        self.pending.push(shard.executor.combine_later());
        Ok(())
    }
}

/// The shard that owns a partition, if the partition is here at all. Never another while this process lives.
pub(crate) fn owner(shards: &[ShardHandle], id: TopicPartition) -> &ShardHandle {
    let seed: u32 = id.topic_id.0.iter().map(|byte| u32::from(*byte)).sum();
    &shards[seed.wrapping_add(id.partition) as usize % shards.len()]
}

fn stopping() -> Failure {
    Failure::new(ErrorCode::NotReady, "the broker is stopping")
}
