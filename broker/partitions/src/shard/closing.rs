//! Shard shutdown: completes pending requests, flushes all logs concurrently, and reports what is
//! durable. It deletes nothing and retries nothing.

use tidemark_protocol::ErrorCode;
use tidemark_replication::Event;
use tokio::sync::oneshot;

use super::{LogCheckpoint, Shard, ShardContext, handover::Handovers, partition::Partition};

/// How a shard ended.
#[derive(Debug, Default)]
pub struct Closed {
    pub checkpoints: Vec<LogCheckpoint>,
    /// Logs whose last records may not be durable.
    pub unclean: usize,
}

/// A shard that accepts no more commands.
#[derive(Debug)]
pub(super) struct Closing {
    reply: oneshot::Sender<Closed>,
    /// Partitions with a flush in progress.
    flushing: usize,
}

impl Closing {
    /// Handles the end of a flush, and begins the next if something is left to flush and the disk
    /// accepts it.
    pub(super) fn flushed(
        &mut self,
        partition: &mut Partition,
        succeeded: bool,
        context: &mut ShardContext,
    ) {
        if !(succeeded && partition.flush_rest(context)) {
            self.flushing -= 1;
        }
    }
}

impl Shard {
    /// Fails the requests that wait for followers. Their connections would otherwise delay the shutdown.
    pub(super) fn resign(&mut self) {
        for partition in self.partitions.values_mut() {
            let needs_followers = |(in_sync, minimum)| in_sync > 1 || minimum > 1;
            if partition.replica.in_sync().is_some_and(needs_followers) {
                partition.step(Event::Stop { reason: ErrorCode::NotReady }, &mut self.context);
            }
        }
    }

    pub(super) fn close(&mut self, reply: oneshot::Sender<Closed>) {
        self.handovers = Handovers::default();
        self.end_pause();
        let mut flushing = 0;
        for partition in self.partitions.values_mut() {
            partition.step(Event::Stop { reason: ErrorCode::NotReady }, &mut self.context);
            partition.refuse_unverified(ErrorCode::NotReady, &self.context);
            flushing += usize::from(partition.flush_rest(&mut self.context));
        }
        self.closing = Some(Closing { reply, flushing });
    }

    /// Ends the shard once no flush is in progress. Returns whether it did.
    pub(super) fn end_if_flushed(&mut self) -> bool {
        let Some(closing) = self.closing.take_if(|closing| closing.flushing == 0) else {
            return false;
        };
        let mut closed = Closed::default();
        for (id, partition) in std::mem::take(&mut self.partitions) {
            // The leader epochs need no flush: they are in the checkpoint too.
            if partition.log.is_synced() {
                closed.checkpoints.push((id, partition.checkpoint(true)));
            } else {
                let topic = &partition.view.topic;
                tracing::error!(%topic, partition = id.partition, "a log was closed unflushed");
                closed.unclean += 1;
            }
        }
        // The server may have stopped waiting.
        drop(closing.reply.send(closed));
        true
    }
}
