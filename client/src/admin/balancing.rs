//! Plans that balance the cluster by its load, and the continuous balancer.

use tidemark_protocol::messages::{
    BalancerRequest, BalancerResponse, PlanBalanceRequest, PlanBalanceResponse,
};

use super::Admin;
use crate::{cluster::Target, error::AdminError};

impl Admin {
    /// Plans the moves of these topics, or of all, that even out disk use, traffic, replicas and leaders.
    /// Pass them to [`Admin::reassign_partitions`].
    pub async fn plan_balance(
        &self,
        topics: Vec<String>,
    ) -> Result<PlanBalanceResponse, AdminError> {
        let mut request = PlanBalanceRequest::default();
        request.topics = topics;
        self.read(&Target::Controller, &request).await
    }

    /// The settings, the state and the recent moves of the continuous balancer.
    pub async fn balancer(&self) -> Result<BalancerResponse, AdminError> {
        self.read(&Target::Controller, &BalancerRequest::default()).await
    }

    /// Changes the settings of the continuous balancer that `changes` names.
    pub async fn configure_balancer(
        &self,
        mut changes: BalancerRequest,
    ) -> Result<BalancerResponse, AdminError> {
        changes.timeout_ms = self.timeout_ms();
        self.change_idempotent(&changes).await
    }
}
