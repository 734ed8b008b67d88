//! The disks of brokers, and the sizes of the topics on them.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use tidemark_protocol::{
    BrokerId,
    messages::{DescribeLogDirsRequest, DescribeLogDirsResponse, Operation},
};

use super::Admin;
use crate::{cluster::Target, error::AdminError, pages};

impl Admin {
    /// Describes the data directories of a broker. `None`: any broker.
    pub async fn describe_log_dirs(
        &self,
        broker: Option<BrokerId>,
    ) -> Result<DescribeLogDirsResponse, AdminError> {
        let call = self.begin_call();
        call.read_log_dirs(&call.locate(broker).await?).await
    }

    /// Like [`Admin::describe_log_dirs`], for callers that need no sizes of topics. The response
    /// lists no topics.
    pub async fn describe_disks(
        &self,
        broker: Option<BrokerId>,
    ) -> Result<DescribeLogDirsResponse, AdminError> {
        let request = DescribeLogDirsRequest { from_topic: None, omit_topics: true };
        self.ask_about_itself(broker, &request).await
    }

    /// Describes the data directories of all brokers that are not fenced, which are asked
    /// concurrently.
    pub async fn describe_all_log_dirs(
        &self,
    ) -> Result<Vec<(BrokerId, Result<DescribeLogDirsResponse, AdminError>)>, AdminError> {
        let call = &self.begin_call();
        let brokers = call.metadata(Some(Vec::new())).await?.brokers;
        let serving = brokers.iter().filter(|broker| !broker.fenced).map(|it| it.id);
        let asked = serving.map(async |id| (id, call.read_log_dirs(&Target::Broker(id)).await));
        Ok(join_all(asked).await)
    }

    /// The bytes of each topic's replicas, for a list. It lacks those on brokers that do not respond, and is
    /// empty if the user may not describe the cluster.
    pub async fn topic_sizes(&self) -> BTreeMap<String, u64> {
        if !self.has_cluster_right(Operation::Describe).await {
            return BTreeMap::new();
        }
        let responses = self.describe_all_log_dirs().await.unwrap_or_default().into_iter();
        let dirs = responses.filter_map(|(_, it)| it.ok()).flat_map(|it| it.dirs);
        let mut sizes = BTreeMap::new();
        for topic in dirs.flat_map(|dir| dir.topics) {
            *sizes.entry(topic.name).or_default() += topic.size_bytes;
        }
        sizes
    }

    /// All pages come from one broker.
    async fn read_log_dirs(&self, target: &Target) -> Result<DescribeLogDirsResponse, AdminError> {
        let call = &self.begin_call();
        let pages = pages::join(|from, broker| async move {
            let target = broker.map_or_else(|| target.clone(), Target::Broker);
            let request =
                DescribeLogDirsRequest { from_topic: Some(from.topic), omit_topics: false };
            call.read(&target, &request).await
        });
        pages.await
    }
}
