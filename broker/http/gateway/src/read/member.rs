//! A stream's membership of its group: assignments, revocations and acknowledgements.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, mpsc},
    time::Duration,
};

use futures_util::FutureExt as _;
use tidemark_client::{Admin, ConsumedBatch, GroupConsumer, Rebalance};
use tidemark_protocol::{ErrorCode, Offset};
use tokio::time::Instant;

use super::{
    Delivered,
    feed::Feed,
    start::{Start, committed},
};
use crate::{
    ApiError, Call,
    cursor::{Cursor, PartitionKey},
};

/// How long a revocation waits for the commit of the records that were sent.
const REVOCATION_WAIT: Duration = Duration::from_secs(5);

pub(super) struct Member {
    call: Call,
    /// Taken only by `drop`.
    consumer: Option<GroupConsumer>,
    /// For each partition, the offset after the last record that was sent, until that is committed.
    uncommitted: BTreeMap<PartitionKey, Offset>,
    /// For each partition, how many records the stream had sent before it was assigned.
    assigned_at: BTreeMap<PartitionKey, u64>,
    /// The partitions that polls have given up. The same poll may have got them again.
    given_up: mpsc::Receiver<Vec<PartitionKey>>,
    /// The partitions whose revocation the client knows of, and its deadline.
    revocation: Option<(Vec<PartitionKey>, Instant)>,
    /// Whether the next poll gives up partitions.
    has_released: bool,
}

impl Member {
    pub(super) fn new(call: Call, consumer: GroupConsumer) -> Self {
        let (uncommitted, assigned_at, revocation, has_released) = Default::default();
        let (give_up, given_up) = mpsc::channel();
        let consumer = Some(consumer.holding_revocations().on_rebalance(move |change| {
            if let Rebalance::Revoked(keys) | Rebalance::Lost(keys) = change {
                // The receiver is gone while a dropped member leaves.
                give_up.send(keys.clone()).ok();
            }
        }));
        Self { call, consumer, uncommitted, assigned_at, given_up, revocation, has_released }
    }

    pub(super) fn consumer(&mut self) -> &mut GroupConsumer {
        self.consumer.as_mut().expect("it is taken only by `drop`")
    }

    pub(super) fn is_revoking(&self) -> bool {
        self.revocation.is_some()
    }

    pub(super) fn has_released(&self) -> bool {
        self.has_released
    }

    pub(super) fn sent(&mut self, records: &[Delivered]) {
        for same in records.chunk_by(|a, b| (&a.topic, a.partition) == (&b.topic, b.partition)) {
            let last = same.last().expect("no chunk is empty");
            self.uncommitted
                .insert((Arc::clone(&last.topic), last.partition), last.record.offset + 1);
        }
    }

    /// Takes the result of a poll. Returns all partitions of the member if they have changed.
    pub(super) async fn polled(
        &mut self,
        batches: Vec<ConsumedBatch>,
        feed: &mut Feed,
        admin: &Admin,
    ) -> Result<Option<Vec<PartitionKey>>, ApiError> {
        self.has_released = false;
        let assigned = self.consumer().assignment();
        let given_up: BTreeSet<_> = self.given_up.try_iter().flatten().collect();
        let has_changed = !given_up.is_empty() || !assigned.iter().eq(self.assigned_at.keys());
        if has_changed {
            let is_kept =
                |key: &PartitionKey| assigned.binary_search(key).is_ok() && !given_up.contains(key);
            feed.retain(is_kept);
            feed.cursor.offsets.retain(|key, _| is_kept(key));
            self.uncommitted.retain(|key, _| is_kept(key));
            self.assigned_at.retain(|key, _| is_kept(key));
            let added = assigned.iter().filter(|it| !self.assigned_at.contains_key(*it));
            let added: BTreeSet<_> = added.cloned().collect();
            for key in &added {
                let first = batches.iter().find(|it| (&it.topic, it.partition) == (&key.0, key.1));
                let position =
                    first.map(|it| it.position).or(self.consumer().position(&key.0, key.1));
                feed.cursor.offsets.extend(position.map(|position| (key.clone(), position)));
                self.assigned_at.insert(key.clone(), feed.cursor.sent);
            }
            // A topic may have been created again under its name.
            let topics = feed.cursor.topics.keys().map(ToString::to_string).collect();
            let topics = Start { topics, ..Start::default() }.metadata(admin).await?;
            feed.cursor.topics = topics.into_iter().map(|it| (it.name.into(), it.id)).collect();
        }
        feed.push(batches);
        Ok(has_changed.then_some(assigned))
    }

    /// Returns the partitions that the group wants back, once.
    pub(super) fn begin_revocation(&mut self, feed: &mut Feed) -> Option<Vec<PartitionKey>> {
        let revoking = Some(self.consumer().revoking());
        let revoking = revoking.filter(|it| !it.is_empty() && self.revocation.is_none())?;
        let leaving: BTreeSet<_> = revoking.iter().collect();
        feed.retain(|key| !leaving.contains(key));
        self.revocation = Some((revoking.clone(), Instant::now() + REVOCATION_WAIT));
        Some(revoking)
    }

    /// Releases the partitions once their records are committed, through this stream or any broker.
    pub(super) async fn continue_revocation(
        &mut self,
        feed: &mut Feed,
        admin: &Admin,
    ) -> Result<(), ApiError> {
        let Some((revoking, deadline)) = self.revocation.clone() else { return Ok(()) };
        let waiting =
            revoking.iter().filter(|it| self.uncommitted.contains_key(*it)).cloned().collect();
        let committed = committed(admin, &feed.cursor, &waiting).await?;
        let is_done = waiting.iter().all(|key| committed.get(key) >= self.uncommitted.get(key));
        if !is_done && Instant::now() < deadline {
            return Ok(());
        }
        for key in &revoking {
            // The group may have changed its mind, and the unread records have been dropped.
            if let Some(next) = feed.cursor.offsets.get(key) {
                let position = tidemark_client::Position::Offset(*next);
                // An error: the partition is lost already.
                drop(self.consumer().seek(&key.0, key.1, position).await);
            }
        }
        self.consumer().release(&revoking);
        (self.revocation, self.has_released) = (None, true);
        Ok(())
    }

    /// Commits an acknowledged cursor, for the partitions that the member has had ever since.
    pub(super) async fn acknowledge(
        &mut self,
        acked: Cursor,
        current: &Cursor,
    ) -> Result<(), ApiError> {
        // The poll that this acknowledgement has interrupted may have lost partitions.
        let assigned = self.consumer().assignment();
        let is_due = |(key, next): &(PartitionKey, Offset)| {
            assigned.binary_search(key).is_ok()
                && self.assigned_at.get(key).is_some_and(|at| *at < acked.sent)
                && Some(next) <= current.offsets.get(key)
        };
        let offsets: Vec<_> = acked.offsets.into_iter().filter(is_due).collect();
        let commits = offsets
            .iter()
            .map(|((topic, it), next)| (Arc::clone(topic), *it, *next, String::new()));
        let commits: Vec<_> = commits.collect();
        self.consumer().commit_offsets(commits).await?;
        for (key, next) in offsets {
            if self.uncommitted.get(&key).is_some_and(|sent| *sent <= next) {
                self.uncommitted.remove(&key);
            }
        }
        Ok(())
    }

    /// Parses an acknowledgement.
    pub(super) fn check(&mut self, cursor: &str, current: &Cursor) -> Result<Cursor, ApiError> {
        let cursor = Cursor::parse(cursor)?;
        let is_own =
            cursor.member.as_ref().is_some_and(|it| it.member == self.consumer().member_id());
        if is_own && cursor.sent <= current.sent {
            return Ok(cursor);
        }
        let message =
            "the acknowledged cursor is from another stream, whose records are sent again";
        Err(ApiError::new(ErrorCode::UnknownMember, message))
    }
}

impl Drop for Member {
    /// Leaves the group, so that other members need not wait for the session to time out.
    fn drop(&mut self) {
        if let Some(consumer) = self.consumer.take() {
            self.call.shared.host.spawn(consumer.close().map(drop).boxed());
        }
    }
}
