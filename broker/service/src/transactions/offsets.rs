//! Commits a group's offsets in a transaction: they take effect if the transaction commits.

use tidemark_coordinator::groups::{
    CommitTransactionalOffsets, Committer, GroupRequest, GroupResponse, Verification,
};
use tidemark_node::coordinators::topics::GROUPS;
use tidemark_protocol::{
    ErrorCode, Failure, TopicPartition,
    messages::{
        CommitTransactionalOffsetsRequest, CommitTransactionalOffsetsResponse, GroupMember,
        Operation,
    },
};
use tokio::time::{Instant, timeout_at};

use super::join::join;
use crate::{
    Guarded,
    audit::{self, Attempt},
    groups::{committer, in_words, partition_of_group},
    timeout, transactional_id,
};

pub async fn commit_transactional_offsets(
    broker: Guarded,
    request: CommitTransactionalOffsetsRequest,
) -> Result<CommitTransactionalOffsetsResponse, Failure> {
    commit_offsets_in_transaction(&broker, request, committer).await
}

/// `committer` says what the member may commit for.
pub async fn commit_offsets_in_transaction(
    broker: &Guarded,
    request: CommitTransactionalOffsetsRequest,
    committer: fn(Option<GroupMember>) -> Committer,
) -> Result<CommitTransactionalOffsetsResponse, Failure> {
    let deadline = Instant::now() + timeout(request.timeout_ms);
    let committing = async {
        let (group, member) = (&request.group, request.member.as_ref());
        let attempt = audit::groups::commit(broker, group, member, &request.offsets).await;
        let broker = attempt.as_ref().map_or_else(|| broker.clone(), Attempt::broker);
        let outcome = commit(&broker, request, committer, deadline).await;
        if let Some(attempt) = attempt {
            attempt.end_all(outcome.as_ref().map(|response| &response.partitions[..]));
        }
        outcome
    };
    timeout_at(deadline, committing).await.unwrap_or_else(|_elapsed| {
        Err(Failure::new(
            ErrorCode::Timeout,
            "not committed in time; the request may still take effect",
        ))
    })
}

async fn commit(
    broker: &Guarded,
    mut request: CommitTransactionalOffsetsRequest,
    committer: fn(Option<GroupMember>) -> Committer,
    deadline: Instant,
) -> Result<CommitTransactionalOffsetsResponse, Failure> {
    let producer = request.producer;
    broker.require(Operation::Write, transactional_id(&request.transactional_id))?;
    let partition = partition_of_group(broker, Operation::Read, &request.group)?;
    let refused = broker.sort_out(Operation::Read, &mut request.offsets, |one| one.partition);
    let begin = move |groups: &mut tidemark_coordinator::GroupCoordinator| {
        groups.begin_verification(producer.producer_id, producer.epoch)
    };
    let verification = broker.coordinators.groups.visit(partition, begin).await?;
    let topic_id = broker.image().topic(GROUPS).map(|topic| topic.id);
    let topic_id = topic_id.ok_or_else(|| {
        Failure::new(ErrorCode::NotCoordinator, "there are no groups in this cluster yet")
    })?;
    let id = TopicPartition { topic_id, partition };
    let guard = match verification {
        Verification::NotNeeded => None,
        Verification::Needed { guard } => {
            join(broker, &request.transactional_id, producer, id, deadline).await?;
            Some(guard)
        }
    };
    let partitions: Vec<_> = request.offsets.iter().map(|one| one.partition).collect();
    let commit = CommitTransactionalOffsets {
        group: request.group,
        producer_id: producer.producer_id,
        producer_epoch: producer.epoch,
        guard,
        committer: committer(request.member),
        offsets: request.offsets,
    };
    let commit = GroupRequest::CommitTransactionalOffsets(commit);
    match broker.coordinators.groups.ask(partition, commit).await? {
        GroupResponse::CommitTransactionalOffsets(outcomes) => {
            let outcomes = in_words(partitions.into_iter(), outcomes);
            let partitions = refused.among(outcomes, |_, failure| Err(failure));
            Ok(CommitTransactionalOffsetsResponse { partitions })
        }
        other => Err(crate::groups::wrong_answer(&other)),
    }
}
