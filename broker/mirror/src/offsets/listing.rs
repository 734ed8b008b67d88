//! Lists the offsets that this cluster's groups have.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures_util::future::try_join_all;
use tidemark_controller::MirrorPhase;
use tidemark_node::coordinators::{topics::GROUPS, watch::led};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, Offset, TopicPartition,
    limits::REQUEST_PARTITIONS_MAX,
    messages::{ListMirrorOffsetsRequest, ListMirrorOffsetsResponse},
};

use super::COORDINATOR_TIMEOUT;
use crate::Mirrors;

/// Entries of one page, each with a group id of up to 1 KiB.
const PAGE_OFFSETS: usize = 2_000;

/// Partitions by group.
pub(crate) type Offsets = BTreeMap<String, Vec<TopicPartition>>;

/// A page of the offsets at this broker's coordinators.
pub(crate) async fn serve(
    mirrors: &Mirrors,
    request: ListMirrorOffsetsRequest,
) -> Result<ListMirrorOffsetsResponse, Failure> {
    let mut response = ListMirrorOffsetsResponse::default();
    let image = mirrors.node.image();
    response.is_below = !request.below.is_empty();
    if !response.is_below {
        image.require_mirror(&request.name)?;
    }
    let ListMirrorOffsetsRequest { name, after, below, .. } = request;
    let bounds = Arc::new(BTreeMap::from_iter(below));
    for partition in led(&mirrors.node, GROUPS) {
        let image = image.clone();
        let name = name.clone();
        let after = after.clone();
        let bounds = bounds.clone();
        let page = mirrors.coordinators.groups.visit(partition, move |machine| {
            let since_ms = |topic| {
                let state = image.mirrored(topic).filter(|state| state.mirror == name)?;
                (state.phase == MirrorPhase::Copying).then_some(state.since_ms)
            };
            let after = after.as_ref().map(|(group, id)| (group.as_str(), *id));
            if bounds.is_empty() {
                page(machine.state().replaceable_offsets(&since_ms, after))
            } else {
                page(machine.state().offsets_below(&bounds, after))
            }
        });
        response.offsets.extend(page.await?);
    }
    response.offsets.sort();
    response.has_more = response.offsets.len() > PAGE_OFFSETS;
    response.offsets.truncate(PAGE_OFFSETS);
    Ok(response)
}

fn page<'a>(all: impl Iterator<Item = (&'a str, TopicPartition)>) -> Vec<(String, TopicPartition)> {
    all.take(PAGE_OFFSETS + 1).map(|(group, id)| (group.to_owned(), id)).collect()
}

/// The offsets that a mirror may replace, as far as they are wanted.
pub(super) async fn replaceable(
    mirrors: &Mirrors,
    name: &str,
    is_wanted: impl Fn(&str, TopicPartition) -> bool,
) -> Result<Offsets, Failure> {
    ask_coordinators(mirrors, &ListMirrorOffsetsRequest::new(name.to_owned(), None), is_wanted)
        .await
}

/// The offsets below these bounds. Fails with `UnsupportedApi` if a coordinator runs 0.5.0.
pub(crate) async fn below(
    mirrors: &Mirrors,
    name: &str,
    bounds: &BTreeMap<TopicPartition, Offset>,
) -> Result<Offsets, Failure> {
    let bounds = Vec::from_iter(bounds.clone());
    let mut offsets = Offsets::new();
    for some in bounds.chunks(REQUEST_PARTITIONS_MAX) {
        let mut request = ListMirrorOffsetsRequest::new(name.to_owned(), None);
        request.below = some.to_vec();
        for (group, ids) in ask_coordinators(mirrors, &request, |_, _| true).await? {
            offsets.entry(group).or_default().extend(ids);
        }
    }
    Ok(offsets)
}

/// The groups of a partition of `__groups` without a leader are missing.
async fn ask_coordinators(
    mirrors: &Mirrors,
    first: &ListMirrorOffsetsRequest,
    is_wanted: impl Fn(&str, TopicPartition) -> bool,
) -> Result<Offsets, Failure> {
    let node = &mirrors.node;
    let ask = async |broker: BrokerId| {
        let mut found = Vec::new();
        let mut request = first.clone();
        loop {
            let page = if broker == node.id {
                serve(mirrors, request.clone()).await
            } else {
                node.control.peers().call(broker, &request, COORDINATOR_TIMEOUT).await
            }?;
            if !first.below.is_empty() && !page.is_below {
                let message = format!("broker {broker} runs an earlier release; upgrade it");
                return Err(Failure::new(ErrorCode::UnsupportedApi, message));
            }
            request.after = page.offsets.last().filter(|_| page.has_more).cloned();
            found.extend(page.offsets.into_iter().filter(|(group, id)| is_wanted(group, *id)));
            if request.after.is_none() {
                return Ok(found);
            }
        }
    };
    let leaders = || {
        let partitions =
            node.image().topic(GROUPS).map_or_default(|topic| topic.partitions.clone());
        partitions
            .iter()
            .map(|partition| (partition.leader, partition.leader_epoch))
            .collect::<Vec<_>>()
    };
    let before = leaders();
    let brokers: BTreeSet<_> = before.iter().filter_map(|(leader, _)| *leader).collect();
    let pages = try_join_all(brokers.into_iter().map(ask)).await?;
    if leaders() != before {
        return Err(Failure::new(ErrorCode::NotCoordinator, "a group coordinator has moved"));
    }
    let mut offsets = Offsets::new();
    for (group, id) in pages.into_iter().flatten() {
        offsets.entry(group).or_default().push(id);
    }
    Ok(offsets)
}
