//! Closes and uploads a topic before it is deleted, so that a restore returns every acknowledged record.
//!
//! The node that deletes it asks the leaders until all have uploaded their logs. Each request makes them refuse
//! records for a few seconds, so the topic opens again by itself if that node fails.
//!
//! Invariant: the topic's cut is stored only if the topic was deleted with the same leaders, while all still refused
//! records, and after a catalog had named it. The cut has all its records, and the offsets and schemas that were
//! committed before it was closed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use tidemark_bucket::consistent::ConsistentCut;
use tidemark_controller::{Image, Topic};
use tidemark_partitions::{remote::Source, shard::Command, view::PartitionView};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, Offset, TopicId, TopicPartition,
    backoff::Schedule,
    ids::{GROUPS_TOPIC, REGISTRY_TOPIC},
    messages::{ConsistentCutRequest, ConsistentCutResponse, CutPosition, CutStep},
};
use tokio::time::{Instant, sleep, timeout};

use super::{BucketHandle, is_copied};
use crate::Node;

/// For how long a request closes the topic. Its deletion has to be committed within that time.
const CLOSED_MS: u32 = 5_000;
/// How long a deletion waits for a store or a leader that fails.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(30);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The pauses between two requests.
const PAUSES: Schedule = Schedule::doubling(Duration::from_millis(10), Duration::from_millis(500));

/// A topic that is closed, and whole in the bucket.
#[derive(Debug)]
pub struct Uploaded {
    id: TopicId,
    /// See [`Topic::leaderships`].
    pub leaderships: u64,
    cut: ConsistentCut,
    opens_at: Instant,
}

/// Why a topic is not uploaded yet.
enum Obstacle {
    Transaction(String),
    /// The store or a leader is slow, or fails.
    Upload(String),
    OldRelease(String),
}

/// The inner error says why the bucket does not have the whole topic. The outer one refuses the deletion: because the
/// upload has failed, unless the caller `accepts_problem`, or because a transaction is still open at the deadline. The
/// records behind that cannot be uploaded, and its timeout will end it.
pub async fn close(
    node: &Node,
    id: TopicId,
    deadline: Instant,
    accepts_problem: bool,
) -> Result<Result<Uploaded, String>, Failure> {
    let index = node.image().metadata_index();
    let mut attempts = 0;
    let mut unblocked_at = Instant::now();
    let mut first_ends = BTreeMap::new();
    loop {
        let image = node.image();
        let Some(topic) = image.topic_by_id(id) else {
            return Ok(Err("another request has deleted it meanwhile".to_owned()));
        };
        attempts += 1;
        let pause = PAUSES.step(attempts);
        let is_in_time = || Instant::now() + pause < deadline;
        match attempt(node, &image, topic, index, &mut first_ends).await {
            Ok(uploaded) => return Ok(Ok(uploaded)),
            // Only its source can end a mirrored topic's transactions.
            Err(Obstacle::Transaction(why)) if image.mirrored(id).is_some() => return Ok(Err(why)),
            Err(Obstacle::Transaction(_)) if is_in_time() => unblocked_at = Instant::now(),
            Err(Obstacle::Transaction(why)) => {
                let message = format!(
                    "{why}, so the backup would lack the records behind it; nothing was deleted, so retry after \
                     its timeout, or see `tidemark txn list`"
                );
                return Err(Failure::new(ErrorCode::InvalidTransactionState, message));
            }
            Err(Obstacle::Upload(_)) if is_in_time() && unblocked_at.elapsed() < UPLOAD_TIMEOUT => {
            }
            Err(Obstacle::Upload(why)) if !accepts_problem => {
                let message = format!(
                    "the topic cannot be uploaded to the bucket ({why}); nothing was deleted, so see \
                     `tidemark bucket status`, or delete it without that upload with `tidemark topic delete`"
                );
                return Err(Failure::new(ErrorCode::StorageFailed, message));
            }
            Err(Obstacle::Upload(why) | Obstacle::OldRelease(why)) => return Ok(Err(why)),
        }
        sleep(pause).await;
    }
}

/// The logs that a restore of a topic reads besides the topic's own.
fn companions(image: &Image) -> impl Iterator<Item = &Topic> {
    let topics = [GROUPS_TOPIC, REGISTRY_TOPIC].into_iter().filter_map(|name| image.topic(name));
    topics.map(|topic| &**topic).filter(|topic| is_copied(topic))
}

fn partitions_of(topic: &Topic) -> impl Iterator<Item = TopicPartition> + use<> {
    let topic_id = topic.id;
    (0..topic.partition_count()).map(move |partition| TopicPartition { topic_id, partition })
}

/// The responses of the leaders and the active controller.
#[derive(Default)]
struct Reported {
    log_ends: BTreeMap<TopicPartition, Offset>,
    copied: BTreeMap<TopicPartition, CutPosition>,
    leaderships: u64,
    cataloged_index: u64,
    /// Why a node has not responded.
    failure: Option<String>,
}

impl Reported {
    async fn gather(node: &Node, image: &Image, topic: &Topic) -> Result<Self, Obstacle> {
        let partitions = companions(image).chain([topic]).flat_map(|it| it.partitions.iter());
        let leaders = partitions.filter_map(|partition| partition.leader);
        let nodes: BTreeSet<_> = leaders.chain(node.control.leader()).collect();
        let asking = nodes.into_iter().map(async |id| (id, ask(node, id, topic.id).await));
        let mut reported = Self::default();
        for (id, outcome) in join_all(asking).await {
            match outcome {
                Ok(response) => {
                    reported.log_ends.extend(response.log_ends);
                    reported.copied.extend(response.positions.into_iter().flatten());
                    reported.leaderships += response.digest;
                    reported.cataloged_index =
                        reported.cataloged_index.max(response.cataloged_index);
                }
                Err(Failure { code: ErrorCode::ConcurrentTransactions, message }) => {
                    return Err(Obstacle::Transaction(format!("node {id}: {message}")));
                }
                Err(Failure { code, message }) if code.is_retriable() => {
                    reported.failure = Some(format!("node {id}: {message}"));
                }
                Err(Failure { message, .. }) => {
                    return Err(Obstacle::OldRelease(format!(
                        "node {id} cannot close topics, as release 0.5.0 cannot: {message}"
                    )));
                }
            }
        }
        Ok(reported)
    }

    fn obstacle(&self, why: String) -> Obstacle {
        Obstacle::Upload(self.failure.clone().unwrap_or(why))
    }

    /// The positions of a topic, if the bucket reaches these ends.
    fn positions(
        &self,
        topic: &Topic,
        ends: &BTreeMap<TopicPartition, Offset>,
    ) -> Result<Vec<CutPosition>, Obstacle> {
        let position = |id: TopicPartition| {
            let name = || format!("{}/{}", topic.name, id.partition);
            match ends.get(&id).zip(self.copied.get(&id)) {
                Some((end, copied)) if copied.end >= *end => Ok(copied.clone()),
                Some(_) => Err(self.obstacle(format!("the upload of {} is not finished", name()))),
                None => Err(self.obstacle(format!("{} has no leader", name()))),
            }
        };
        partitions_of(topic).map(position).collect()
    }
}

/// Asks once whether the topic is uploaded. `index` is that of metadata which has the topic.
/// `first_ends` keeps where the logs of groups and schemas ended when they were first reported,
/// because those logs keep growing.
async fn attempt(
    node: &Node,
    image: &Image,
    topic: &Topic,
    index: u64,
    first_ends: &mut BTreeMap<TopicPartition, Offset>,
) -> Result<Uploaded, Obstacle> {
    let opens_at = Instant::now() + Duration::from_millis(CLOSED_MS.into());
    let mut cut = ConsistentCut { at_ms: node.clock.wall_ms(), ..ConsistentCut::default() };
    let reported = Reported::gather(node, image, topic).await?;
    for (id, end) in &reported.log_ends {
        first_ends.entry(*id).or_insert(*end);
    }
    let own = reported.positions(topic, &reported.log_ends)?;
    if reported.leaderships != topic.leaderships() {
        return Err(reported.obstacle("a leader has changed".to_owned()));
    }
    if own.iter().any(|position| position.end > 0) {
        if reported.cataloged_index < index {
            return Err(reported.obstacle("the bucket's catalog is behind".to_owned()));
        }
        for other in companions(image) {
            cut.topics.insert(other.id.to_string(), reported.positions(other, first_ends)?);
        }
    }
    cut.topics.insert(topic.id.to_string(), own);
    Ok(Uploaded { id: topic.id, leaderships: reported.leaderships, cut, opens_at })
}

async fn ask(node: &Node, id: BrokerId, topic: TopicId) -> Result<ConsistentCutResponse, Failure> {
    if id == node.id {
        let own = timeout(REQUEST_TIMEOUT, take_part(node, handle(node), topic, CLOSED_MS)).await;
        return own
            .unwrap_or_else(|_| Err(Failure::new(ErrorCode::Timeout, "it does not respond")));
    }
    let request = ConsistentCutRequest::new(0, CutStep::Close { topic, limit_ms: CLOSED_MS });
    node.control.peers().call(id, &request, REQUEST_TIMEOUT).await
}

fn handle(node: &Node) -> &BucketHandle {
    node.bucket.as_ref().expect("only a node with a bucket closes topics")
}

fn require_writable(handle: &BucketHandle) -> Result<(), &'static str> {
    handle.state().is_writable.ok_or("the store has not passed its check")
}

impl Uploaded {
    /// Stores the topic's cut. Call it as soon as the topic has been deleted with these
    /// leaderships.
    pub async fn record(self, node: &Node) -> Result<(), String> {
        if Instant::now() >= self.opens_at {
            return Err(
                "the controller took so long that it may have taken records again".to_owned()
            );
        }
        let is_empty = self.cut.topics.values().flatten().all(|position| position.end == 0);
        self.store(node).await.or_else(|why| if is_empty { Ok(()) } else { Err(why) })
    }

    async fn store(&self, node: &Node) -> Result<(), String> {
        require_writable(handle(node))?;
        let storing = self.cut.store_for_deleted(&handle(node).bucket, &node.cluster_id, self.id);
        let stored = timeout(REQUEST_TIMEOUT, storing).await;
        stored.map_err(|_elapsed| "the store does not respond")?.map_err(|error| error.to_string())
    }
}

/// Serves [`CutStep::Close`].
pub async fn take_part(
    node: &Node,
    handle: &BucketHandle,
    topic_id: TopicId,
    limit_ms: u32,
) -> Result<ConsistentCutResponse, Failure> {
    let image = node.image();
    let led = |topic: &Topic| partitions_of(topic).filter_map(|id| node.partitions.led(id));
    let views: Vec<_> = image.topic_by_id(topic_id).into_iter().flat_map(|it| led(it)).collect();
    let until_ms = node.clock.monotonic_ms() + u64::from(limit_ms);
    for view in &views {
        view.close_until(until_ms);
    }
    handle.wake_catalog.notify_one();
    // An append may be in progress.
    for shard in views.iter().map(|view| view.shard.index).collect::<BTreeSet<_>>() {
        node.shards[shard].ask(|reply| Command::Barrier { reply }).await?;
    }
    if views.iter().any(|view| view.reader.log_end_offset() > 0) {
        // After an upload to another store, the bucket may only seem to have the records. The error
        // is ignored, because a store that does not respond fails the upload anyway.
        drop(handle.suspend_if_replaced(&node.cluster_id).await);
        require_writable(handle).map_err(|why| Failure::new(ErrorCode::NotReady, why))?;
    }
    let mut response = ConsistentCutResponse::default();
    let mut positions = Vec::new();
    let mut delay = Ok(());
    for view in views.into_iter().chain(companions(&image).flat_map(led)) {
        let Ok(epoch) = view.leader_epoch(None) else { continue };
        let copied = begin_upload(node, handle, &view);
        let end = view.reader.log_end_offset();
        if view.id.topic_id == topic_id {
            response.digest += u64::from(epoch) + 1;
            delay =
                delay.and_then(|()| if copied.end < end { explain_delay(&view) } else { Ok(()) });
        }
        positions.push((view.id, copied));
        response.log_ends.push((view.id, end));
    }
    handle.wake.notify_one();
    response.positions = Some(positions);
    response.cataloged_index = handle.state().cataloged.map_or(0, |(index, _)| index);
    delay.map(|()| response)
}

/// Makes the upload of the whole log due. Returns what the bucket has of it.
fn begin_upload(node: &Node, handle: &BucketHandle, view: &Arc<PartitionView>) -> CutPosition {
    handle.observe(view, &node.clock);
    let start = view.log_start_offset();
    let end = view.reader.log_end_offset();
    let mut copied = CutPosition::default();
    view.remote.lead(None, |leadership| {
        leadership.awaited_end = end;
        if let Some(Source { manifest, .. }) =
            leadership.source.as_ref().filter(|_| leadership.is_protected())
        {
            copied.start = start.clamp(manifest.start, manifest.end);
            (copied.end, copied.manifest) = (manifest.end, manifest.number);
        }
    });
    copied
}

/// Fails if there is a known reason why the bucket lacks records of the partition.
fn explain_delay(view: &PartitionView) -> Result<(), Failure> {
    if let Some(problem) = view.remote.lead(None, |it| it.problem.clone()).flatten() {
        return Err(Failure::new(ErrorCode::NotReady, problem));
    }
    if view.last_stable_offset() < view.high_watermark() {
        let message = format!("a transaction is open in {}", view.name());
        return Err(Failure::new(ErrorCode::ConcurrentTransactions, message));
    }
    Ok(())
}
