//! The lag of many groups, for lists.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use tidemark_protocol::{
    BrokerId, TopicId,
    messages::{GroupSummary, SummarizeGroupsRequest},
};
use tokio::time::Instant;

use super::{Admin, GroupList};
use crate::{cluster::Target, error::AdminError};

impl Admin {
    /// Like [`Self::list_groups`], with the lag of each listed group in `topic`, or else in all topics. A
    /// group whose lag cannot be found out has no entry.
    pub async fn summarize_groups(
        &self,
        topic: Option<TopicId>,
    ) -> Result<(GroupList, BTreeMap<String, GroupSummary>), AdminError> {
        let call = &self.begin_call();
        // A silent broker must leave time for the lag of the other brokers' groups.
        let (list, listed_by) = call.begin_step(self.timeout / 2).list_groups_by_broker().await?;
        let asked = listed_by.into_iter().map(async |(broker, groups)| {
            let mut found = Vec::new();
            for groups in groups.chunks(SummarizeGroupsRequest::GROUPS_MAX) {
                found.extend(call.summarize_at(broker, groups, topic).await);
            }
            found
        });
        Ok((list, join_all(asked).await.into_iter().flatten().collect()))
    }

    async fn summarize_at(
        &self,
        broker: BrokerId,
        groups: &[String],
        topic: Option<TopicId>,
    ) -> Vec<(String, GroupSummary)> {
        // The broker stops waiting for a silent leader early enough for its response to arrive.
        let wait = self.deadline().saturating_duration_since(Instant::now()) * 3 / 4;
        let mut request = SummarizeGroupsRequest::default();
        request.groups = groups.to_vec();
        request.topic = topic;
        request.timeout_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
        let Ok(response) = self.read(&Target::Broker(broker), &request).await else {
            return Vec::new();
        };
        let summaries = groups.iter().zip(response.groups);
        summaries.filter_map(|(group, summary)| Some((group.clone(), summary.ok()?))).collect()
    }
}
