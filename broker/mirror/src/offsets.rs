//! Copies the committed offsets of the source's groups.

pub(crate) mod listing;
pub(crate) mod log_starts;
mod reading;
pub(crate) mod removed;
mod wait;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::future::{join_all, try_join_all};
use tidemark_controller::{Image, MirrorPhase, names::quote};
use tidemark_coordinator::groups::{GroupResponse, MirrorOffsets};
use tidemark_mirror_core::{
    kafka::{Limit, ListGroups, OffsetFetch, Wanted, code},
    rights::Right,
    verdict::{Finding, Kind},
};
use tidemark_node::coordinators::{
    groups::GroupCall,
    topics::{GROUPS, partition_of},
};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, LeaderEpoch, Offset, TopicPartition,
    limits::REQUEST_PARTITIONS_MAX,
    messages::{
        CopyProgress, GroupPatterns, MirrorOffsetsRequest, MirrorOffsetsResponse, OffsetToCommit,
    },
};
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::{reading::Reading, wait::Wait};
use self::{
    reading::{Commits, Keys, Unread, capped},
    wait::Backlog,
};
use crate::{
    Mirrors,
    client::{Client, copied_partitions},
    connection::PIPELINED_MAX,
    lock,
    progress::gather,
    some_of,
    supervisor::supervisor,
};

const RECORDS_PAUSE: Duration = Duration::from_millis(200);
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(10);
/// The size of one request to a coordinator, and of an offset in it without its metadata.
const REQUEST_BYTES: usize = 300 << 10;
const OFFSET_BYTES: usize = 40;
/// Most offsets of one reading, at about 100 bytes each.
const READING_BYTES_MAX: usize = 256 << 20;

pub(super) async fn read<K: Clone>(
    mirrors: &Mirrors,
    client: &mut Client,
    partitions: &[(K, i32, Wanted)],
    patterns: &GroupPatterns,
    requires_stable: bool,
) -> Result<Reading<K>, String> {
    let mut keys = Keys::new();
    for (key, _, wanted) in partitions {
        keys.entry(&wanted.topic).or_default().insert(wanted.partition, key);
    }
    let mut reading = Reading::new(mirrors.readings.fetch_add(1, Ordering::Relaxed));
    let mut failed = BTreeMap::<Unread, BTreeSet<String>>::new();
    let mut bytes = 0;
    let mut answered = BTreeSet::new();
    for broker in client.brokers() {
        let mut listed = client.call(broker, ListGroups).await?;
        listed.retain(|it| it.protocol_type != "share" && patterns.includes(&it.name));
        for some in listed.chunks(PIPELINED_MAX) {
            let calls: Vec<_> =
                some.iter().map(|group| OffsetFetch::new(&group.name, requires_stable)).collect();
            for (group, topics) in some.iter().zip(client.call_all(broker, &calls).await?) {
                if topics.is_ok() && !answered.insert(group.name.clone()) {
                    client.distrust_metadata();
                    return Err(format!(
                        "two brokers of the source coordinate group {}; if that lasts, stop the one \
                         that is cut off from its cluster",
                        quote(&group.name)
                    ));
                }
                if topics.as_ref().is_err_and(|it| *it == code::GROUP_AUTHORIZATION_FAILED) {
                    client.missing_rights.add(Right::DescribeGroup, &group.name);
                }
                match reading.add(group, topics, &keys) {
                    Ok(added) => bytes += added,
                    Err(why) => drop(failed.entry(why).or_default().insert(quote(&group.name))),
                }
            }
            if bytes > READING_BYTES_MAX {
                return Err("the source has too many group offsets; use several mirrors".to_owned());
            }
        }
    }
    reading.problems = failed.into_iter().map(|(why, groups)| why.finding(groups)).collect();
    Ok(reading)
}

/// One round. Offsets are stored once the copy has decided all records that the source had when they
/// were read, so that an application's input position is never ahead of its output.
pub(super) async fn copy(
    mirrors: &Mirrors,
    name: &str,
    client: &mut Client,
    epoch: LeaderEpoch,
) -> Result<Vec<Finding>, String> {
    let image = mirrors.node.image();
    let began = Instant::now();
    let copying = image.topics_of_mirror(name).filter(|(_, it)| it.phase == MirrorPhase::Copying);
    let partitions = copied_partitions(&image, &Arc::clone(&client.cluster), copying);
    let patterns = &image.require_mirror(name).map_err(|failure| failure.message)?.config.groups;
    let mut reading = read(mirrors, client, &partitions, patterns, false).await?;
    let mut findings = reading.problems.clone();
    let waited_for = if reading.groups.is_empty() { &[][..] } else { &partitions };
    let ends = client.limits(waited_for, Limit::HighWatermark).await?;
    let ends = ends.into_iter().filter_map(|(id, end)| Some((id, end.ok()?))).collect();
    let progress = await_records(mirrors, name, &ends).await;
    let unread = removed::find(mirrors, name, client, &mut reading, &partitions, &progress).await;
    // A failure to remove offsets does not delay the others.
    let unread = unread.unwrap_or_else(Some);
    let unread = unread.filter(|_| findings.is_empty());
    findings.extend(unread.map(|it| Kind::Caveat.of_mirror(it)));
    findings.extend(store(mirrors, name, epoch, reading, &progress).await?);
    lock(&mirrors.state(name).report).offsets_read_at = Some(began);
    Ok(findings)
}

/// Waits until the copy is decided up to these ends, or for a minute.
async fn await_records(
    mirrors: &Mirrors,
    name: &str,
    ends: &BTreeMap<TopicPartition, Offset>,
) -> BTreeMap<TopicPartition, CopyProgress> {
    let began = Instant::now();
    let state = mirrors.state(name);
    loop {
        let progress = gather(mirrors, name).await.partitions;
        let image = mirrors.node.image();
        let copied = ends.iter().filter(|(id, _)| {
            image.mirrored(id.topic_id).is_some() && image.halted(**id).is_none()
        });
        let backlog = Backlog::of(copied, &progress);
        let name = |id: &TopicPartition| {
            Some(format!("{}/{}", image.topic_by_id(id.topic_id)?.name, id.partition))
        };
        if lock(&state.report).offsets_wait.is_over(backlog, began.elapsed(), name) {
            return progress;
        }
        sleep(RECORDS_PAUSE).await;
    }
}

/// Stores a reading. Returns a warning if groups have their own offsets.
pub(super) async fn store(
    mirrors: &Mirrors,
    name: &str,
    epoch: LeaderEpoch,
    reading: Reading<TopicPartition>,
    progress: &BTreeMap<TopicPartition, CopyProgress>,
) -> Result<Option<Finding>, String> {
    let sequence = (epoch, reading.number);
    let index = mirrors.node.image().metadata_index();
    let empty = MirrorOffsetsRequest::new(name.to_owned(), sequence, index, Vec::new());
    let local = send(mirrors, &empty, capped(reading.groups, progress), reading.removed).await;
    let local = local.map_err(|failure| format!("cannot store group offsets: {failure}"))?;
    Ok((!local.is_empty()).then(|| {
        Kind::Caveat.of_mirror(format!(
            "these groups are used here, and keep offsets that differ from the source's; \
             `tidemark group delete` replaces them with the source's: {}",
            some_of(local.iter().map(|group| quote(group)))
        ))
    }))
}

/// Names the groups that may keep their own offsets if a reading of these partitions is stored.
pub(super) async fn preview(
    mirrors: &Mirrors,
    name: &str,
    reading: Reading<TopicPartition>,
    partitions: &[(TopicPartition, i32, Wanted)],
) -> Result<Option<Finding>, String> {
    let failed = |failure| format!("cannot list the group offsets: {failure}");
    let bounds = partitions.iter().map(|(id, ..)| (*id, Offset::MAX)).collect();
    let all = match listing::below(mirrors, name, &bounds).await {
        Err(failure) if failure.code == ErrorCode::UnsupportedApi => listing::Offsets::new(),
        all => all.map_err(failed)?,
    };
    // With the listings in this order, an offset that is copied meanwhile is not taken for one that
    // the group has committed here.
    let is_chosen = |_: &str, id| bounds.contains_key(&id);
    let replaceable = listing::replaceable(mirrors, name, is_chosen).await.map_err(failed)?;
    let own = all
        .into_iter()
        .filter(|(group, ids)| replaceable.get(group).map_or(0, Vec::len) < ids.len());
    let absent = reading.removed.into_iter().map(|(group, _)| group);
    let groups: BTreeSet<_> = own.map(|(group, _)| group).chain(absent).collect();
    Ok((!groups.is_empty()).then(|| {
        Kind::Caveat.of_mirror(format!(
            "these groups keep the offsets that they have committed here; `tidemark group delete` replaces \
             them with the source's: {}",
            some_of(groups.iter().map(|group| quote(group)))
        ))
    }))
}

/// Passes offsets to their coordinators, in requests like `empty`. Returns the groups that keep their own.
async fn send(
    mirrors: &Mirrors,
    empty: &MirrorOffsetsRequest,
    commits: Commits,
    removed: Vec<(String, TopicPartition)>,
) -> Result<BTreeSet<String>, Failure> {
    let node = &mirrors.node;
    let image = mirrors.node.image();
    let mut requests = BTreeMap::new();
    for (group, offsets) in commits {
        let mut name_bytes = group.len();
        for offset in offsets {
            let bytes = OFFSET_BYTES + offset.metadata.len() + std::mem::take(&mut name_bytes);
            let request = request_for(&image, &mut requests, empty, &group, bytes)?;
            if request.groups.last().is_none_or(|(last, _)| *last != group) {
                request.groups.push((group.clone(), Vec::new()));
            }
            request.groups.last_mut().expect("one was pushed").1.push(offset);
        }
    }
    for (group, partition) in removed {
        let bytes = OFFSET_BYTES + group.len();
        request_for(&image, &mut requests, empty, &group, bytes)?.removed.push((group, partition));
    }
    let send = async |(broker, requests): (BrokerId, Requests)| {
        let mut local = Vec::new();
        for (_, request) in requests {
            let response = if broker == node.id {
                receive(mirrors, request).await?
            } else {
                node.control.peers().call(broker, &request, COORDINATOR_TIMEOUT).await?
            };
            local.extend(response.local_groups);
        }
        Ok::<_, Failure>(local)
    };
    Ok(try_join_all(requests.into_iter().map(send)).await?.into_iter().flatten().collect())
}

/// The requests to one broker, each with its size.
type Requests = Vec<(usize, MirrorOffsetsRequest)>;

/// A request to the group's coordinator that has room for `bytes` more.
fn request_for<'a>(
    image: &Image,
    requests: &'a mut BTreeMap<BrokerId, Requests>,
    empty: &MirrorOffsetsRequest,
    group: &str,
    bytes: usize,
) -> Result<&'a mut MirrorOffsetsRequest, Failure> {
    // A group's coordinator is found like a mirror's supervisor.
    let (broker, _) = supervisor(image, group).ok_or_else(|| {
        Failure::new(ErrorCode::NotCoordinator, "a group has no coordinator here")
    })?;
    let requests = requests.entry(broker).or_default();
    if requests.last().is_none_or(|(size, _)| *size >= REQUEST_BYTES) {
        requests.push((0, empty.clone()));
    }
    let (size, request) = requests.last_mut().expect("one was pushed");
    *size += bytes;
    Ok(request)
}

/// Passes offsets to this broker's coordinators, unless a later reading has reached them.
pub(crate) async fn receive(
    mirrors: &Mirrors,
    request: MirrorOffsetsRequest,
) -> Result<MirrorOffsetsResponse, Failure> {
    const { assert!(REQUEST_BYTES / OFFSET_BYTES < REQUEST_PARTITIONS_MAX) };
    let MirrorOffsetsRequest {
        name, sequence, metadata_index, groups, removed, is_promoting, ..
    } = request;
    let storing = async {
        mirrors.node.image_from(metadata_index).await?.require_mirror(&name)?;
        let state = mirrors.state(&name);
        let mut newest = state.newest_reading.lock().await;
        let mut answers = Vec::new();
        let image = mirrors.node.image();
        let is_current = supervisor(&image, &name).is_some_and(|(_, epoch)| epoch == sequence.0);
        let Some(topic) = image.topic(GROUPS).filter(|_| is_current && sequence >= *newest) else {
            return Err(Failure::new(ErrorCode::StaleRequest, "newer offsets have been stored"));
        };
        *newest = sequence;
        let phase = if is_promoting { MirrorPhase::Promoting } else { MirrorPhase::Copying };
        let since_ms = |id: TopicPartition| {
            let state = image.mirrored(id.topic_id).filter(|state| state.mirror == name)?;
            (state.phase == phase).then_some(state.since_ms)
        };
        let since = |one: OffsetToCommit| since_ms(one.partition).map(|ms| (one, ms));
        let stored = groups.into_iter().map(|(group, offsets)| {
            MirrorOffsets::new(group, offsets.into_iter().filter_map(since).collect())
        });
        let mut calls: Vec<_> = stored.collect();
        for (group, id) in removed {
            let Some(since_ms) = since_ms(id) else { continue };
            if calls.last().is_none_or(|last| last.group != group) {
                calls.push(MirrorOffsets::new(group, Vec::new()));
            }
            let call = calls.last_mut().expect("one was pushed");
            call.removed.push(id);
            call.removed_since_ms = call.removed_since_ms.min(since_ms);
        }
        for offsets in calls {
            let group = offsets.group.clone();
            let asked = mirrors
                .coordinators
                .groups
                .begin(partition_of(topic, &group), GroupCall::Mirror(offsets));
            let answer = asked.await;
            answers.push(async move { (group, answer.await) });
        }
        drop(newest);
        let mut response = MirrorOffsetsResponse::default();
        for (group, answer) in join_all(answers).await {
            let GroupResponse::CommitOffsets(outcomes) = answer? else { continue };
            let (own, other): (Vec<_>, Vec<_>) = outcomes
                .into_iter()
                .filter_map(Result::err)
                .partition(|code| *code == ErrorCode::GroupNotEmpty);
            if let Some(code) = other.first() {
                return Err(Failure::new(
                    *code,
                    format!("group {} refuses an offset", quote(&group)),
                ));
            }
            response.local_groups.extend((!own.is_empty()).then_some(group));
        }
        Ok(response)
    };
    let late = |_| Err(Failure::new(ErrorCode::Timeout, "a group coordinator has not responded"));
    timeout(COORDINATOR_TIMEOUT, storing).await.unwrap_or_else(late)
}
