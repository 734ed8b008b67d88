//! The lag of many groups, for lists.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, future::join_all, stream};
use tidemark_protocol::{
    BrokerId, ErrorCode, TopicId,
    messages::{GroupSummary, SummarizeGroupsRequest},
};

use super::{Admin, GroupList};
use crate::{cluster::Target, error::AdminError};

/// Groups that are asked for at the same time, where each takes its own requests.
const SEPARATE_AT_ONCE: usize = 16;

impl Admin {
    /// Like [`Self::list_groups`], with the lag of each listed group in `topic`, or else in all topics. A
    /// group whose lag cannot be found out has no entry.
    #[doc(hidden)]
    pub async fn summarize_groups(
        &self,
        topic: Option<TopicId>,
    ) -> Result<(GroupList, BTreeMap<String, GroupSummary>), AdminError> {
        let (list, listed_by) = self.list_groups_by_broker().await?;
        let asked = listed_by.into_iter().map(async |(broker, groups)| {
            let (call, mut found) = (self.begin_call(), Vec::new());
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
        let mut request = SummarizeGroupsRequest::default();
        (request.groups, request.topic, request.timeout_ms) =
            (groups.to_vec(), topic, self.timeout_ms());
        let summaries: Vec<_> = match self.read(&Target::Broker(broker), &request).await {
            Ok(response) => response.groups.into_iter().map(Result::ok).collect(),
            // The broker is of release 0.4.0 or earlier.
            Err(error) if error.code() == Some(ErrorCode::UnsupportedApi) => {
                let asked =
                    request.groups.into_iter().map(|group| self.summarize_one(group, topic));
                stream::iter(asked).buffered(SEPARATE_AT_ONCE).collect().await
            }
            Err(_) => Vec::new(),
        };
        groups.iter().zip(summaries).filter_map(|(group, it)| Some((group.clone(), it?))).collect()
    }

    async fn summarize_one(&self, group: String, topic: Option<TopicId>) -> Option<GroupSummary> {
        let mut summary = GroupSummary::of(&self.group_lag(&group).await.ok()?, topic);
        summary.protocol = self.describe_group(&group).await.ok()?.protocol;
        Some(summary)
    }
}
