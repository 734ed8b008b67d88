//! The fake broker as coordinator of groups and transactions.
//!
//! It accepts every request without checks, and remembers transactional ids and the order of
//! committed offsets. Members get the partitions that the test assigns.

use std::{collections::BTreeMap, io};

use bytes::Bytes;
use tidemark_protocol::{
    ErrorCode, Failure, Offset, TopicId, TopicPartition,
    api::Api,
    frame::Frame,
    messages::{
        CommitOffsetsRequest, CommitOffsetsResponse, CommitTransactionalOffsetsRequest,
        CommitTransactionalOffsetsResponse, CommittedOffset, EndTransactionRequest,
        EndTransactionResponse, FetchOffsetsRequest, FetchOffsetsResponse, FetchedOffset,
        FindCoordinatorResponse, GroupHeartbeatRequest, GroupHeartbeatResponse, GroupListing,
        InitProducerIdRequest, InitProducerIdResponse, ListGroupsResponse,
        ListTransactionsResponse, ListedTransaction, OffsetToCommit, ProducerIdentity,
        TransactionStatus, UnavailableTransactions,
    },
};

use super::{
    BrokerState, locked,
    serve::{decode, head},
};

/// The groups and transactions of one broker.
#[derive(Debug, Default)]
pub(super) struct CoordinatorState {
    transactional_ids: BTreeMap<String, ProducerIdentity>,
    /// In the order of the commits.
    pub(super) transactional_offsets: Vec<(ProducerIdentity, Offset)>,
    /// The partitions that every member of a group gets; `None`: the broker refuses groups.
    pub(super) assigned: Option<Vec<TopicPartition>>,
    /// The partitions that the last heartbeat reported as read.
    pub(super) owned: Vec<TopicPartition>,
    /// What a list of groups has.
    pub(super) listed_groups: Vec<GroupListing>,
    /// Grows when a member joins.
    group_epoch: i32,
    /// Offsets committed for groups, in the order of the commits.
    pub(super) group_offsets: Vec<(TopicPartition, Offset)>,
}

/// How long members wait between heartbeats.
const HEARTBEAT_INTERVAL_MS: u32 = 10;
const SESSION_TIMEOUT_MS: u32 = 30_000;

impl CoordinatorState {
    fn list_transactions(
        &self,
        partition: TopicPartition,
        refused: Option<ErrorCode>,
    ) -> ListTransactionsResponse {
        let list = |(id, producer): (&String, &ProducerIdentity)| ListedTransaction {
            transactional_id: id.clone(),
            producer: *producer,
            status: TransactionStatus::Empty,
        };
        let failure = refused.map(|code| Failure::new(code, "injected"));
        let unavailable = failure.map(|failure| UnavailableTransactions { partition, failure });
        ListTransactionsResponse {
            transactions: self.transactional_ids.iter().map(list).collect(),
            unavailable: unavailable.into_iter().collect(),
            ..ListTransactionsResponse::default()
        }
    }

    fn heartbeat(&mut self, request: &GroupHeartbeatRequest) -> Option<GroupHeartbeatResponse> {
        let assignment = self.assigned.clone()?;
        self.owned = request.owned.clone().unwrap_or_default();
        if request.epoch == 0 {
            self.group_epoch += 1;
        }
        Some(GroupHeartbeatResponse {
            epoch: self.group_epoch,
            heartbeat_interval_ms: HEARTBEAT_INTERVAL_MS,
            session_timeout_ms: SESSION_TIMEOUT_MS,
            assignment: Some(assignment),
        })
    }

    fn commit_offsets(
        &mut self,
        request: &CommitOffsetsRequest,
        mut refused: Option<ErrorCode>,
    ) -> Vec<Result<(), Failure>> {
        let commit = |one: &OffsetToCommit| {
            if let Some(code) = refused.take() {
                return Err(Failure::new(code, "injected"));
            }
            self.group_offsets.push((one.partition, one.offset));
            Ok(())
        };
        request.offsets.iter().map(commit).collect()
    }

    fn fetch_offsets(
        &self,
        request: FetchOffsetsRequest,
        mut refused: Option<ErrorCode>,
    ) -> FetchOffsetsResponse {
        let fetch = |partition| FetchedOffset {
            partition,
            outcome: match refused.take() {
                Some(code) => Err(Failure::new(code, "injected")),
                None => Ok(self.committed(partition)),
            },
        };
        let partitions = request.partitions.unwrap_or_default();
        FetchOffsetsResponse { partitions: partitions.into_iter().map(fetch).collect() }
    }

    fn committed(&self, wanted: TopicPartition) -> Option<CommittedOffset> {
        let last = self.group_offsets.iter().rfind(|(partition, _)| *partition == wanted);
        last.map(|(_, offset)| CommittedOffset {
            offset: *offset,
            leader_epoch: None,
            metadata: String::new(),
            committed_ms: 0,
        })
    }
}

impl BrokerState {
    fn end_transaction(&self, producer: ProducerIdentity, commit: bool) {
        locked(&self.shared.topics).end_transaction(producer.producer_id, commit);
        self.shared.changed();
    }

    /// Answers a request to a coordinator. `refused`: the error for the first partition, in answers
    /// that have outcomes per partition.
    pub(super) fn coordinate(
        &self,
        api: Api,
        frame: &Frame,
        refused: Option<ErrorCode>,
    ) -> io::Result<Bytes> {
        let partition = TopicPartition { topic_id: TopicId([0; 16]), partition: 0 };
        match api {
            Api::FindCoordinator => {
                let found = FindCoordinatorResponse { broker: self.id, partition, leader_epoch: 0 };
                head(frame, &Ok(found))
            }
            Api::InitProducerId => {
                let request: InitProducerIdRequest = decode(frame)?;
                let producer_id = self.shared.next_producer_id();
                let producer = ProducerIdentity { producer_id, epoch: 0 };
                if let Some(transaction) = request.transaction {
                    let id = transaction.transactional_id;
                    let fenced = locked(&self.coordinator).transactional_ids.insert(id, producer);
                    if let Some(fenced) = fenced {
                        self.end_transaction(fenced, false);
                    }
                }
                head(frame, &Ok(InitProducerIdResponse { producer }))
            }
            Api::GroupHeartbeat => {
                let answer = locked(&self.coordinator).heartbeat(&decode(frame)?);
                head(frame, &answer.ok_or_else(unsupported))
            }
            Api::CommitOffsets => {
                let partitions = locked(&self.coordinator).commit_offsets(&decode(frame)?, refused);
                head(frame, &Ok(CommitOffsetsResponse { partitions }))
            }
            Api::FetchOffsets => {
                let found = locked(&self.coordinator).fetch_offsets(decode(frame)?, refused);
                head(frame, &Ok(found))
            }
            Api::ListGroups => {
                let groups = locked(&self.coordinator).listed_groups.clone();
                head(
                    frame,
                    &Ok(ListGroupsResponse {
                        groups,
                        unavailable: Vec::new(),
                        partitions: Vec::new(),
                    }),
                )
            }
            Api::CommitTransactionalOffsets => {
                let request: CommitTransactionalOffsetsRequest = decode(frame)?;
                let offsets = request.offsets.iter().map(|one| (request.producer, one.offset));
                locked(&self.coordinator).transactional_offsets.extend(offsets);
                let partitions = request.offsets.iter().map(|_| Ok(())).collect();
                head(frame, &Ok(CommitTransactionalOffsetsResponse { partitions }))
            }
            Api::EndTransaction => {
                let request: EndTransactionRequest = decode(frame)?;
                self.end_transaction(request.producer, request.commit);
                let epoch = request.producer.epoch + 1;
                let producer = ProducerIdentity { epoch, ..request.producer };
                head(frame, &Ok(EndTransactionResponse { producer }))
            }
            Api::ListTransactions => {
                head(frame, &Ok(locked(&self.coordinator).list_transactions(partition, refused)))
            }
            _ => head::<()>(frame, &Err(unsupported())),
        }
    }
}

fn unsupported() -> Failure {
    Failure::new(ErrorCode::UnsupportedApi, "not faked")
}
