//! Transactions, for both generations of Kafka producers.
//!
//! The feature [`VERSION`] tells new clients that the broker implements KIP-890 ("transactions
//! V2"): each transaction has an epoch of its own, and a partition joins it with the first batch.
//! Older clients keep their epoch and name the partitions first. For them the hole that KIP-890
//! closes stays open, as it does in Kafka.

pub(super) mod admin;
pub(super) mod partitions;
pub(super) mod producer_id;

use tidemark_coordinator::groups::Committer;
use tidemark_protocol::{
    Failure, TopicId,
    kafka::messages::{
        AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, ApiKey, EndTxnRequest, EndTxnResponse,
        ProducerId, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
        txn_offset_commit_request::TxnOffsetCommitRequestTopic,
        txn_offset_commit_response::{
            TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
        },
    },
    messages::{
        CommitTransactionalOffsetsRequest, EndTransactionRequest, GroupMember, ProducerIdentity,
    },
};
use tidemark_service::{
    groups::kafka_committer,
    transactions::{end, join::join_with_offsets, offsets::commit_offsets_in_transaction},
};

use crate::{
    Context, TIMEOUT_MS, code_by_id,
    groups::offsets::{member, to_commit, unless_new},
    partition,
    reply::refused,
};

/// The feature that announces the generation of transactions, and its level for KIP-890.
pub(super) const FEATURE: &str = "transaction.version";
pub(super) const VERSION: i16 = 2;
/// First versions in which the producer continues in the next epoch, and names the member whose
/// offsets it commits.
const END_BUMPS_EPOCH: i16 = 5;
const COMMIT_NAMES_MEMBER: i16 = 3;
/// The first version that names topics by id. Here the id is a text in place of the name.
const COMMIT_WITH_TOPIC_IDS: i16 = 6;

/// The partition of the groups' topic joins the transaction on behalf of the offsets.
pub(super) async fn add_offsets(
    context: Context,
    request: AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    let producer = identity(request.producer_id, request.producer_epoch);
    let (group, id) = (&request.group_id, &request.transactional_id);
    let joined = join_with_offsets(&context.broker, group, id, producer, TIMEOUT_MS).await;
    let code = code(&context, ApiKey::AddOffsetsToTxn, joined.map(drop));
    AddOffsetsToTxnResponse::default().with_error_code(code)
}

pub(super) async fn end_transaction(context: Context, request: EndTxnRequest) -> EndTxnResponse {
    let wanted = EndTransactionRequest {
        transactional_id: request.transactional_id.to_string(),
        producer: identity(request.producer_id, request.producer_epoch),
        commit: request.committed,
        timeout_ms: TIMEOUT_MS,
    };
    let keeps_epoch = context.version < END_BUMPS_EPOCH;
    match end(&context.broker, wanted, keeps_epoch).await {
        Ok(ended) if !keeps_epoch => EndTxnResponse::default()
            .with_producer_id(ended.producer.producer_id.into())
            .with_producer_epoch(ended.producer.epoch),
        outcome => {
            let code = code(&context, ApiKey::EndTxn, outcome.map(drop));
            EndTxnResponse::default().with_error_code(code)
        }
    }
}

pub(super) async fn commit_offsets(
    context: Context,
    request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let is_by_id = context.version >= COMMIT_WITH_TOPIC_IDS;
    let topic_id = |topic: &TxnOffsetCommitRequestTopic| {
        if is_by_id { TopicId(topic.topic_id.into_bytes()) } else { context.topic_id(&topic.name) }
    };
    let mut commits = Vec::new();
    for topic in &request.topics {
        let id = topic_id(topic);
        commits.extend(topic.partitions.iter().map(|one| {
            let partition = partition(id, one.partition_index);
            let metadata = one.committed_metadata.as_deref();
            to_commit(partition, one.committed_offset, one.committed_leader_epoch, metadata)
        }));
    }
    let count = commits.len();
    let instance = request.group_instance_id.as_deref();
    let commit = CommitTransactionalOffsetsRequest {
        transactional_id: request.transactional_id.to_string(),
        producer: identity(request.producer_id, request.producer_epoch),
        group: request.group_id.to_string(),
        member: member(&request.member_id, request.generation_id_or_member_epoch, instance),
        offsets: commits,
        timeout_ms: TIMEOUT_MS,
    };
    // Programs that know only the group's name commit without a member, even in new versions (`new
    // ConsumerGroupMetadata(groupId)` in Java).
    let is_unnamed = context.version < COMMIT_NAMES_MEMBER || commit.member.is_none();
    let committer: fn(Option<GroupMember>) -> Committer =
        if is_unnamed { |_nobody| Committer::LegacyProducer } else { kafka_committer };
    let committed = commit_offsets_in_transaction(&context.broker, commit, committer).await;
    let outcomes = match committed {
        Ok(committed) => committed.partitions,
        Err(failure) => vec![Err(failure); count],
    };
    let mut codes =
        outcomes.into_iter().map(|outcome| code(&context, ApiKey::TxnOffsetCommit, outcome));
    let topics = request.topics.into_iter().map(|topic| {
        let id = topic_id(&topic);
        let answers = topic.partitions.iter().zip(codes.by_ref()).map(|(one, code)| {
            let code = unless_new(&context, partition(id, one.partition_index), code);
            let code = if is_by_id { code_by_id(&context.broker.image(), id, code) } else { code };
            TxnOffsetCommitResponsePartition::default()
                .with_partition_index(one.partition_index)
                .with_error_code(code)
        });
        let answers = answers.collect();
        TxnOffsetCommitResponseTopic::default()
            .with_name(topic.name)
            .with_topic_id(topic.topic_id)
            .with_partitions(answers)
    });
    TxnOffsetCommitResponse::default().with_topics(topics.collect())
}

pub(super) fn identity(producer_id: ProducerId, epoch: i16) -> ProducerIdentity {
    ProducerIdentity { producer_id: producer_id.0, epoch }
}

pub(super) fn code(context: &Context, api: ApiKey, outcome: Result<(), Failure>) -> i16 {
    outcome.map_or_else(|failure| refused(context, api, &failure), |()| 0)
}
