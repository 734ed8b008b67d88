//! Reads and replaces the progress of share groups at this cluster's coordinators.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use tidemark_controller::MirrorPhase;
use tidemark_node::coordinators::topics::{GROUPS, partition_of_group};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, Offset, TopicPartition,
    messages::{
        ExportQueuesRequest, ExportQueuesResponse, ExportedQueue, GroupQueues, MirrorQueuesRequest,
        MirrorQueuesResponse,
    },
};

use crate::{Mirrors, supervisor::supervisor};

const PEER_TIMEOUT: Duration = Duration::from_secs(8);

/// All share groups, in the order of their names. Fails unless every coordinator responds.
pub(crate) async fn export_all(mirrors: &Mirrors) -> Result<Vec<GroupQueues>, Failure> {
    let (image, mut requests) = (mirrors.node.image(), BTreeMap::<_, ExportQueuesRequest>::new());
    for (partition, index) in image.topic(GROUPS).iter().flat_map(|it| &it.partitions).zip(0..) {
        let leader = partition.leader.ok_or_else(no_coordinator)?;
        requests.entry(leader).or_default().coordinators.push(index);
    }
    let asked: Vec<_> = requests.into_iter().map(|(at, it)| export_at(mirrors, at, it)).collect();
    let mut groups = Vec::new();
    for response in join_all(asked).await {
        groups.extend(response?.groups);
    }
    groups.sort_unstable_by(|one, other| one.group.cmp(&other.group));
    Ok(groups)
}

/// A group's progress in a partition, with its pages from an offset on.
pub(crate) async fn export_one(
    mirrors: &Mirrors,
    group: String,
    partition: TopicPartition,
    from: Offset,
) -> Result<Option<ExportedQueue>, Failure> {
    let (broker, mut request) = (coordinator(mirrors, &group)?, ExportQueuesRequest::default());
    request.queue = Some((group, partition, from));
    Ok(export_at(mirrors, broker, request).await?.queue)
}

async fn export_at(
    mirrors: &Mirrors,
    broker: BrokerId,
    request: ExportQueuesRequest,
) -> Result<ExportQueuesResponse, Failure> {
    if broker == mirrors.node.id {
        return export_here(mirrors, request).await;
    }
    mirrors.node.control.peers().call(broker, &request, PEER_TIMEOUT).await
}

/// Serves [`ExportQueuesRequest`]. It may include an acknowledgement that is not committed yet, whose job
/// is done nevertheless.
pub(crate) async fn export_here(
    mirrors: &Mirrors,
    request: ExportQueuesRequest,
) -> Result<ExportQueuesResponse, Failure> {
    let (groups, mut response) = (&mirrors.coordinators.groups, ExportQueuesResponse::default());
    for coordinator in request.coordinators {
        let exported = groups.visit(coordinator, |machine| {
            machine.state().share_groups().map(|(name, it)| it.export(name)).collect::<Vec<_>>()
        });
        response.groups.extend(exported.await?);
    }
    if let Some((group, id, from)) = request.queue {
        let coordinator = partition_of_group(&mirrors.node.image(), &group)?;
        let exported = groups.visit(coordinator, move |machine| {
            machine.state().share_group(&group)?.export_queue(id, from)
        });
        response.queue = exported.await?;
    }
    Ok(response)
}

pub(super) async fn store(mirrors: &Mirrors, request: MirrorQueuesRequest) -> Result<(), Failure> {
    let broker = coordinator(mirrors, &request.group)?;
    let response = if broker == mirrors.node.id {
        store_here(mirrors, request).await?
    } else {
        mirrors.node.control.peers().call(broker, &request, PEER_TIMEOUT).await?
    };
    response.refusal.map_or(Ok(()), Err)
}

/// Serves [`MirrorQueuesRequest`].
pub(crate) async fn store_here(
    mirrors: &Mirrors,
    request: MirrorQueuesRequest,
) -> Result<MirrorQueuesResponse, Failure> {
    let late = |_| Failure::new(ErrorCode::NotReady, "a coordinator's metadata is behind");
    let image = tokio::time::timeout(PEER_TIMEOUT, mirrors.node.image_from(request.metadata_index));
    let image = image.await.map_err(late)??;
    let parts = request.parts.iter().map(|(part, ..)| part.partition);
    let needs: Vec<_> = parts.chain(request.removed.iter().map(|(id, _)| *id)).collect();
    let is_copying = |id: &TopicPartition| {
        let state = image.mirrored(id.topic_id);
        state.is_some_and(|it| it.mirror == request.name && it.phase == MirrorPhase::Copying)
    };
    if !needs.iter().all(is_copying) {
        return Err(Failure::new(ErrorCode::StaleRequest, "a topic is no longer being copied"));
    }
    let group = request.group.clone();
    mirrors.coordinators.decide_on_shares(&group, needs, |it| Ok(it.mirror_progress(request))).await
}

/// A group's coordinator is found like a mirror's supervisor.
fn coordinator(mirrors: &Mirrors, group: &str) -> Result<BrokerId, Failure> {
    supervisor(&mirrors.node.image(), group).map(|(broker, _)| broker).ok_or_else(no_coordinator)
}

fn no_coordinator() -> Failure {
    Failure::new(ErrorCode::NotCoordinator, format!("a partition of {GROUPS} has no leader"))
}
