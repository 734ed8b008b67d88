//! Mirrors, which copy topics from another cluster with their offsets.

use std::time::Duration;

use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, Offset, PartitionIndex, TopicPartition,
    api::Request,
    messages::{
        ChangeMirrorRequest, ChangeMirrorResponse, DescribeMirrorsRequest, MetadataResponse,
        MirrorAction, MirrorStatus, MirrorWaiver, VerifyMirrorRequest, VerifyMirrorResponse,
    },
};

use super::Admin;
use crate::{
    error::{AdminError, ConnectError, RequestError},
    pool::Pool,
};

/// How much longer than the broker the client waits, so that it gets the broker's reason.
const MARGIN: Duration = Duration::from_secs(2);

impl Admin {
    /// Describes all mirrors, with their lag and their problems.
    pub async fn describe_mirrors(&self) -> Result<Vec<MirrorStatus>, AdminError> {
        let call = self.begin_call();
        call.mirrors_of(&call.newest_metadata(Some(Vec::new())).await?).await
    }

    /// Asks the broker that has sent `metadata`.
    async fn mirrors_of(
        &self,
        metadata: &MetadataResponse,
    ) -> Result<Vec<MirrorStatus>, AdminError> {
        let (known, broker) = (self.cluster.metadata(), metadata.broker_id);
        let unknown = RequestError::from(ConnectError::UnknownBroker { broker });
        let request = DescribeMirrorsRequest::new(self.timeout_ms());
        let address = known.broker(broker).ok_or(unknown)?;
        Ok(self.cluster.ask_at(address, &request, self.deadline()).await?.mirrors)
    }

    /// Checks, starts, promotes or deletes a mirror, in one attempt. Every action can be repeated. The
    /// action was carried out only if the response has no `blockers`.
    pub async fn change_mirror(
        &self,
        name: &str,
        action: MirrorAction,
        waivers: &[MirrorWaiver],
    ) -> Result<ChangeMirrorResponse, AdminError> {
        let metadata = self.newest_metadata(Some(Vec::new())).await?;
        let mut broker = metadata.broker_id;
        if action.promotion().is_some_and(|options| !options.force) {
            let status = self.mirrors_of(&metadata).await?.into_iter().find(|it| it.name == name);
            broker = status.and_then(|it| it.supervisor).unwrap_or(broker);
        }
        let request = ChangeMirrorRequest::new(name.to_owned(), action, waivers, self.timeout_ms());
        self.ask_alone(broker, &request).await
    }

    /// Compares some megabytes of a mirrored partition with its source, beginning at `from`.
    pub async fn verify_mirror(
        &self,
        (topic, partition): (&str, PartitionIndex),
        from: Offset,
    ) -> Result<VerifyMirrorResponse, AdminError> {
        let described = self.describe_topic(topic).await?.topic;
        let leader = described.partitions.get(partition as usize).and_then(|it| it.leader);
        let leader = leader.ok_or_else(|| {
            let message = format!("{topic}/{partition} has no leader");
            RequestError::Refused(Failure::new(ErrorCode::NotReady, message))
        })?;
        let partition = TopicPartition { topic_id: described.id, partition };
        self.ask_alone(leader, &VerifyMirrorRequest::new(partition, from, self.timeout_ms())).await
    }

    /// Sends a request on a connection of its own. Responses come in order, so a slow one would delay
    /// other requests on a shared connection.
    pub(super) async fn ask_alone<R: Request>(
        &self,
        broker: BrokerId,
        request: &R,
    ) -> Result<R::Response, AdminError> {
        let known = self.cluster.metadata();
        let unknown = RequestError::from(ConnectError::UnknownBroker { broker });
        let address = known.broker(broker).ok_or(unknown)?;
        let (pool, deadline) = (Pool::new(self.cluster.config().clone()), self.deadline());
        let connection = pool.get(address, deadline).await.map_err(RequestError::from)?;
        Ok(connection.ask_held(request, self.timeout, deadline + MARGIN).await?)
    }
}
