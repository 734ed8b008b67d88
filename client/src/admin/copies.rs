//! Processes that run on copies of the nodes' data directories.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use tidemark_protocol::{
    BrokerId,
    messages::{DescribeNodeRequest, MetadataResponse},
};

use super::Admin;

impl Admin {
    /// The copies that brokers have refused, one sentence for each. Brokers of earlier releases, and
    /// those that do not respond, report none.
    pub(crate) async fn copies_of(&self, metadata: &MetadataResponse) -> BTreeSet<String> {
        let (known, request) = (self.cluster.metadata(), DescribeNodeRequest::default());
        let ask = async |id: BrokerId| {
            self.cluster.ask_at(known.broker(id)?, &request, self.deadline()).await.ok()
        };
        let serving = metadata.brokers.iter().filter(|broker| !broker.fenced).map(|it| ask(it.id));
        join_all(serving).await.into_iter().flatten().flat_map(|response| response.copies).collect()
    }
}
