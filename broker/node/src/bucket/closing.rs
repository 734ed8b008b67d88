//! Closes and uploads a topic before it is deleted, so that a restore returns every acknowledged record.
//!
//! The node that deletes it asks the leaders until all have uploaded their logs. Each request makes them refuse
//! records for a few seconds, so the topic opens again by itself if that node fails.
//!
//! Invariant: [`Closed`] is stored only if the topic was deleted with the same leaders, while all still refused
//! records, and after a catalog had named it.

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::join_all;
use tidemark_bucket::Closed;
use tidemark_controller::Topic;
use tidemark_partitions::{shard::Command, view::PartitionView};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, TopicId, TopicPartition,
    backoff::Schedule,
    messages::{ConsistentCutRequest, ConsistentCutResponse, CutPosition, CutStep},
};
use tokio::time::{Instant, sleep, timeout};

use super::BucketHandle;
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
    proof: Closed,
    opens_at: Instant,
}

/// Why a topic is not uploaded yet.
enum Obstacle {
    Transaction(String),
    Passing(String),
    Lasting(String),
}

/// The inner error says why the bucket does not have the whole topic. The outer one refuses the deletion, because a
/// transaction is still open at the deadline: the records behind it cannot be uploaded, and its timeout will end it.
pub async fn close(
    node: &Node,
    id: TopicId,
    deadline: Instant,
) -> Result<Result<Uploaded, String>, Failure> {
    let (index, mut attempts) = (node.image().metadata_index(), 0);
    let mut unblocked_at = Instant::now();
    loop {
        let image = node.image();
        let Some(topic) = image.topic_by_id(id) else {
            return Ok(Err("another request has deleted it meanwhile".to_owned()));
        };
        attempts += 1;
        let pause = PAUSES.step(attempts);
        let is_in_time = || Instant::now() + pause < deadline;
        match attempt(node, topic, index).await {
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
            Err(Obstacle::Passing(_))
                if is_in_time() && unblocked_at.elapsed() < UPLOAD_TIMEOUT => {}
            Err(Obstacle::Passing(why) | Obstacle::Lasting(why)) => return Ok(Err(why)),
        }
        sleep(pause).await;
    }
}

/// `index`: of metadata that has the topic.
async fn attempt(node: &Node, topic: &Topic, index: u64) -> Result<Uploaded, Obstacle> {
    let opens_at = Instant::now() + Duration::from_millis(CLOSED_MS.into());
    let leaders = topic.partitions.iter().filter_map(|partition| partition.leader);
    let nodes: BTreeSet<_> = leaders.chain(node.control.leader()).collect();
    let asking = nodes.into_iter().map(async |id| (id, ask(node, id, topic.id).await));
    let (mut ends, mut leaderships, mut is_cataloged) = (Vec::new(), 0, false);
    for (id, outcome) in join_all(asking).await {
        let response = outcome.map_err(|Failure { code, message }| {
            let why = format!("node {id}: {message}");
            match code {
                ErrorCode::ConcurrentTransactions => Obstacle::Transaction(why),
                _ if code.is_retriable() => Obstacle::Passing(why),
                _ => Obstacle::Lasting(format!(
                    "node {id} cannot close topics, as release 0.5.0 cannot: {message}"
                )),
            }
        })?;
        let positions = response
            .positions
            .ok_or_else(|| Obstacle::Passing(format!("broker {id} has not finished its upload")))?;
        ends.extend(positions.into_iter().map(|(partition, position)| (partition, position.end)));
        leaderships += response.digest;
        is_cataloged |= response.cataloged_index >= index;
    }
    if leaderships != topic.leaderships() {
        return Err(Obstacle::Passing("a partition has no leader".to_owned()));
    }
    if !is_cataloged && ends.iter().any(|(_, end)| *end > 0) {
        return Err(Obstacle::Passing("the bucket's catalog is behind".to_owned()));
    }
    ends.sort_unstable();
    let proof = Closed { ends: ends.into_iter().map(|(_, end)| end).collect() };
    Ok(Uploaded { id: topic.id, leaderships, proof, opens_at })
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

impl Uploaded {
    /// Stores the proof. Call it at once when the topic has been deleted with these leaderships.
    pub async fn record(self, node: &Node) -> Result<(), String> {
        if Instant::now() >= self.opens_at {
            return Err(
                "the controller took so long that it may have taken records again".to_owned()
            );
        }
        let is_empty = self.proof.ends.iter().all(|end| *end == 0);
        self.store(node).await.or_else(|why| if is_empty { Ok(()) } else { Err(why) })
    }

    async fn store(&self, node: &Node) -> Result<(), String> {
        if !handle(node).state().is_writable {
            return Err("the store has not passed its check".to_owned());
        }
        let storing = self.proof.store(&handle(node).bucket, &node.cluster_id, self.id);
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
    let count = node.image().topic_by_id(topic_id).map_or(0, |topic| topic.partition_count());
    let ids = (0..count).map(|partition| TopicPartition { topic_id, partition });
    let views: Vec<_> = ids.filter_map(|id| node.partitions.led(id)).collect();
    let until_ms = node.clock.monotonic_ms() + u64::from(limit_ms);
    for view in &views {
        view.close_until(until_ms);
    }
    handle.wake.notify_one();
    handle.wake_catalog.notify_one();
    // An append may be in progress.
    for shard in views.iter().map(|view| view.shard.index).collect::<BTreeSet<_>>() {
        node.shards[shard].ask(|reply| Command::Barrier { reply }).await?;
    }
    let (mut response, mut positions) = (ConsistentCutResponse::default(), Vec::new());
    for view in views {
        let Ok(epoch) = view.leader_epoch(None) else { continue };
        handle.observe(&view, &node.clock);
        let mut position = CutPosition::default();
        position.end = view.reader.log_end_offset();
        let copied_end = view.remote.lead(Some(epoch), |it| {
            it.source.as_ref().filter(|_| it.is_protected()).map(|source| source.manifest.end)
        });
        let is_uploaded = copied_end.flatten().unwrap_or(0) >= position.end;
        if !is_uploaded {
            explain_delay(&view)?;
        }
        positions.push(is_uploaded.then_some((view.id, position)));
        response.digest += u64::from(epoch) + 1;
    }
    response.positions = positions.into_iter().collect();
    response.cataloged_index = handle.state().cataloged.map_or(0, |(index, _)| index);
    Ok(response)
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
