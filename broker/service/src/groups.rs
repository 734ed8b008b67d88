//! Group requests from members, administrators and standalone consumers. Each function finds the
//! coordinator on this broker, calls it, and adds messages to its error codes.

pub mod administer;
pub mod classic;
pub mod heartbeat;
pub mod inspect;
pub mod lag;
pub mod offsets;
pub mod seek;
pub mod streams;

use tidemark_coordinator::groups::{Committer, GroupRequest, GroupResponse};
use tidemark_node::coordinators::topics;
use tidemark_protocol::{
    ErrorCode, Failure, PartitionIndex, TopicPartition,
    messages::{GroupMember, Operation},
};

use crate::{Guarded, group as named, timeout};

/// Longest wait until the answer to a question is committed, in milliseconds.
const QUESTION_TIMEOUT_MS: u32 = 10_000;

/// The partition of the internal topic that the group belongs to, if the caller may do this to the group.
pub(super) fn partition_of_group(
    broker: &Guarded,
    operation: Operation,
    group: &str,
) -> Result<PartitionIndex, Failure> {
    let image = broker.image();
    broker.require_by(&image, operation, named(group))?;
    topics::partition_of_group(&image, group)
}

/// Asks the group's coordinator, if it is here, and waits until its answer is committed.
async fn ask(
    broker: &Guarded,
    operation: Operation,
    group: &str,
    timeout_ms: u32,
    request: GroupRequest,
) -> Result<GroupResponse, Failure> {
    within(timeout_ms, async { begin(broker, operation, group, request).await.await }).await
}

/// Puts a request into the mailbox of the group's coordinator, behind earlier ones. The returned
/// future waits until the answer is committed.
async fn begin(
    broker: &Guarded,
    operation: Operation,
    group: &str,
    request: GroupRequest,
) -> impl Future<Output = Result<GroupResponse, Failure>> + Send + use<> {
    let asked = match partition_of_group(broker, operation, group) {
        Ok(partition) => Ok(broker.coordinators.groups.begin(partition, request).await),
        Err(failure) => Err(failure),
    };
    async move { asked?.await }
}

async fn within<T>(
    timeout_ms: u32,
    answer: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    tokio::time::timeout(timeout(timeout_ms), answer).await.unwrap_or_else(|_elapsed| {
        let message =
            format!("not committed within {timeout_ms} ms; the request may still take effect");
        Err(Failure::new(ErrorCode::Timeout, message))
    })
}

/// The coordinator answered with the answer to another request, which is a bug.
pub(super) fn wrong_answer(answer: &GroupResponse) -> Failure {
    tracing::error!(?answer, "unexpected response from a group coordinator");
    Failure::new(ErrorCode::Internal, "unexpected response from the coordinator")
}

pub(super) fn committer(member: Option<GroupMember>) -> Committer {
    match member {
        None => Committer::NonMember,
        Some(GroupMember { member, epoch, instance }) => {
            Committer::Member { member, epoch, instance }
        }
    }
}

/// Like [`committer`], for clients of Kafka's protocol.
pub fn kafka_committer(member: Option<GroupMember>) -> Committer {
    match member {
        None => Committer::NonMember,
        Some(GroupMember { member, epoch, instance }) => {
            Committer::KafkaMember { member, epoch, instance }
        }
    }
}

/// The outcome for each partition, with a message for every code.
pub(super) fn in_words(
    partitions: impl Iterator<Item = TopicPartition>,
    outcomes: Vec<Result<(), ErrorCode>>,
) -> Vec<Result<(), Failure>> {
    let outcomes = partitions.zip(outcomes);
    outcomes.map(|(id, outcome)| outcome.map_err(|code| explain(code, id))).collect()
}

fn explain(code: ErrorCode, id: TopicPartition) -> Failure {
    let why = match code {
        ErrorCode::UnknownTopicOrPartition => "there is no such partition",
        ErrorCode::NotAssigned => {
            "it is not assigned to this member; another member may be consuming it"
        }
        ErrorCode::StaleMemberEpoch => {
            "the member epoch is stale; a heartbeat returns the current one"
        }
        ErrorCode::OffsetMetadataTooLarge => "the offset metadata is longer than 4096 bytes",
        ErrorCode::GroupFull => "the group has reached its limit of committed offsets",
        ErrorCode::GroupNotEmpty => "members of the group are subscribed to it: stop them first",
        ErrorCode::UnstableOffset => "an open transaction has a pending offset for it",
        _ => "refused",
    };
    Failure::new(code, format!("{id}: {why}"))
}
