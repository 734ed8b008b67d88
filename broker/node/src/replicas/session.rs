//! The leader's side of one replication stream. The partitions' machines decide what the follower is sent.
//! The session queues that, reads it from the logs and pushes it.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::take,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tidemark_partitions::{
    shard::{Command, FollowerPosition, ShardBatch, Urgency},
    view::PartitionView,
};
use tidemark_protocol::{
    Offset, TopicPartition,
    messages::{ReplicaPosition, ReplicaPositionsRequest},
};
use tidemark_replication::{FetchId, ReplicaId};
use tidemark_runtime::{sandbox::Report, tasks::Shutdown};
use tokio::sync::Notify;

use super::{
    answers::{Due, PushSource, ReplicaAnswer},
    copying::Copying,
    outbox::Outbox,
    pipeline::{Fetch, Next, Pipeline},
    push::{Push, PushedAnswer},
    sessions::Sessions,
};
use crate::Node;

/// Most bytes of batches in one push; a batch is never split, so that one may exceed it.
const PUSH_BYTES_MAX: usize = 4 << 20;
/// Most bytes of one partition in one push, so that a busy partition does not starve the others.
const PARTITION_BYTES_MAX: usize = 1 << 20;
/// Most partitions looked at before what was found is sent.
const PARTITIONS_PER_LOOK_MAX: usize = 1024;

/// One stream of a follower.
#[derive(Debug)]
pub struct Session {
    pub(super) follower: ReplicaId,
    /// Among the follower's streams.
    pub(super) index: u16,
    pub(super) due: Outbox<ReplicaAnswer>,
    /// The same for partitions in which it catches up: sent one by one, as there is room for them.
    copies: Outbox<ReplicaAnswer>,
    /// Partitions it has asked for, each with the batches that it was sent last.
    partitions: Mutex<BTreeMap<TopicPartition, Pipeline>>,
    /// Partitions in which consumers wait at the follower, as of its last position in each.
    awaited: Mutex<BTreeSet<TopicPartition>>,
    /// The follower wants a sign of life.
    pinged: Notify,
    ended: Shutdown,
}

/// Where a session's pushes go.
pub trait ReplicaPushes: Send + Sync + 'static {
    /// Waits for room on the connection; `false`: the connection is gone.
    fn push(&self, push: Push) -> impl Future<Output = bool> + Send;
}

impl Session {
    pub fn new(follower: ReplicaId, index: u16, ended: Shutdown) -> Self {
        let (due, copies, partitions, awaited, pinged) = Default::default();
        Self { follower, index, due, copies, partitions, awaited, pinged, ended }
    }

    /// Queues an answer. Returns whether the outbox has to be woken for it.
    pub(super) fn queue(
        &self,
        partition: TopicPartition,
        answer: ReplicaAnswer,
        when: Urgency,
    ) -> bool {
        let may_wait = when == Urgency::Deferred && !self.lock_awaited().contains(&partition);
        let urgency = if may_wait { Urgency::Deferred } else { Urgency::Now };
        self.due.put_without_waking(urgency, partition, answer, ReplicaAnswer::stays)
    }

    /// The connection is gone, or another session has replaced this one.
    pub fn close(&self) {
        self.ended.start();
    }

    /// Takes in the follower's new positions; none at all asks for a sign of life.
    pub async fn positions(&self, node: &Node, request: ReplicaPositionsRequest) {
        self.note_awaited(&request);
        let positions = request.positions;
        if positions.is_empty() {
            self.pinged.notify_one();
        }
        self.note_partitions(node, &positions);
        let mut batch = ShardBatch::default();
        let mut unconfirmed_ends = request.unconfirmed_ends.into_iter();
        for ReplicaPosition { partition, position } in positions {
            let (follower, unconfirmed_end) = (self.follower, unconfirmed_ends.next().unwrap_or(0));
            let position = FollowerPosition { partition, follower, position, unconfirmed_end };
            let shard = node.shard_of(partition);
            if batch.add(shard, Command::FollowerPosition(position)).await.is_err() {
                return;
            }
        }
    }

    /// Also forgets the partitions that have left this broker, once they may be half of all.
    fn note_partitions(&self, node: &Node, positions: &[ReplicaPosition]) {
        let mut partitions = self.lock_partitions();
        if partitions.len() > 2 * node.partitions.count() {
            partitions.retain(|id, _| node.partitions.get(*id).is_some());
            self.lock_awaited().retain(|id| node.partitions.get(*id).is_some());
        }
        for position in positions {
            partitions.entry(position.partition).or_default();
        }
    }

    pub(super) fn note_awaited(&self, request: &ReplicaPositionsRequest) {
        let mut awaited = self.lock_awaited();
        for (index, position) in request.positions.iter().enumerate() {
            if request.awaited.get(index) == Some(&true) {
                awaited.insert(position.partition);
            } else {
                awaited.remove(&position.partition);
            }
        }
    }

    /// Sends what is due until the connection is gone or another session replaces this one.
    pub async fn run(
        self: Arc<Self>,
        sessions: Arc<Sessions>,
        node: Arc<Node>,
        pushes: impl ReplicaPushes,
    ) {
        let ended = self.ended.clone();
        let pushing = async {
            tokio::select! {
                biased;
                () = self.push_all(&node, &pushes) => {}
                () = self.copy_all(&sessions.copying, &node, &pushes) => {}
                never = self.due.expire_deferrals() => match never {},
            }
        };
        ended.or_stop(pushing).await;
        sessions.end(&self);
        let partitions: Vec<_> = self.lock_partitions().keys().copied().collect();
        for partition in partitions {
            let Some(view) = node.partitions.get(partition) else { continue };
            let lost = Command::FollowerLost { partition, follower: self.follower };
            if view.shard.send(lost).await.is_err() {
                return;
            }
        }
    }

    async fn push_all(&self, node: &Node, pushes: &impl ReplicaPushes) {
        loop {
            let due = tokio::select! {
                biased;
                due = self.due.take(PARTITIONS_PER_LOOK_MAX) => due,
                () = self.pinged.notified() => Vec::new(),
            };
            let mut push = Push::default();
            let is_ping = due.is_empty();
            for (partition, answer) in due {
                if let Some(answer) = self.answer(node, partition, answer).await {
                    push.add(answer);
                }
                if push.payload_bytes() >= PUSH_BYTES_MAX && !pushes.push(take(&mut push)).await {
                    return;
                }
            }
            if (is_ping || !push.header.partitions.is_empty()) && !pushes.push(push).await {
                return;
            }
        }
    }

    /// Sends what the follower catches up with.
    async fn copy_all(&self, copying: &Copying, node: &Node, pushes: &impl ReplicaPushes) {
        loop {
            self.copies.filled().await;
            copying.room().await;
            for (partition, answer) in self.copies.take(1).await {
                let mut push = Push::default();
                let view = node.partitions.get(partition);
                push.add(self.read(node, partition, view.as_ref(), answer).await);
                copying.sent(push.payload_bytes());
                if !pushes.push(push).await {
                    return;
                }
            }
        }
    }

    /// Whether the follower copies much there and no in-sync set waits for it: such a copy is
    /// throttled.
    fn is_copy(&self, node: &Node, view: &PartitionView, offset: Offset) -> bool {
        !view.waits_for(self.follower.broker_id)
            && view.bytes_from(offset) > partition_bytes_max(node) as u64
    }

    /// Reads what is to be sent at once for an answer that is due.
    async fn answer(
        &self,
        node: &Node,
        partition: TopicPartition,
        answer: ReplicaAnswer,
    ) -> Option<PushedAnswer> {
        let view = (!answer.is_moved()).then(|| node.partitions.get(partition)).flatten();
        let (Due::Batches { offset }, Some(view)) = (answer.due, &view) else {
            return Some(self.read(node, partition, view.as_ref(), answer).await);
        };
        let asked = Fetch { leader_epoch: answer.to.leader_epoch, round: answer.to.round, offset };
        let next = self.lock_partitions().entry(partition).or_default().due(asked);
        let fetch = match next {
            Next::Answer { is_repeated } => {
                // The follower has refused these batches, perhaps for their checksum. If they are
                // corrupt here, this broker has to find out and give up the leadership.
                if is_repeated {
                    view.reader.verify_again(offset);
                }
                if self.is_copy(node, view, offset) {
                    self.copies.put(partition, answer, ReplicaAnswer::stays);
                    return None;
                }
                asked
            }
            Next::Ahead(fetch) if fetch.offset < view.reader.log_end_offset() => fetch,
            Next::Ahead(_) | Next::Wait => return None,
        };
        let to = FetchId { round: fetch.round, ..answer.to };
        let answer = ReplicaAnswer::new(to, Due::Batches { offset: fetch.offset });
        let read = self.read(node, partition, Some(view), answer).await;
        let Some(next_offset) = read.next_offset else {
            return (fetch == asked).then_some(read);
        };
        if fetch != asked {
            node.tasks.report(Report::Happened("batches pushed ahead"));
        }
        self.lock_partitions().entry(partition).or_default().sent(fetch, next_offset);
        Some(read)
    }

    async fn read(
        &self,
        node: &Node,
        partition: TopicPartition,
        view: Option<&Arc<PartitionView>>,
        answer: ReplicaAnswer,
    ) -> PushedAnswer {
        let Node { cold_reads, metrics, .. } = node;
        let source = PushSource { view, cold_reads, metrics };
        answer.read(partition, source, partition_bytes_max(node)).await
    }

    fn lock_awaited(&self) -> MutexGuard<'_, BTreeSet<TopicPartition>> {
        self.awaited.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_partitions(&self) -> MutexGuard<'_, BTreeMap<TopicPartition, Pipeline>> {
        self.partitions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn partition_bytes_max(node: &Node) -> usize {
    node.tasks.sandbox.as_ref().map_or(PARTITION_BYTES_MAX, |sandbox| sandbox.push_bytes_max())
}
