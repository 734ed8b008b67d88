//! Takes consistent cuts: states that a crash of the whole cluster could have left.
//!
//! Clients carry causality between partitions, so no clock and no message of the brokers can order their
//! records. Instead, all brokers stop appending for one round trip. These are the invariants:
//!
//! 1. All shards are paused at one moment, so every record of a cut was appended before every other.
//! 2. A transaction counts as committed if and only if its coordinator had decided that during the pause, and
//!    the decision is durable. All its records are then in the cut, and otherwise none of its markers is.
//! 3. A cut is stored only when the bucket has all of it, with no change of a leader since the pause.
//!
//! This file is the active controller's side, and [`participant`] is a broker's side.

mod participant;

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use futures_util::{FutureExt as _, StreamExt as _, stream};
use tidemark_bucket::{
    BucketError,
    consistent::{ConsistentCut, ConsistentCutWriter, CutMetadata},
};
use tidemark_controller::{Image, Topic};
use tidemark_node::{
    bucket::{CutStatus, Timing, is_copied, is_copyable, millis},
    coordinators::{Coordinators, topics::TRANSACTIONS},
};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, TopicId, TopicPartition,
    messages::{ConsistentCutRequest, ConsistentCutResponse, CutPosition, CutStep},
};
use tidemark_runtime::long_scan::long_scan;
use tidemark_tiering::schedule::{self, Attempt, Schedule};
use tokio::{sync::watch, time::sleep};

pub(crate) use self::participant::take_part;
use crate::{
    Context,
    catalog::{committed_image, cut_metadata, is_in_charge},
    poll::{Digests, digests, running},
};

const STEP_TIMEOUT: Duration = Duration::from_secs(3);
/// The first and the longest interval at which brokers are asked whether the bucket has the cut.
const COLLECT_INTERVAL_MIN: Duration = Duration::from_millis(20);
const COLLECT_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// A replaced cut is kept at least this long.
const KEPT_MIN: Duration = Duration::from_mins(10);
/// An idle cluster repeats its cut no more often than this, unless an operator waits.
const REPETITION_INTERVAL_MIN: Duration = Duration::from_secs(5);

/// A round of the catalog that has succeeded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Round {
    pub(super) began: Instant,
    /// Whether the round's metadata was current, and all leaders were ready.
    pub(super) is_complete: bool,
    pub(super) catalog_index: u64,
}

/// The last round. `None`: this node is not the active controller's.
pub(super) type Rounds = watch::Receiver<Option<Round>>;

/// The metadata that a cut depends on.
#[derive(PartialEq, Eq)]
struct Scope {
    digests: Digests,
    topics: Vec<TopicId>,
}

/// The last cut that this node has stored, to tell whether anything has changed since.
struct Stored {
    /// The id of the attempt that took the cut.
    id: u64,
    scope: Scope,
    cut: ConsistentCut,
    /// Every broker's clock had reached the cut's time by then.
    taken_at: Instant,
}

struct Taker<'a> {
    context: Context<'a>,
    coordinators: &'a Coordinators,
    rounds: Rounds,
    writer: ConsistentCutWriter,
    stored: Option<Stored>,
    /// How long the attempt in progress has paused appends.
    paused: Duration,
}

/// Takes a cut after rounds of the catalog, because a complete round shows that all leaders are
/// ready.
pub(crate) async fn run(context: Context<'_>, coordinators: &Coordinators, rounds: Rounds) {
    let Context { node, handle } = context;
    let Timing { keep_deleted, grace, .. } = handle.timing;
    let writer =
        || ConsistentCutWriter::new(&node.cluster_id, keep_deleted.max(grace).max(KEPT_MIN), grace);
    let mut taker = Taker {
        context,
        coordinators,
        rounds,
        writer: writer(),
        stored: None,
        paused: Duration::ZERO,
    };
    // The next round may come this much later.
    let interval = handle.timing.upload.saturating_sub(handle.timing.commit);
    let mut schedule = Schedule::new(interval, handle.timing.commit);
    let mut has_inherited = false;
    while taker.rounds.changed().await.is_ok() {
        let Some(round) = *taker.rounds.borrow_and_update() else {
            (schedule, taker.stored) = (Schedule::new(interval, handle.timing.commit), None);
            taker.writer = writer();
            handle.state().cut_problem = None;
            has_inherited = false;
            continue;
        };
        // After a failure, the next round tries again.
        has_inherited = has_inherited || Box::pin(inherit(context)).await.is_ok();
        let began = node.clock.now();
        let is_awaited = {
            let state = handle.state();
            state.awaits_check(state.cut_checked, began)
        };
        if !round.is_complete || !(is_awaited || schedule.is_due(began)) {
            continue;
        }
        taker.paused = Duration::ZERO;
        let outcome = Box::pin(taker.attempt(round, is_awaited)).await;
        let attempt =
            Attempt { began, paused: taker.paused, has_succeeded: outcome.is_ok(), is_awaited };
        let mut state = handle.state();
        if schedule.end(attempt) {
            state.cut_checked = Some(began);
        }
        if let Some(stored) = taker.stored.as_ref().filter(|_| outcome.is_ok()) {
            state.cut = Some(CutStatus { current_at: began, is_stored: true, inherited_ms: None });
            state.cut_ms = state.cut_ms.max(stored.cut.at_ms);
        }
        state.cut_problem = outcome.err();
    }
}

/// Looks up the newest stored cut, which a restore gives until this node has taken one.
async fn inherit(Context { node, handle }: Context<'_>) -> Result<(), BucketError> {
    let newest = ConsistentCut::newest(&handle.bucket, &node.cluster_id, None).await?;
    if let Some(status) = &mut handle.state().cut {
        status.inherited_ms = newest.document.map(|(cut, _)| cut.at_ms);
    }
    Ok(())
}

/// Whether a cut needs the topic's leaders.
fn takes_part(topic: &Topic) -> bool {
    is_copied(topic) || &*topic.name == TRANSACTIONS
}

impl Scope {
    fn of(image: &Image) -> Self {
        let digests = long_scan(image.topic_count(), || digests(image, takes_part));
        Self { digests, topics: image.topics_by_id().map(|topic| topic.id).collect() }
    }
}

type Responses = Vec<(BrokerId, ConsistentCutResponse)>;

impl Taker<'_> {
    /// Stores a cut, without a pause if the last one is still current. The error says why it cannot.
    async fn attempt(&mut self, round: Round, is_awaited: bool) -> Result<(), String> {
        let Context { node, handle } = self.context;
        let image = committed_image(node).await.ok_or("this node is stopping")?;
        let expected = Scope::of(&image);
        let began = node.clock.now();
        let last = self.stored.as_ref().filter(|it| it.scope == expected).map(|it| it.id);
        let prepared = self.ask_all(&image, last.unwrap_or(0), CutStep::Prepare).await?;
        require_all(&expected.digests, &prepared)?;
        if last.is_some() && prepared.iter().all(|(_, it)| it.is_unchanged) {
            self.require_leaders(&image)?;
            let metadata = cut_metadata(self.context, &image, round.catalog_index);
            return self.repeat(began, metadata, is_awaited).await;
        }
        let round_trip = node.clock.since(began);
        let limit = schedule::pause_limit(round_trip).ok_or_else(|| {
            format!("a broker took {round_trip:.1?} to respond, and writes would wait as long")
        })?;
        let id = node.tasks.random_seed();
        let paused = self.pause(&image, id, limit).await?;
        let taken_at = node.clock.now();
        require_all(&expected.digests, &paused)?;
        let later = committed_image(node).await.ok_or("this node is stopping")?;
        if Scope::of(&later).digests != expected.digests {
            return Err("a topic or a leader has changed during the last attempt".to_owned());
        }
        let at_ms = paused.iter().map(|(_, it)| it.wall_ms).min().unwrap_or(0) - 1;
        let mut cut = ConsistentCut { at_ms, ..ConsistentCut::default() };
        cut.committing.extend(paused.iter().flat_map(|(_, it)| &it.committing));
        let mut positions = self.collect(&image, id).await?;
        for topic in image.topics().filter(|topic| is_copyable(&topic.name)) {
            let count = if is_copied(topic) { topic.partition_count() } else { 0 };
            let ids = (0..count).map(|partition| TopicPartition { topic_id: topic.id, partition });
            let all: Option<_> = ids.map(|id| positions.remove(&id)).collect();
            let all = all.ok_or("a leader has abandoned the last attempt")?;
            cut.topics.insert(topic.id.to_string(), all);
        }
        cut.metadata =
            Some(cut_metadata(self.context, &image, self.await_round().await?.catalog_index));
        self.require_leaders(&image)?;
        cut.number = self.writer.store(&handle.bucket, &cut).await.map_err(|it| it.to_string())?;
        self.stored = Some(Stored { id, scope: expected, cut, taken_at });
        Ok(())
    }

    /// Stores the last cut with the time up to which nothing has changed. A restore could otherwise not tell an idle
    /// cluster from one that failed to take cuts.
    async fn repeat(
        &mut self,
        unchanged_at: Instant,
        metadata: CutMetadata,
        is_awaited: bool,
    ) -> Result<(), String> {
        let stored = self.stored.as_mut().expect("the brokers have compared with it");
        let passed = unchanged_at.saturating_duration_since(stored.taken_at);
        let is_same = stored.cut.metadata.as_ref().is_some_and(|it| it.has_settings_of(&metadata));
        if passed < REPETITION_INTERVAL_MIN && is_same && !is_awaited {
            return Ok(());
        }
        let mut cut = ConsistentCut { metadata: Some(metadata), ..stored.cut.clone() };
        (cut.at_ms, cut.repeats) = (cut.at_ms + millis(passed), Some(cut.identity()));
        self.writer.store(&self.context.handle.bucket, &cut).await.map_err(|it| it.to_string())?;
        (stored.cut, stored.taken_at) = (cut, unchanged_at);
        Ok(())
    }

    /// Pauses all brokers at once, and returns their responses if every pause has lasted until the last began.
    async fn pause(
        &mut self,
        image: &Image,
        id: u64,
        limit: Duration,
    ) -> Result<Responses, String> {
        let clock = &self.context.node.clock;
        let limit_ms = limit.as_millis();
        let step =
            CutStep::Pause { limit_ms: limit_ms.try_into().expect("it is a second at most") };
        let began = clock.now();
        let paused = self.ask_all(image, id, step).await;
        self.paused = clock.since(began).clamp(Duration::from_nanos(1), limit);
        let resumed = self.ask_all(image, id, CutStep::Resume).await;
        self.context.handle.state().cut_pause = self.paused;
        paused.and_then(|responses| resumed.map(|_| responses))
    }

    /// Waits until the bucket reaches the positions of all leaders, and returns them.
    async fn collect(
        &self,
        image: &Image,
        id: u64,
    ) -> Result<BTreeMap<TopicPartition, CutPosition>, String> {
        let mut positions = BTreeMap::new();
        for broker in running(image) {
            let mut after = None;
            let mut interval = COLLECT_INTERVAL_MIN;
            loop {
                self.require_leaders(image)?;
                let request = ConsistentCutRequest::new(id, CutStep::Collect { after });
                match self.ask(broker, request).await?.positions {
                    Some(page) if page.is_empty() => break,
                    Some(page) => {
                        after = page.last().map(|(id, _)| *id);
                        positions.extend(page);
                    }
                    // An open transaction can delay the upload for minutes.
                    None => {
                        sleep(interval).await;
                        interval = (interval * 2).min(COLLECT_INTERVAL_MAX);
                    }
                }
            }
        }
        Ok(positions)
    }

    /// A complete round shows that the catalog has the cut's topics, and that all leaders use this store.
    async fn await_round(&mut self) -> Result<Round, String> {
        let Context { node, handle } = self.context;
        let asked = node.clock.now();
        handle.wake_catalog.notify_one();
        let next = self.rounds.wait_for(|round| round.is_none_or(|it| it.began >= asked)).await;
        let complete = next.ok().and_then(|round| *round).filter(|round| round.is_complete);
        complete.ok_or_else(|| "a leader has not confirmed its backup".to_owned())
    }

    /// Fails if a partition of the cut has had another leader since, or is no longer copied.
    fn require_leaders(&self, then: &Image) -> Result<(), String> {
        let now = self.context.node.image();
        let is_same = |before: &Topic| {
            now.topic_by_id(before.id).is_some_and(|topic| {
                let mut pairs = before.partitions.iter().zip(topic.partitions.iter());
                is_copied(topic) && pairs.all(|(one, other)| one.leader_epoch == other.leader_epoch)
            })
        };
        let are_same = now.metadata_index() == then.metadata_index()
            || long_scan(then.topic_count(), || {
                then.topics().all(|topic| !is_copied(topic) || is_same(topic))
            });
        if are_same && is_in_charge(self.context.node) {
            return Ok(());
        }
        Err("a topic or a leader has changed during the last attempt".to_owned())
    }

    /// Sends a step to all running brokers at the same time, and waits for all responses even if
    /// one fails.
    async fn ask_all(&self, image: &Image, id: u64, step: CutStep) -> Result<Responses, String> {
        let brokers = running(image);
        let request = ConsistentCutRequest::new(id, step);
        let count = brokers.len().max(1);
        let ask = |broker| async move { Ok((broker, self.ask(broker, request).await?)) }.boxed();
        let outcomes: Vec<_> =
            stream::iter(brokers).map(ask).buffered(count).collect().boxed().await;
        outcomes.into_iter().collect()
    }

    async fn ask(
        &self,
        broker: BrokerId,
        request: ConsistentCutRequest,
    ) -> Result<ConsistentCutResponse, String> {
        let node = self.context.node;
        let outcome = if broker == node.id {
            let own = tokio::time::timeout(STEP_TIMEOUT, take_part(self.coordinators, request));
            own.await
                .unwrap_or_else(|_| Err(Failure::new(ErrorCode::Timeout, "it does not respond")))
        } else {
            node.control.peers().call(broker, &request, STEP_TIMEOUT).await
        };
        outcome.map_err(|failure| format!("broker {broker}: {}", failure.message))
    }
}

/// Fails unless each broker reports exactly the leaderships that the metadata gives it.
fn require_all(expected: &Digests, responses: &Responses) -> Result<(), String> {
    let digest_of = |id| expected.get(&Some(id)).copied().unwrap_or(0);
    if let Some((id, _)) = responses.iter().find(|(id, it)| it.digest != digest_of(*id)) {
        return Err(format!("a partition that broker {id} leads is damaged, or is not ready yet"));
    }
    let has_responded = |leader: &Option<_>| responses.iter().any(|(id, _)| Some(*id) == *leader);
    if expected.keys().all(has_responded) {
        Ok(())
    } else {
        Err("a partition has no leader".to_owned())
    }
}
