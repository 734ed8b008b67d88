//! On the active controller's node: copies the metadata to the catalog, and then advances the cut.
//!
//! Invariant: for every time, the catalog has the topics of that time or of shortly before, or else an
//! interruption.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tidemark_bucket::{BucketError, Catalog, CatalogTopic, CatalogWriter, Cut};
use tidemark_controller::{DefaultSource, Image, Topic};
use tidemark_node::{
    Node,
    bucket::{CutStatus, is_copyable, millis},
    inventory::State,
    membership::readiness::reach_active_controller,
};
use tidemark_protocol::{TimestampMs, ids::REGISTRY_TOPIC, messagepack};
use tidemark_runtime::long_scan::long_scan;
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout},
};

use crate::{
    CONFIRM_INTERVAL, Context, Warnings,
    consistent::Round,
    cut::{self, Cutter},
    purge::{self, Expired},
    restore::tolerance_ms,
    wrong_store,
};

/// Least time between two rounds.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// Rounds for trims are this far apart on average, after a burst of so many.
const TRIM_PAUSE_MAX: Duration = Duration::from_secs(2);
const TRIM_BURST: u32 = 10;
/// A round that is this much later than usual, or earlier than the last one, shows an interruption.
const ROUND_SLACK: Duration = Duration::from_secs(10);

pub(crate) async fn run(context: Context<'_>, rounds: &watch::Sender<Option<Round>>) {
    let expired = Expired::default();
    // A long purge must not delay the catalog.
    tokio::join!(biased; keep_current(context, &expired, rounds), purge::run(context, &expired));
}

pub(super) fn is_in_charge(node: &Node) -> bool {
    node.control.leader() == Some(node.id) && node.require_current().is_ok()
}

async fn keep_current(
    context: Context<'_>,
    expired: &Expired,
    rounds: &watch::Sender<Option<Round>>,
) {
    let Context { node, handle } = context;
    let (mut keeper, mut warnings, mut followed) = (None, Warnings::default(), Followed::default());
    let (trim_pause, mut trims_at) = (handle.timing.commit.min(TRIM_PAUSE_MAX), Instant::now());
    loop {
        let (began, had_registry) = (node.clock.now(), has_registry(&node.image()));
        let outcome = if is_in_charge(node) {
            handle.state().cataloged.get_or_insert((0, began));
            handle.state().cut.get_or_insert(CutStatus { current_at: began, covered_at: None });
            Box::pin(Keeper::round(&mut keeper, &mut followed, context, expired)).await
        } else {
            let mut state = handle.state();
            (keeper, state.cataloged, state.cut, state.key_problem) = (None, None, None, None);
            followed = Followed::default();
            Ok(())
        };
        if outcome.is_ok() {
            let round = |it: &Keeper| Round { began, is_complete: it.cutter.is_complete };
            rounds.send_replace(keeper.as_ref().map(round));
        }
        if let Err(error) = &outcome {
            keeper = None;
            if warnings.is_due() {
                tracing::warn!(%error, "cannot copy the metadata to the bucket; retrying");
            }
        }
        if keeper.is_none() {
            expired.send_replace(None);
            // Their leaders write them to their manifests instead.
            handle.state().trims.clear();
        }
        handle.state().catalog_problem = outcome.err().map(|error| format!("metadata: {error}"));
        sleep(PAUSE_MIN).await;
        let mut images = node.images.clone();
        tokio::select! {
            biased;
            () = handle.wake_catalog.notified() => {}
            // A restore finds the first schema only through the catalog.
            Ok(()) = async { images.wait_for(|it| has_registry(it)).await.map(drop) }, if !had_registry => {}
            () = sleep(handle.timing.commit) => {}
        }
        if !handle.state().trims.is_empty() {
            trims_at = trims_at.max(Instant::now()) + trim_pause;
            sleep_until(trims_at.checked_sub(trim_pause * TRIM_BURST).unwrap_or(trims_at)).await;
        }
    }
}

fn has_registry(image: &Image) -> bool {
    image.topic(REGISTRY_TOPIC).is_some()
}

/// The metadata with everything that this node's controller has committed. Older metadata may lack
/// both a topic and its leader, and the cut would then cover a partition whose leader was not polled.
/// `None`: the node is stopping.
pub(super) async fn committed_image(node: &Node) -> Option<Arc<Image>> {
    let committed =
        node.control.local().map_or(0, |local| local.images().borrow().metadata_index());
    let mut images = node.images.clone();
    let image = images.wait_for(|image| image.metadata_index() >= committed).await.ok()?;
    Some(Arc::clone(&image))
}

/// The last time at which a catalog is known to have matched the committed metadata. It outlives a [`Keeper`],
/// which ends at every failure of the store.
#[derive(Clone, Copy, Debug, Default)]
struct Followed {
    /// No broker's clock was earlier. 0 if there is no such time.
    at_ms: TimestampMs,
    /// Without an interruption, the next such time is known by this one.
    due_ms: TimestampMs,
    metadata_index: u64,
    /// The [`Catalog::metadata_index`] of that catalog.
    catalog_index: u64,
}

impl Followed {
    /// What a controller knows of its predecessors.
    fn at_cut(cut: &Cut, catalog: &Catalog) -> Option<Self> {
        let (at_ms, catalog_index) = (cut.at_ms.filter(|ms| *ms > 0)?, cut.catalog_index);
        let due_ms = at_ms.saturating_add(tolerance_ms(catalog, at_ms)?);
        Some(Self { at_ms, due_ms, metadata_index: catalog_index, catalog_index })
    }

    /// The later of this and the cut, as far as they hold for this catalog: the store may have lost a newer one.
    fn or_cut(self, cut: &Cut, catalog: &Catalog) -> Self {
        let known = Self::at_cut(cut, catalog).into_iter().chain([self]);
        let valid = known.filter(|it| it.catalog_index <= catalog.metadata_index);
        valid.max_by_key(|it| it.at_ms).unwrap_or_default()
    }
}

struct Keeper {
    writer: CatalogWriter,
    cutter: Cutter,
    /// `None` if the next catalog is due.
    written_at: Option<Instant>,
    /// The metadata that was last compared with the catalog.
    compared_index: u64,
}

impl Keeper {
    async fn round(
        keeper: &mut Option<Self>,
        followed: &mut Followed,
        context: Context<'_>,
        expired: &Expired,
    ) -> Result<(), BucketError> {
        let Context { node, handle } = context;
        let (round_began, checked) = (node.clock.now(), handle.state().metadata_checked);
        let is_checking = handle.state().awaits_check(checked, round_began);
        wrong_store::recheck(context).await?;
        let keeper = match keeper {
            Some(keeper) => keeper,
            None => keeper.insert(Self::take_over(context).await?),
        };
        let trims = std::mem::take(&mut handle.state().trims);
        if is_checking {
            // New ones replace those that may be missing or corrupt.
            keeper.written_at = None;
            keeper.cutter.renew();
        }
        for is_last in [false, true] {
            let (began, began_ms) = (node.clock.now(), node.clock.wall_ms());
            // A controller that was paused does not know at once that it has been replaced.
            let is_current = timeout(CONFIRM_INTERVAL, reach_active_controller(node)).await.is_ok();
            let Some(image) = committed_image(node).await else { return Ok(()) };
            let last = followed.or_cut(keeper.cutter.stored(), keeper.writer.catalog());
            keeper.update(context, &image, last, expired).await?;
            handle.state().cataloged = Some((keeper.compared_index, began));
            let catalog = keeper.writer.catalog();
            if is_current {
                *followed = Followed {
                    at_ms: began_ms - keeper.cutter.stored().skew_ms,
                    due_ms: began_ms + millis(handle.timing.commit + ROUND_SLACK),
                    metadata_index: image.metadata_index(),
                    catalog_index: catalog.metadata_index,
                };
            }
            let round = cut::Round { image: &image, is_current, catalog, began, began_ms };
            match keeper.cutter.advance(context, round, &trims, is_last).await? {
                Some(pause) => sleep(pause).await,
                None => break,
            }
        }
        for (_, done) in trims {
            // An error means that the leader has given up.
            done.send(()).ok();
        }
        if is_checking {
            handle.state().metadata_checked = Some(round_began);
        }
        if keeper.cutter.take_loss() {
            keeper.written_at = None;
        }
        if keeper.cutter.is_outdated() {
            expired.send_replace(None);
        }
        Ok(())
    }

    async fn take_over(context: Context<'_>) -> Result<Self, BucketError> {
        let Context { node, handle } = context;
        let mut writer = CatalogWriter::load(&handle.bucket, &node.cluster_id).await?;
        if writer.catalog().metadata_index > node.image().metadata_index() {
            return Err(crate::outdated::ahead());
        }
        // A catalog of this release promises a cut, so that comes first.
        let cutter = Cutter::take_over(context, writer.catalog()).await?;
        // Fences earlier writers, and reads the store's clock.
        writer.commit(writer.catalog().clone()).await?;
        Ok(Self { writer, cutter, written_at: Some(Instant::now()), compared_index: 0 })
    }

    async fn update(
        &mut self,
        context: Context<'_>,
        image: &Image,
        last: Followed,
        expired: &Expired,
    ) -> Result<(), BucketError> {
        let is_stale = self.written_at.is_none_or(|at| at.elapsed() >= context.handle.timing.grace);
        let wall_ms = context.node.clock.wall_ms();
        let is_set_back = last.at_ms > wall_ms + millis(ROUND_SLACK);
        if image.metadata_index() <= self.compared_index && !is_stale && !is_set_back {
            return Ok(());
        }
        let (before, now_ms) = (self.writer.catalog(), self.writer.now_ms().unwrap_or(0));
        let mut next =
            long_scan(image.topic_count(), || catalog_of(context, image, before, now_ms));
        let live = before.topics.iter().filter(|it| it.deleted_ms.is_none());
        let live: BTreeSet<_> = live.map(|it| it.id).collect();
        let cut_ms = self.cutter.effective_ms().max(context.handle.state().cut_ms);
        let skew_ms = self.cutter.stored().skew_ms;
        for topic in &mut next.topics {
            match (live.contains(&topic.id), topic.deleted_ms) {
                (true, Some(_)) => topic.set_deletion(cut_ms, wall_ms).skew_ms = skew_ms,
                (false, None) if !is_set_back => topic.absent_ms = last.at_ms,
                _ => {}
            }
        }
        if image.metadata_index() > last.metadata_index || before.followed_since_ms.is_none() {
            next.add_interruption(last.due_ms..wall_ms);
        }
        if is_set_back {
            next.add_interruption(wall_ms..last.due_ms);
        }
        let is_purged = |id| expired.borrow().as_ref().and_then(|it| it.get(&id).copied());
        next.forget_expired(|id| is_purged(id) == Some(true));
        if (next != *before || is_stale) && image.metadata_index() >= before.metadata_index {
            next.metadata_index = image.metadata_index();
            self.writer.commit(next).await?;
            self.written_at = Some(Instant::now());
        }
        self.compared_index = image.metadata_index();
        let deleted = self.writer.catalog().topics.iter().filter(|it| it.is_expired);
        let deleted = deleted.map(|it| (it.id, is_purged(it.id) == Some(true))).collect();
        expired.send_replace(Some(deleted));
        Ok(())
    }
}

/// The catalog after `before`. `now_ms` is by the store's clock.
fn catalog_of(
    context: Context<'_>,
    image: &Image,
    before: &Catalog,
    now_ms: TimestampMs,
) -> Catalog {
    let (Context { node, handle }, access) = (context, image.access());
    let mut next = before.clone();
    next.interval_ms = millis(handle.timing.grace).cast_unsigned();
    next.set_lag(millis(handle.timing.lag).cast_unsigned(), node.clock.wall_ms());
    for state in State::ALL {
        match state {
            // Leaders copy the first two. The others are the records of internal topics.
            State::Records
            | State::LogStarts
            | State::GroupOffsets
            | State::QueueProgress
            | State::Schemas => {}
            State::TopicSettings => next.topics = topics_of(context, image, before, now_ms),
            State::TopicDefaults => {
                let dynamic = image.topic_defaults().set_in(DefaultSource::Dynamic);
                next.set_topic_defaults(image.topic_defaults().effective(), node.clock.wall_ms());
                next.dynamic_topic_defaults = dynamic.keys().cloned().collect();
            }
            State::GroupSettings => {
                let groups = image.configured_groups();
                next.group_settings =
                    groups.map(|(name, it)| (name.to_owned(), it.clone())).collect();
            }
            State::Users => {
                next.users = access.users.keys().cloned().collect();
                if let Some(key) = handle.key() {
                    let mut plain = Vec::new();
                    messagepack::encode(&access.users, &mut plain).expect("plain data encodes");
                    next.credentials = Some(key.encrypt(&node.cluster_id, plain));
                } else {
                    // Older ones would bring back passwords that have been changed since.
                    next.credentials = None;
                }
            }
            State::Acls => {
                (next.acls, next.are_acls_enforced) =
                    (access.rules.iter().collect(), access.enforced);
            }
            State::Quotas => {
                next.quotas =
                    access.quotas.iter().map(|(of, quota)| (of.clone(), *quota)).collect();
            }
            State::ProducerIds => next.next_producer_id = image.next_producer_id(),
        }
    }
    next
}

/// A topic that was deleted `bucket_keep_deleted` ago can no longer be restored.
fn topics_of(
    Context { node, handle }: Context<'_>,
    image: &Image,
    before: &Catalog,
    now_ms: TimestampMs,
) -> Vec<CatalogTopic> {
    let (kept_ms, wall_ms) = (millis(handle.timing.keep_deleted), node.clock.wall_ms());
    let (live, deleted): (Vec<_>, Vec<_>) =
        before.topics.iter().partition(|topic| image.topic_by_id(topic.id).is_some());
    let mut topics: Vec<_> = deleted.into_iter().cloned().collect();
    for deleted in &mut topics {
        let deleted_ms = *deleted.deleted_ms.get_or_insert(now_ms);
        deleted.is_expired |= deleted_ms <= now_ms.saturating_sub(kept_ms);
    }
    let live: BTreeMap<_, _> = live.into_iter().map(|topic| (topic.id, topic)).collect();
    let times = (wall_ms, wall_ms.saturating_sub(kept_ms).min(handle.state().cut_ms));
    let listed = |topic: &Topic| {
        let counts = (topic.partition_count(), topic.replication_factor());
        let effective = image.effective_settings(topic);
        let mut listed =
            CatalogTopic::new(topic.id, topic.name.to_string(), counts, effective.given);
        listed.inherited = effective.inherited;
        listed.following(live.get(&topic.id).copied(), times)
    };
    topics.extend(image.topics().filter(|it| is_copyable(&it.name)).map(|it| listed(it)));
    topics
}
