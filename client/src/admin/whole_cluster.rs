//! Metadata for statements about the whole cluster, such as "healthy" or "drained".
//!
//! Ordinary metadata omits the topics that the user may not describe, so it cannot show that no
//! partition has a problem. These reads include such topics, under placeholder names, if the user may
//! describe the cluster.

use tidemark_protocol::{
    ids::AUDIT_TOPIC,
    messages::{MetadataRequest, MetadataResponse, TopicMetadata},
};

use super::Admin;
use crate::{cluster::Target, error::AdminError, pages, placement};

impl Admin {
    /// All brokers and topics, from any broker.
    pub async fn whole_cluster(&self) -> Result<MetadataResponse, AdminError> {
        self.read_with_hidden(&Target::Any, None).await
    }

    /// Like [`Self::whole_cluster`], but from the controller.
    pub async fn newest_whole_cluster(&self) -> Result<MetadataResponse, AdminError> {
        self.read_with_hidden(&Target::Controller, None).await
    }

    /// The audit topic, which is in no list of topics.
    pub async fn audit_placement(&self) -> Result<Option<TopicMetadata>, AdminError> {
        let names = Some(vec![AUDIT_TOPIC.to_owned()]);
        Ok(self.read_with_hidden(&Target::Any, names).await?.topics.pop())
    }

    /// Like [`Self::whole_cluster`], without a retry if every broker refuses.
    pub(crate) async fn whole_cluster_once(&self) -> Result<MetadataResponse, AdminError> {
        let deadline = self.deadline();
        let ask = |page| async move { self.cluster.ask_any(&with_hidden(page), deadline).await };
        Ok(self.cache_visible(pages::metadata(MetadataRequest::default(), ask).await?))
    }

    pub(super) async fn read_with_hidden(
        &self,
        target: &Target,
        topics: Option<Vec<String>>,
    ) -> Result<MetadataResponse, AdminError> {
        let (call, request) = (&self.begin_call(), MetadataRequest::named(topics));
        let ask = |page| async move { call.read(target, &with_hidden(page)).await };
        Ok(self.cache_visible(pages::metadata(request, ask).await?))
    }

    fn cache_visible(&self, metadata: MetadataResponse) -> MetadataResponse {
        let mut visible = metadata.clone();
        visible.topics.retain(|topic| !placement::is_hidden(&topic.name));
        self.cluster.update_metadata(visible, &[]);
        metadata
    }
}

fn with_hidden(mut page: MetadataRequest) -> MetadataRequest {
    page.with_hidden = true;
    page
}
