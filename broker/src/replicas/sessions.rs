//! The leader's side of replication: one session per follower, which sends what the leaders among
//! our partitions have for it. What that is, the partitions' machines decide; here it waits, is
//! read from the logs and pushed.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    mem::take,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tidemark_protocol::{
    BrokerId, Offset, TopicPartition,
    messages::{AwaitedPositionsRequest, ReplicaPosition},
};
use tidemark_replication::ReplicaId;
use tokio::sync::Notify;

use super::{
    answers::{Due, PushSource, ReplicaAnswer},
    copying::Copying,
    outbox::Outbox,
    push::{Push, PushedAnswer},
};
use crate::{
    node::Node,
    partitions::{
        shard::{Command, FollowerPosition, ShardBatch, Urgency},
        view::PartitionView,
    },
    process::tasks::Shutdown,
};

/// Most bytes of batches in one push; a batch is never split, so that one may exceed it.
const PUSH_BYTES_MAX: usize = 4 << 20;
/// Most bytes of one partition in one push, so that a busy partition does not starve the others.
const PARTITION_BYTES_MAX: usize = 1 << 20;
/// Most partitions looked at before what was found is sent.
const PARTITIONS_PER_LOOK_MAX: usize = 1024;

/// All followers of the partitions led here.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    by_follower: Mutex<HashMap<BrokerId, Arc<Session>>>,
    pub(super) copying: Copying,
}

/// One follower's stream.
#[derive(Debug)]
pub(crate) struct Session {
    follower: ReplicaId,
    /// See [`PushSource::follower_checks`].
    follower_checks: bool,
    due: Outbox<ReplicaAnswer>,
    /// The same for partitions in which it catches up: sent one by one, as there is room for them.
    copies: Outbox<ReplicaAnswer>,
    /// Partitions it has asked for, each with the offset from which it was last sent batches.
    partitions: Mutex<BTreeMap<TopicPartition, Option<Offset>>>,
    /// Partitions in which consumers wait at the follower, as of its last position in each.
    awaited: Mutex<BTreeSet<TopicPartition>>,
    /// The follower wants a sign of life.
    pinged: Notify,
    ended: Shutdown,
}

/// Where a session's pushes go.
pub(crate) trait ReplicaPushes: Send + Sync + 'static {
    /// Waits for room on the connection; `false`: the connection is gone.
    fn push(&self, push: Push) -> impl Future<Output = bool> + Send;
}

impl Sessions {
    /// Notes what is due to a follower. Without a session it is dropped: a new one begins with new
    /// positions.
    pub(super) fn due(&self, partition: TopicPartition, answer: ReplicaAnswer, when: Urgency) {
        let follower = answer.follower();
        let session = self.lock().get(&follower.broker_id).cloned();
        if let Some(session) = session.filter(|session| session.follower == follower) {
            let may_wait =
                when == Urgency::Deferred && !session.lock_awaited().contains(&partition);
            let urgency = if may_wait { Urgency::Deferred } else { Urgency::Now };
            session.due.put_with(urgency, partition, answer, ReplicaAnswer::stays);
        }
    }

    /// Begins a session, in place of an older one of the same broker.
    pub(crate) fn begin(
        &self,
        follower: ReplicaId,
        follower_checks: bool,
        ended: Shutdown,
    ) -> Arc<Session> {
        let session = Arc::new(Session {
            follower,
            follower_checks,
            due: Outbox::default(),
            copies: Outbox::default(),
            partitions: Mutex::default(),
            awaited: Mutex::default(),
            pinged: Notify::new(),
            ended,
        });
        if let Some(older) = self.lock().insert(follower.broker_id, Arc::clone(&session)) {
            older.ended.start();
        }
        session
    }

    fn end(&self, session: &Arc<Session>) {
        let mut sessions = self.lock();
        if sessions
            .get(&session.follower.broker_id)
            .is_some_and(|known| Arc::ptr_eq(known, session))
        {
            sessions.remove(&session.follower.broker_id);
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<BrokerId, Arc<Session>>> {
        self.by_follower.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Session {
    /// The connection is gone.
    pub(crate) fn close(&self) {
        self.ended.start();
    }

    /// Takes in the follower's new positions; none at all asks for a sign of life.
    pub(crate) async fn positions(&self, node: &Node, request: AwaitedPositionsRequest) {
        self.note_awaited(&request);
        let positions = request.positions;
        if positions.is_empty() {
            self.pinged.notify_one();
        }
        self.note_partitions(&positions);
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

    fn note_partitions(&self, positions: &[ReplicaPosition]) {
        let mut partitions = self.lock_partitions();
        for position in positions {
            partitions.entry(position.partition).or_default();
        }
    }

    fn note_awaited(&self, request: &AwaitedPositionsRequest) {
        let mut awaited = self.lock_awaited();
        for (index, position) in request.positions.iter().enumerate() {
            if request.awaited.get(index) == Some(&true) {
                awaited.insert(position.partition);
            } else {
                awaited.remove(&position.partition);
            }
        }
    }

    /// Sends what is due until the connection is gone or another session of the follower begins.
    pub(crate) async fn run(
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
                let view = (!answer.is_moved()).then(|| node.partitions.get(partition)).flatten();
                if let (Due::Batches { offset }, Some(view)) = (answer.due, &view)
                    && self.is_copy(node, view, offset)
                {
                    self.copies.put(partition, answer, ReplicaAnswer::stays);
                    continue;
                }
                push.add(self.read(node, (partition, view), answer).await);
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
                push.add(self.read(node, (partition, view), answer).await);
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

    async fn read(
        &self,
        node: &Node,
        (partition, view): (TopicPartition, Option<Arc<PartitionView>>),
        answer: ReplicaAnswer,
    ) -> PushedAnswer {
        let Node { cold_reads, metrics, .. } = node;
        // A follower that asks for the same batches again has refused them, perhaps for their
        // checksum. If they are corrupt here, this broker has to find out and give up the leadership.
        if let Due::Batches { offset } = answer.due
            && self.lock_partitions().insert(partition, Some(offset)) == Some(Some(offset))
            && let Some(view) = &view
        {
            view.reader.verify_again(offset);
        }
        let source = PushSource {
            view: view.as_ref(),
            cold_reads,
            metrics,
            follower_checks: self.follower_checks,
        };
        answer.read(partition, source, partition_bytes_max(node)).await
    }

    fn lock_awaited(&self) -> MutexGuard<'_, BTreeSet<TopicPartition>> {
        self.awaited.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_partitions(&self) -> MutexGuard<'_, BTreeMap<TopicPartition, Option<Offset>>> {
        self.partitions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn partition_bytes_max(node: &Node) -> usize {
    node.tasks.sandbox.as_ref().map_or(PARTITION_BYTES_MAX, |sandbox| sandbox.push_bytes_max())
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tidemark_protocol::{TopicId, messages::Position};
    use tidemark_replication::FetchId;

    use super::*;
    use crate::partitions::shard::Moved;

    #[test]
    fn a_high_watermark_is_deferred_unless_a_consumer_waits_for_it() {
        let (sessions, follower) =
            (Sessions::default(), ReplicaId { broker_id: 2, broker_epoch: 7 });
        let session = sessions.begin(follower, true, Shutdown::new());
        let partition = TopicPartition { topic_id: TopicId([7; 16]), partition: 0 };
        let position = Position {
            leader_epoch: 1,
            round: 1,
            fetch_offset: 1,
            flushed_offset: 1,
            last_fetched_epoch: None,
            log_start_offset: 0,
        };
        let moved =
            Due::Moved(Moved { high_watermark: 1, log_start_offset: 0, deleted_below: None });
        for is_awaited in [false, true, false] {
            let positions = vec![ReplicaPosition { partition, position }];
            session.note_awaited(&AwaitedPositionsRequest::new(1, positions, vec![is_awaited]));
            sessions.due(
                partition,
                ReplicaAnswer::new(FetchId::new(follower, &position), moved),
                Urgency::Deferred,
            );
            assert_eq!(session.due.take(1).now_or_never().is_some(), is_awaited);
        }
    }
}
