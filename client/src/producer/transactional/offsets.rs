//! Adds a group's offsets to a transaction.

use std::sync::Arc;

use tidemark_protocol::{
    ErrorCode, Offset, PartitionIndex, TopicPartition,
    messages::{CommitTransactionalOffsetsRequest, CoordinatorKind, GroupMember, OffsetToCommit},
};
use tokio::time::{Instant, sleep};

use super::{State, TransactionError, TransactionalProducer, request_error};
use crate::{
    cluster::Retry,
    coordinator::{Coordinator, PriorAttempts},
    error::RequestError,
};

const UNSETTLED: &str = "an earlier request with offsets of these partitions got no response and could still \
     overwrite later offsets: abort the transaction";

impl TransactionalProducer {
    /// Commits a group's offsets as part of the transaction: for each partition the offset of the
    /// next record to read. `member` is the [`GroupConsumer::member`](crate::GroupConsumer::member)
    /// that reads, or `None` for a group without members.
    ///
    /// After an error, or if this future is dropped before its end, abort the transaction.
    ///
    /// An offset may replace an earlier one of the same transaction. If the answer to the earlier
    /// request was lost, that is an error: the earlier request could still arrive last.
    pub async fn send_offsets<T: AsRef<str>>(
        &mut self,
        group: &str,
        member: Option<GroupMember>,
        offsets: impl IntoIterator<Item = (T, PartitionIndex, Offset)>,
    ) -> Result<(), TransactionError> {
        let deadline = self.begin_offsets().await?;
        let offsets = self.to_offsets(offsets, deadline).await?;
        self.commit_offsets(group, member, offsets, deadline).await
    }

    /// Like [`Self::send_offsets`], but asks for the member's epoch again if a rebalance has raised it meanwhile.
    pub(crate) async fn send_offsets_of(
        &mut self,
        group: &str,
        member: impl Fn() -> GroupMember,
        offsets: Vec<OffsetToCommit>,
    ) -> Result<(), TransactionError> {
        let deadline = self.begin_offsets().await?;
        let mut backoff = self.coordinator.cluster().backoff();
        loop {
            let outcome =
                self.commit_offsets(group, Some(member()), offsets.clone(), deadline).await;
            let is_stale =
                |error: &TransactionError| error.code() == Some(ErrorCode::StaleMemberEpoch);
            let pause = backoff.after_failure();
            if !outcome.as_ref().is_err_and(is_stale) || Instant::now() + pause >= deadline {
                return outcome;
            }
            sleep(pause).await;
        }
    }

    /// Returns the deadline.
    async fn begin_offsets(&mut self) -> Result<Instant, TransactionError> {
        self.require_open()?;
        self.renew_after_idle().await?;
        self.is_empty = false;
        // The transaction must not commit without these offsets, neither if this fails nor if the
        // future is dropped.
        self.state = State::Broken;
        Ok(self.deadline())
    }

    async fn commit_offsets(
        &mut self,
        group: &str,
        member: Option<GroupMember>,
        offsets: Vec<OffsetToCommit>,
        deadline: Instant,
    ) -> Result<(), TransactionError> {
        let places: Vec<_> = offsets.iter().map(|one| (group.to_owned(), one.partition)).collect();
        if places.iter().any(|place| self.unsettled.contains(place)) {
            return Err(TransactionError::State(UNSETTLED));
        }
        let request = CommitTransactionalOffsetsRequest {
            transactional_id: self.config.transactional_id.to_string(),
            producer: self.identity,
            group: group.to_owned(),
            member,
            offsets,
            timeout_ms: self.timeout_ms(),
        };
        let known = self.group.take().filter(|known| known.key() == group);
        let coordinator = known.unwrap_or_else(|| {
            let cluster = self.coordinator.cluster().clone();
            Coordinator::new(cluster, CoordinatorKind::Group, group.into())
        });
        // Safe to retry: an offset replaces an earlier one of the same transaction. An abandoned
        // request must not arrive after a later one with another offset, hence `unsettled`.
        let answer = coordinator.ask_and_settle(&request, Retry::Idempotent, deadline).await;
        self.group = Some(coordinator);
        let (answer, settled) =
            answer.map_err(|source| self.failed("committing offsets", source))?;
        if settled == PriorAttempts::InDoubt {
            self.unsettled.extend(places);
        }
        for outcome in answer.partitions {
            outcome.map_err(|failure| {
                self.failed("committing offsets", RequestError::Refused(failure))
            })?;
        }
        self.state = State::Open;
        Ok(())
    }

    /// Looks up the topics' ids.
    async fn to_offsets<T: AsRef<str>>(
        &self,
        offsets: impl IntoIterator<Item = (T, PartitionIndex, Offset)>,
        deadline: Instant,
    ) -> Result<Vec<OffsetToCommit>, TransactionError> {
        let mut converted = Vec::new();
        for (topic, partition, offset) in offsets {
            let name: Arc<str> = topic.as_ref().into();
            let known = self.coordinator.cluster().topic(&name, deadline).await;
            let known = known.map_err(|source| request_error("looking up a topic", source))?;
            let topic_id = known.ok_or(TransactionError::UnknownTopic { topic: name })?.id;
            let partition = TopicPartition { topic_id, partition };
            let metadata = String::new();
            converted.push(OffsetToCommit { partition, offset, leader_epoch: None, metadata });
        }
        Ok(converted)
    }
}
