//! Administration of users, ACLs and quotas.

use std::time::Duration;

use tidemark_protocol::{
    BrokerId, Failure,
    messages::{
        AccessRefusal, ChangeAccessRequest, CheckRightRequest, DescribeAccessRequest,
        DescribeAccessResponse, Mechanism, Operation, QueueSettingsResponse, Quota, QuotaEntity,
        ResourceKind, RotatePasswordRequest, Rule, Verifier,
    },
    quantity::millis,
};

use super::Admin;
use crate::{cluster::Target, error::AdminError};

/// A broker that hangs must not use up the time of the request that follows.
const RIGHT_TIMEOUT: Duration = Duration::from_secs(1);

/// Changes of users, rules and quotas, carried out in the order of the fields. See
/// [`Admin::change_access`].
#[derive(Clone, Debug, Default)]
pub struct AccessChanges {
    pub remove_rules: Vec<Rule>,
    /// Users to remove, with the rules that name them.
    pub remove_users: Vec<String>,
    /// A user that loses its last verifier is removed, and its rules stay.
    pub remove_verifiers: Vec<(String, Mechanism)>,
    /// Creates the user, or replaces its verifier for the mechanism.
    pub set_verifiers: Vec<(String, Verifier)>,
    pub add_rules: Vec<Rule>,
    /// Whether brokers refuse what no rule allows. `None`: as it is.
    pub enforced: Option<bool>,
    /// A quota without any rate is removed.
    pub set_quotas: Vec<(QuotaEntity, Quota)>,
}

impl AccessChanges {
    /// Most changes in one call. They are committed together.
    pub const COUNT_MAX: usize = 1_000;
}

impl Admin {
    /// Replaces a user's verifiers, and lets the present password work for `keep_old` too. The new ones need the salts and
    /// iterations that [`Self::describe_access`] shows.
    pub async fn rotate_password(
        &self,
        user: &str,
        verifiers: Vec<Verifier>,
        keep_old: Duration,
    ) -> Result<(), AdminError> {
        let request = RotatePasswordRequest {
            user: user.to_owned(),
            verifiers,
            keep_old_ms: millis(keep_old),
            timeout_ms: self.timeout_ms(),
        };
        self.change_idempotent(&request).await.map(drop)
    }

    /// Changes users, rules and quotas. Each change stands by itself, and its outcome is at its place in
    /// the answer: first those of the first list. What is so already stays so.
    pub async fn change_access(
        &self,
        changes: AccessChanges,
    ) -> Result<Vec<Result<(), Failure>>, AdminError> {
        let request = ChangeAccessRequest {
            remove_rules: changes.remove_rules,
            remove_users: changes.remove_users,
            remove_verifiers: changes.remove_verifiers,
            set_verifiers: changes.set_verifiers,
            add_rules: changes.add_rules,
            enforced: changes.enforced,
            timeout_ms: self.timeout_ms(),
            set_quotas: changes.set_quotas,
        };
        Ok(self.change_idempotent(&request).await?.changes)
    }

    /// Returns users, rules and quotas. With `user`, only that one and what names it.
    pub async fn describe_access(
        &self,
        user: Option<&str>,
    ) -> Result<DescribeAccessResponse, AdminError> {
        let user = user.map(str::to_owned);
        let request = DescribeAccessRequest { user, ..DescribeAccessRequest::default() };
        self.read(&Target::Controller, &request).await
    }

    /// Whether to send a request that needs this right, and that the caller can do without. It would otherwise be
    /// audited as a denial. If no broker can tell, the request is worth trying.
    pub async fn has_right(
        &self,
        operation: Operation,
        resource: ResourceKind,
        name: &str,
    ) -> bool {
        let (step, request) =
            (self.begin_step(RIGHT_TIMEOUT), CheckRightRequest::new(operation, resource, name));
        Box::pin(step.read(&Target::Any, &request)).await.map_or(true, |it| it.is_allowed)
    }

    /// This client's principal. `None`: it is the administrator, or the broker runs release 0.5.0.
    pub async fn caller(&self) -> Result<Option<String>, AdminError> {
        let request = CheckRightRequest::new(Operation::Describe, ResourceKind::Cluster, "");
        Ok(Box::pin(self.read(&Target::Any, &request)).await?.caller)
    }

    pub(crate) async fn has_cluster_right(&self, operation: Operation) -> bool {
        self.has_right(operation, ResourceKind::Cluster, "").await
    }

    /// The settings of a share group, for a caller that can do without them.
    pub async fn visible_queue_settings(&self, group: &str) -> Option<QueueSettingsResponse> {
        let is_visible =
            self.has_right(Operation::DescribeConfigs, ResourceKind::Group, group).await;
        if is_visible { self.queue_settings(group).await.ok() } else { None }
    }

    /// Returns whether the rules let a user do this to resources with these names, in the order of `questions`.
    pub async fn may(
        &self,
        user: &str,
        questions: Vec<(Operation, ResourceKind, String)>,
    ) -> Result<Vec<bool>, AdminError> {
        let request = DescribeAccessRequest { user: Some(user.to_owned()), may: questions };
        Ok(self.read(&Target::Controller, &request).await?.may)
    }

    /// Returns what each broker has refused since it started or, while rules are not enforced, would have refused.
    pub async fn describe_refusals(
        &self,
    ) -> Result<Vec<(BrokerId, Result<Vec<AccessRefusal>, AdminError>)>, AdminError> {
        let answers = self.ask_all(&DescribeAccessRequest::default()).await?.into_iter();
        Ok(answers.map(|(id, answer)| (id, answer.map(|answer| answer.refusals))).collect())
    }
}
