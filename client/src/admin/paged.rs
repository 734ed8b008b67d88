//! Reads of the admin client whose responses arrive in pages. All pages share one deadline.

use tidemark_protocol::messages::{
    DescribeTopicRequest, DescribeTopicResponse, MetadataRequest, MetadataResponse,
};

use super::Admin;
use crate::{cluster::Target, error::AdminError, pages};

impl Admin {
    /// The metadata of all topics, as the node at `address` knows it. No other node is contacted.
    pub async fn metadata_at(&self, address: &str) -> Result<MetadataResponse, AdminError> {
        let request = MetadataRequest::named(None);
        self.read_metadata(&Target::Address(address.into()), request).await
    }

    pub(super) async fn read_metadata(
        &self,
        target: &Target,
        request: MetadataRequest,
    ) -> Result<MetadataResponse, AdminError> {
        let call = &self.begin_call();
        pages::metadata(request, |page| async move { call.read(target, &page).await }).await
    }

    /// All pages come from one broker, because they describe its logs.
    pub(super) async fn read_topic(
        &self,
        target: &Target,
        name: &str,
    ) -> Result<DescribeTopicResponse, AdminError> {
        let call = &self.begin_call();
        let pages = pages::join(|from, broker| async move {
            let target = broker.map_or_else(|| target.clone(), Target::Broker);
            let request = DescribeTopicRequest {
                name: name.to_owned(),
                from_partition: Some(from.partition),
            };
            call.read(&target, &request).await
        });
        pages.await
    }
}
