//! On the active controller's node: asks all brokers how far they have copied, and writes the cut.
//!
//! Brokers report how old their uncopied records are, so the recovery point depends on no clock but
//! this one. The cut is earlier by the difference between the clocks, because brokers date commits and
//! trims with their own.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use futures_util::{FutureExt as _, StreamExt as _, stream};
use tidemark_bucket::{BackupKey, BucketError, Catalog, CatalogTopic, Cut, CutWriter};
use tidemark_controller::{Image, Topic};
use tidemark_node::bucket::{CutStatus, is_copied};
use tidemark_protocol::{
    BrokerId, Failure, TimestampMs, TopicPartition,
    messages::{BackupProgressRequest, BackupProgressResponse, RecordTrimsRequest},
};
use tidemark_runtime::long_scan::long_scan;
use tidemark_tiering::rounds::{self, Rounds};
use tokio::sync::oneshot;

use crate::{Context, progress};

const POLL_TIMEOUT: Duration = Duration::from_secs(3);
const POLLS_IN_FLIGHT: usize = 30;
/// Up to this many partitions, the cut has the numbers of their manifests.
const NUMBERED_MAX: u32 = 10_000;
/// Longest wait for the cut to pass the last change in an idle cluster.
const CATCH_UP_MAX_MS: i64 = 1_000;

/// The metadata of a round, its catalog, and when the round began on both clocks.
#[derive(Clone, Copy)]
pub(super) struct Round<'a> {
    pub(super) image: &'a Image,
    /// Whether a majority has confirmed that no other metadata was committed before the round began.
    pub(super) is_current: bool,
    pub(super) catalog: &'a Catalog,
    pub(super) began: Instant,
    pub(super) began_ms: TimestampMs,
}

pub(super) struct Cutter {
    writer: CutWriter,
    /// `None` if the next cut is due.
    written_at: Option<Instant>,
    /// The cut, or a later time if nothing has changed since.
    effective_ms: TimestampMs,
    rounds: Rounds,
    is_outdated: bool,
    was_lost: bool,
    /// Whether the responses of the last round vouch for every partition.
    pub(super) is_complete: bool,
}

/// The responses of all brokers in one round.
#[derive(Default)]
struct Poll {
    responses: Vec<BackupProgressResponse>,
    /// Whether they cover every partition of the committed metadata.
    is_complete: bool,
    skew_ms: i64,
}

impl Cutter {
    pub(super) async fn take_over(
        Context { node, handle }: Context<'_>,
        catalog: &Catalog,
    ) -> Result<Self, BucketError> {
        let mut writer = CutWriter::take_over(&handle.bucket, &node.cluster_id).await?;
        // An earlier release has kept the backup since that cut was written.
        if catalog.lag_ms.is_none() && writer.cut().at_ms.is_some() {
            writer.commit(Cut::default()).await?;
        }
        let (effective_ms, written_at) = (writer.cut().at_ms.unwrap_or(0), Some(node.clock.now()));
        Ok(Self {
            writer,
            written_at,
            effective_ms,
            rounds: Rounds::default(),
            is_outdated: false,
            was_lost: false,
            is_complete: false,
        })
    }

    /// Whether a broker has found the bucket ahead of it.
    pub(super) fn is_outdated(&self) -> bool {
        self.is_outdated
    }

    /// The cut, or a later time if nothing has changed since.
    pub(super) fn effective_ms(&self) -> TimestampMs {
        self.effective_ms
    }

    /// The cut that is in the bucket.
    pub(super) fn stored(&self) -> &Cut {
        self.writer.cut()
    }

    /// Makes the next round write a cut, even if nothing has changed.
    pub(super) fn renew(&mut self) {
        self.written_at = None;
    }

    /// Whether the bucket has lost the cut since the last call, and so perhaps the catalog too.
    pub(super) fn take_loss(&mut self) -> bool {
        std::mem::take(&mut self.was_lost)
    }

    /// Writes the next cut with these trims, if it differs. Unless `is_last`, it may instead return a
    /// pause after which the cut would cover the last change too.
    pub(super) async fn advance(
        &mut self,
        context: Context<'_>,
        Round { image, is_current, catalog, began, began_ms }: Round<'_>,
        trims: &[(RecordTrimsRequest, oneshot::Sender<()>)],
        is_last: bool,
    ) -> Result<Option<Duration>, BucketError> {
        let Context { node, handle } = context;
        let mut poll = self.poll(context, image).await?;
        poll.is_complete &= is_current;
        self.is_complete = poll.is_complete;
        let most = |of: fn(&BackupProgressResponse) -> i64| poll.responses.iter().map(of).max();
        let lag_ms = most(|it| it.lag_ms.try_into().unwrap_or(i64::MAX)).unwrap_or(0);
        // A restore takes a cut from before a topic was copied again for one that lacks the topic.
        let changed_ms = most(|it| it.changed_ms).max(last_resumed_ms(catalog)).unwrap_or(0);
        let point_ms = began_ms - lag_ms;
        let before = self.writer.cut();
        let mut next = before.clone();
        next.catalog_index = catalog.metadata_index;
        next.compared_index = image.metadata_index();
        next.not_before_ms = next.not_before_ms.max(most(|it| it.not_before_ms).unwrap_or(0));
        // A broker that is gone has dated records until it was last seen.
        if poll.skew_ms >= next.skew_ms || point_ms > next.skew_seen_ms {
            (next.skew_ms, next.skew_seen_ms) = (poll.skew_ms, node.clock.wall_ms());
        }
        let cut_ms = point_ms - next.skew_ms;
        let short_ms = changed_ms.max(next.not_before_ms) - cut_ms;
        if poll.is_complete && lag_ms == 0 && !is_last && (1..=CATCH_UP_MAX_MS).contains(&short_ms)
        {
            // The next round may measure another skew. The margin is limited, because trims wait too.
            let pause_ms = short_ms + poll.skew_ms.min(CATCH_UP_MAX_MS);
            return Ok(Some(Duration::from_millis(pause_ms.cast_unsigned())));
        }
        let advances =
            poll.is_complete && cut_ms >= next.not_before_ms.max(next.at_ms.unwrap_or(0));
        if advances {
            next.at_ms = Some(cut_ms);
            renew(&mut next, image, catalog, &poll);
        } else if next.at_ms.is_none() && !catalog.has_undated_topics() {
            // No earlier release has copied these topics, so nothing is known to be complete.
            next.at_ms = Some(0);
        }
        next.is_ahead = !advances && (next.is_ahead || next.at_ms > Some(began_ms));
        let pending = poll.responses.iter().flat_map(|it| &it.trims).map(|(id, it)| (*id, it));
        for (id, trims) in pending.chain(trims.iter().map(|(it, _)| (it.partition, &it.trims))) {
            next.add_trims(id, trims);
        }
        let is_covered = Some(changed_ms) <= before.at_ms;
        let is_stale =
            self.written_at.is_none_or(|at| node.clock.since(at) >= handle.timing.idle_cut);
        let differs = (&next.topics, next.not_before_ms) != (&before.topics, before.not_before_ms)
            || next.is_ahead != before.is_ahead
            || (next.at_ms != before.at_ms && !(is_covered && advances));
        if differs || next.catalog_index != before.catalog_index || is_stale || self.was_lost {
            self.writer.commit(next).await?;
            self.written_at = Some(node.clock.now());
        }
        if advances {
            self.effective_ms = cut_ms;
            let age_ms = if short_ms <= 0 { 0 } else { (began_ms - cut_ms).max(0).cast_unsigned() };
            self.report(
                context,
                rounds::Round { began, changed_ms },
                Duration::from_millis(age_ms),
            );
        }
        Ok(None)
    }

    /// Shows in the status that the cut has advanced, to this much before the round by the clock.
    fn report(&mut self, Context { handle, .. }: Context<'_>, round: rounds::Round, age: Duration) {
        let covered_at = self.rounds.note(round, self.effective_ms);
        let Some(cut_at) = round.began.checked_sub(age) else { return };
        let current_at = self.rounds.first_uncovered().map_or(cut_at, |at| at.min(cut_at));
        let mut state = handle.state();
        let covered_at = covered_at.or(state.cut.and_then(|cut| cut.covered_at));
        state.cut = Some(CutStatus { current_at, covered_at });
    }

    async fn poll(&mut self, context: Context<'_>, image: &Image) -> Result<Poll, BucketError> {
        let Context { node, handle } = context;
        let mut request = BackupProgressRequest::default();
        (request.object, request.cut_ms) = (self.writer.name(), Some(self.effective_ms));
        self.writer.id().clone_into(&mut request.cut_writer);
        request.lists_manifests = image.partition_count() <= NUMBERED_MAX;
        let running = image.brokers().filter(|broker| !broker.fenced).map(|broker| broker.id);
        let asking =
            stream::iter(running.collect::<Vec<_>>()).map(|id| ask(context, id, &request).boxed());
        let outcomes: Vec<_> = asking.buffered(POLLS_IN_FLIGHT).collect().boxed().await;
        let mut expected = long_scan(image.topic_count(), || digests(image, is_copied));
        let (mut poll, mut clocks) = (Poll::default(), (0, 0));
        let (key, mut other_keys) = (handle.key().map(BackupKey::fingerprint), Vec::new());
        let mut is_missed = false;
        for (id, outcome) in outcomes {
            let Ok((response, (low, high))) = outcome else { continue };
            clocks = (low.min(clocks.0), high.max(clocks.1));
            is_missed |= !response.sees_object;
            other_keys.extend((response.key != key).then(|| id.to_string()));
            if response.sees_object && expected.get(&Some(id)) == Some(&response.digest) {
                expected.remove(&Some(id));
            }
            poll.responses.push(response);
        }
        (poll.is_complete, poll.skew_ms) = (expected.is_empty(), clocks.1 - clocks.0);
        self.is_outdated = poll.responses.iter().any(|response| response.is_outdated);
        self.was_lost |= is_missed && handle.bucket.store().size(request.object).await?.is_none();
        handle.state().key_problem = (!other_keys.is_empty()).then(|| {
            format!(
                "all nodes need the same `bucket_key_file`, but that of node {} differs from that of \
                 broker {}",
                node.id,
                other_keys.join(", ")
            )
        });
        Ok(poll)
    }
}

/// The last time at which `copy_to_bucket` was turned on again for a topic.
fn last_resumed_ms(catalog: &Catalog) -> Option<TimestampMs> {
    let pauses = catalog.topics.iter().flat_map(CatalogTopic::pauses);
    let ends = pauses.map(|pause| pause.end).filter(|ms| *ms < TimestampMs::MAX);
    long_scan(catalog.topics.len(), || ends.max())
}

/// The response of a broker, and bounds on how far its clock is ahead of this one.
async fn ask(
    Context { node, .. }: Context<'_>,
    id: BrokerId,
    request: &BackupProgressRequest,
) -> (BrokerId, Result<(BackupProgressResponse, (i64, i64)), Failure>) {
    if id == node.id {
        return (id, progress::report(node, request).await.map(|response| (response, (0, 0))));
    }
    let asked_ms = node.clock.wall_ms();
    let outcome = node.control.peers().call(id, request, POLL_TIMEOUT).await;
    let bounds = |it: &BackupProgressResponse| {
        (it.wall_ms - node.clock.wall_ms() - 1, it.wall_ms - asked_ms + 1)
    };
    (id, outcome.map(|response| (bounds(&response), response)).map(|(bounds, it)| (it, bounds)))
}

/// What each leader has to report of these topics. Partitions without a leader count under `None`.
pub(super) fn digests(
    image: &Image,
    counts: fn(&Topic) -> bool,
) -> BTreeMap<Option<BrokerId>, u64> {
    let mut digests = BTreeMap::new();
    for topic in image.topics().filter(|topic| counts(topic)) {
        for (state, partition) in topic.partitions.iter().zip(0..) {
            let id = TopicPartition { topic_id: topic.id, partition };
            let digest: &mut u64 = digests.entry(state.leader).or_default();
            *digest = digest.wrapping_add(progress::digest(id, state.leader_epoch));
        }
    }
    digests
}

/// Replaces what the cut has of each topic. A deleted one keeps it until it expires, since no leader
/// writes its manifests any more.
fn renew(cut: &mut Cut, image: &Image, catalog: &Catalog, poll: &Poll) {
    let deleted = catalog.topics.iter().filter(|it| it.deleted_ms.is_some() && !it.is_expired);
    let deleted: BTreeSet<_> = deleted.map(|topic| topic.id.to_string()).collect();
    cut.topics.retain(|id, _| deleted.contains(id));
    for (id, number) in poll.responses.iter().flat_map(|response| &response.manifests) {
        if let Some(topic) = image.topic_by_id(id.topic_id) {
            let numbers = &mut cut.topics.entry(id.topic_id.to_string()).or_default().manifests;
            numbers.resize(topic.partitions.len(), 0);
            if let Some(known) = numbers.get_mut(id.partition as usize) {
                *known = *number;
            }
        }
    }
}
