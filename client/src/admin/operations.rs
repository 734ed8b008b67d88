//! Administration of a cluster's nodes: controllers, brokers, replicas and leaders.
//!
//! Methods that move replicas return before the replicas are copied. [`Admin::metadata`] and
//! [`Admin::describe_replicas`] show the progress.

use tidemark_protocol::{
    BrokerId, Failure, NodeId, PartitionIndex, TopicPartition,
    messages::{
        BrokerChange, ChangeBrokerRequest, ChangeBrokerResponse, ChangeQuorumRequest,
        DescribeQuorumRequest, DescribeQuorumResponse, DescribeReplicasRequest,
        ElectLeadersRequest, Election, ElectionPlan, FeatureLevels, PartitionMove,
        PartitionReplicas, PinLevelRequest, PlanElectionsRequest, PlanMovesRequest,
        PlanMovesResponse, RaiseLevelRequest, ReassignPartitionsRequest, VoterId,
    },
};
use tokio::time::Instant;

use super::Admin;
use crate::{
    cluster::{Retry, Target},
    error::AdminError,
    partitions::{LeaderRequests, LedPartition},
};

/// Replicas to move. See [`Admin::reassign_partitions`].
#[derive(Clone, Debug, Default)]
pub struct Reassignment {
    /// The new replicas of each partition, the preferred leader first; `None` cancels the
    /// partition's current move.
    pub moves: Vec<(TopicPartition, Option<Vec<BrokerId>>)>,
    /// Limit on the bytes per second that each broker fetches for replicas that are not in sync
    /// yet. It applies to all moves and stays in force. 0: no limit; `None`: unchanged.
    pub throttle_bytes_per_second: Option<u64>,
    /// Check the request, but change nothing.
    pub validate_only: bool,
}

impl Admin {
    /// Describes the controllers and how far each has replicated the metadata log.
    pub async fn describe_quorum(&self) -> Result<DescribeQuorumResponse, AdminError> {
        self.read(&Target::Controller, &DescribeQuorumRequest::default()).await
    }

    /// The cluster's feature level, and the highest level that each node supports. `None`: the
    /// active controller, or the broker that relays the request, is too old to report them.
    pub async fn feature_levels(&self) -> Result<Option<FeatureLevels>, AdminError> {
        Ok(self
            .read(&Target::Controller, &DescribeQuorumRequest { include_levels: true })
            .await?
            .levels)
    }

    /// Raises the cluster's feature level, unless it is that high already, and returns the level
    /// afterwards. Releases that do not support it can never join the cluster again. Fails while a
    /// node is down or runs such a release.
    pub async fn raise_feature_level(&self, level: u8) -> Result<u8, AdminError> {
        let call = self.begin_call();
        let broker = call.newest_metadata(Some(Vec::new())).await?.broker_id;
        let request = RaiseLevelRequest::new(level, call.timeout_ms());
        Ok(call.ask_alone(broker, &request).await?.level)
    }

    /// Sets or removes the pin that keeps the feature level from rising by itself, and returns the level.
    pub async fn pin_feature_level(&self, is_pinned: bool) -> Result<u8, AdminError> {
        let call = self.begin_call();
        let broker = call.newest_metadata(Some(Vec::new())).await?.broker_id;
        let request = PinLevelRequest::new(is_pinned, call.timeout_ms());
        Ok(call.ask_alone(broker, &request).await?.level)
    }

    /// Adds the running node at `address` (`host:port`) to the controllers. Returns the voters
    /// afterwards.
    pub async fn add_controller(
        &self,
        node: NodeId,
        address: &str,
    ) -> Result<Vec<VoterId>, AdminError> {
        self.change_quorum(node, Some(address.to_owned())).await
    }

    /// Removes a controller from the quorum. Returns the voters afterwards.
    pub async fn remove_controller(&self, node: NodeId) -> Result<Vec<VoterId>, AdminError> {
        self.change_quorum(node, None).await
    }

    async fn change_quorum(
        &self,
        node: NodeId,
        add_at: Option<String>,
    ) -> Result<Vec<VoterId>, AdminError> {
        let request = ChangeQuorumRequest { node, add_at, timeout_ms: self.timeout_ms() };
        Ok(self.change(&request).await?.voters)
    }

    /// Drains a broker, ends its drain, or removes it from the cluster. With `validate_only`
    /// nothing changes.
    pub async fn change_broker(
        &self,
        broker: BrokerId,
        change: BrokerChange,
        validate_only: bool,
    ) -> Result<ChangeBrokerResponse, AdminError> {
        let timeout_ms = self.timeout_ms();
        let request = ChangeBrokerRequest { broker, change, validate_only, timeout_ms };
        match change {
            BrokerChange::Drain | BrokerChange::Undrain => self.change_idempotent(&request).await,
            BrokerChange::Unregister => self.change(&request).await,
        }
    }

    /// Starts or cancels moves of replicas. Returns the outcomes in the order of `moves`.
    pub async fn reassign_partitions(
        &self,
        reassignment: Reassignment,
    ) -> Result<Vec<Result<(), Failure>>, AdminError> {
        let moves = reassignment.moves.into_iter();
        let request = ReassignPartitionsRequest {
            moves: moves
                .map(|(partition, replicas)| PartitionMove { partition, replicas })
                .collect(),
            throttle_bytes_per_second: reassignment.throttle_bytes_per_second,
            validate_only: reassignment.validate_only,
            timeout_ms: self.timeout_ms(),
        };
        Ok(self.change_idempotent(&request).await?.moves)
    }

    /// Plans moves without starting them; pass the plan to [`Admin::reassign_partitions`].
    pub async fn plan_moves(
        &self,
        request: &PlanMovesRequest,
    ) -> Result<PlanMovesResponse, AdminError> {
        self.read(&Target::Controller, request).await
    }

    /// Elects leaders now, and returns each partition's leader afterwards.
    ///
    /// `to` is the new leader for [`Election::Transfer`], and optionally for [`Election::Unclean`]. Without `partitions`, the election covers
    /// every partition whose leader is not the one that the election would choose.
    pub async fn elect_leaders(
        &self,
        election: Election,
        partitions: Vec<TopicPartition>,
        to: Option<BrokerId>,
    ) -> Result<Vec<(TopicPartition, Result<BrokerId, Failure>)>, AdminError> {
        let timeout_ms = self.timeout_ms();
        let request = ElectLeadersRequest { election, partitions, to, timeout_ms };
        let answer = match election {
            Election::Preferred | Election::Transfer => self.change_idempotent(&request).await?,
            Election::Unclean => self.change(&request).await?,
        };
        Ok(answer.partitions)
    }

    /// Compares the logs of each partition's replicas, and says which of them an election would
    /// choose. Changes nothing. The outcomes are in the order of `partitions`.
    pub async fn plan_elections(
        &self,
        partitions: &[TopicPartition],
    ) -> Result<Vec<Result<ElectionPlan, Failure>>, AdminError> {
        let (deadline, mut plans) = (self.deadline(), Vec::with_capacity(partitions.len()));
        for some in partitions.chunks(PlanElectionsRequest::PARTITIONS_MAX) {
            let request = PlanElectionsRequest::new(some.to_vec());
            let wait = || deadline.saturating_duration_since(Instant::now());
            let ask = || self.cluster.ask_once(&request, wait());
            plans.extend(self.cluster.retry(deadline, ask).await?.partitions);
        }
        Ok(plans)
    }

    /// Describes how far the replicas of partitions have replicated, as their leaders see it. The
    /// outcomes are in the order of `partitions`.
    pub async fn describe_replicas<T: AsRef<str>>(
        &self,
        partitions: &[(T, PartitionIndex)],
    ) -> Result<Vec<Result<PartitionReplicas, AdminError>>, AdminError> {
        let request = |chosen: &[LedPartition]| DescribeReplicasRequest {
            partitions: chosen.iter().map(|(_, partition, _)| *partition).collect(),
        };
        let deadline = self.deadline();
        let leaders = LeaderRequests { cluster: &self.cluster, retry: Retry::Read, deadline };
        leaders.ask(partitions, request, |answer| answer.partitions).await
    }
}
