//! The cluster-wide defaults of topic settings.

use std::collections::BTreeMap;

use tidemark_protocol::messages::{Operation, TopicDefaultsRequest, TopicDefaultsResponse};

use super::Admin;
use crate::{cluster::Target, error::AdminError};

/// How [`Admin::alter_topic_defaults`] treats a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DefaultsMode {
    /// Changes nothing. The response lists the topics that would lose records.
    Preview,
    /// Applies the change, unless it can delete records of an existing topic.
    KeepRecords,
    /// Applies the change, whatever it deletes.
    AllowDeletion,
}

impl Admin {
    /// The values that topics have for the settings that they do not set themselves.
    pub async fn topic_defaults(&self) -> Result<TopicDefaultsResponse, AdminError> {
        self.alter_topic_defaults(BTreeMap::new(), DefaultsMode::Preview).await
    }

    /// Why configured defaults are not in effect. Empty for a user who may not read settings.
    pub async fn topic_defaults_warnings(&self) -> Vec<String> {
        if !self.has_cluster_right(Operation::DescribeConfigs).await {
            return Vec::new();
        }
        self.topic_defaults().await.unwrap_or_default().warnings
    }

    /// Changes defaults atomically, for existing and new topics. `None` removes a default.
    pub async fn alter_topic_defaults(
        &self,
        changes: BTreeMap<String, Option<String>>,
        mode: DefaultsMode,
    ) -> Result<TopicDefaultsResponse, AdminError> {
        let mut request = TopicDefaultsRequest::default();
        request.changes = changes;
        request.validate_only = mode == DefaultsMode::Preview;
        request.may_delete = mode != DefaultsMode::KeepRecords;
        request.timeout_ms = self.timeout_ms();
        let deadline = self.deadline();
        let ask = || async {
            // The controller has the latest values.
            self.cluster.refresh(&[], deadline).await?;
            let addresses = self.cluster.candidates(&Target::Controller)?;
            self.cluster.ask_at(&addresses[0], &request, deadline).await
        };
        Ok(self.cluster.retry(deadline, ask).await?)
    }
}
