//! A shard's part in the [commit loop](crate::committer): its logs wait in a queue until a commit
//! begins, and are then handed over with all that was appended meanwhile.
//!
//! Invariant: a log takes one path in a commit, and gets no journal entry while a request waits for an
//! fsync of its segments. So its durable records stay a prefix, and none is written twice for nothing.

use std::collections::VecDeque;

use tidemark_protocol::TopicPartition;

use super::{Shard, ShardContext, partition::Partition};
use crate::{
    committer::{Backlog, Scope, Sizes, Terms},
    flusher::FlushKind,
};

/// The logs of a shard that wait for a commit.
#[derive(Debug, Default)]
pub(super) struct CommitQueue {
    /// Oldest first. A partition may have been removed since.
    logs: VecDeque<TopicPartition>,
    backlog: Backlog,
    is_unreported: bool,
    /// A commit has begun, and waits for the hand-over.
    pub(super) terms: Option<Terms>,
}

impl CommitQueue {
    /// A busy shard can be asked again before it has handed over. A commit of only the quiet logs
    /// must not replace one of all.
    pub(super) fn begin(&mut self, terms: Terms) {
        if self.terms.is_none() || terms.scope != Scope::Quiet {
            self.terms = Some(terms);
        }
    }
}

/// What has been appended to a log since its last journal entry or fsync began.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Appended {
    pub appends: u64,
    pub bytes: u64,
}

impl Partition {
    fn await_commit(&mut self, sizes: &Sizes, queue: &mut CommitQueue) {
        // The end of the running flush requests the next one.
        if self.sync == Some(FlushKind::Urgent) {
            return;
        }
        let Appended { appends, bytes } = self.appended;
        let is_quiet = self.log.uncovered_bytes() < sizes.quiet_log;
        let backlog = Backlog { logs: 1, quiet_logs: is_quiet.into(), appends, bytes };
        let earlier = self.backlog.replace(backlog);
        if earlier.is_none() {
            queue.logs.push_back(self.view.id);
        }
        queue.backlog = queue.backlog + backlog - earlier.unwrap_or_default();
        queue.is_unreported = true;
    }

    fn join_commit(&mut self, scope: Scope, sizes: &Sizes, context: &mut ShardContext) {
        self.backlog = None;
        if scope == Scope::Large && self.log.uncovered_bytes() >= sizes.own_fsync {
            self.begin_sync(FlushKind::Commit, context);
        } else {
            self.begin_flush(FlushKind::Urgent, context);
        }
    }
}

impl Shard {
    /// Queues the logs for whose flush a request waits. Without a journal there are no commits, and
    /// each log fsyncs on its own.
    pub(super) fn queue_flushes(&mut self) {
        let mut wanted = std::mem::take(&mut self.context.flush_soon);
        for id in wanted.drain(..) {
            let Some(partition) = self.partitions.get_mut(&id) else { continue };
            match self.context.flusher.committer() {
                Some(committer) => partition.await_commit(committer.sizes(), &mut self.commit),
                None => partition.begin_sync(FlushKind::Urgent, &mut self.context),
            }
        }
        self.context.flush_soon = wanted;
    }

    /// Hands the logs over, if a commit has begun. It reads and writes files.
    pub(super) fn hand_over(&mut self) {
        let Some(Terms { scope, bytes_max }) = self.commit.terms.take() else { return };
        let sizes = *self.context.flusher.committer().expect("it has sent the terms").sizes();
        let mut taken_bytes = 0;
        let mut left = Backlog::default();
        self.commit.logs.retain(|id| {
            let Some(partition) = self.partitions.get_mut(id) else { return false };
            let Some(backlog) = partition.backlog else { return false };
            if !scope.takes(backlog) || taken_bytes >= bytes_max {
                left = left + backlog;
                return true;
            }
            taken_bytes += backlog.bytes;
            partition.join_commit(scope, &sizes, &mut self.context);
            false
        });
        self.commit.backlog = left;
        self.commit.is_unreported = true;
    }

    pub(super) fn report_backlog(&mut self) {
        if std::mem::take(&mut self.commit.is_unreported)
            && let Some(committer) = self.context.flusher.committer()
        {
            committer.report(&self.context.sender, self.commit.backlog);
        }
    }
}
