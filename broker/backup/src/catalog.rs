//! On the active controller's node: copies the newest metadata to the catalog.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use tidemark_bucket::{BucketError, Catalog, CatalogTopic, CatalogWriter, consistent::CutMetadata};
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
    time::{Instant, sleep, timeout},
};

use crate::{
    CONFIRM_INTERVAL, Context, Warnings,
    consistent::Round,
    poll,
    purge::{self, Expired},
    wrong_store,
};

/// The minimum time between two rounds.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// The pause between two checks whether this node has become the active controller, while there is
/// no active controller.
const ELECTION_PAUSE: Duration = Duration::from_millis(200);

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
    let mut keeper = None;
    let mut warnings = Warnings::default();
    loop {
        let began = node.clock.now();
        let had_registry = has_registry(&node.image());
        let outcome = if is_in_charge(node) {
            handle.state().cataloged.get_or_insert((0, began));
            let untaken = CutStatus { current_at: began, is_stored: false, inherited_ms: None };
            handle.state().cut.get_or_insert(untaken);
            Box::pin(Keeper::round(&mut keeper, context, expired)).await
        } else {
            let mut state = handle.state();
            (keeper, state.cataloged, state.cut, state.key_problem) = (None, None, None, None);
            Ok(None)
        };
        match &outcome {
            Ok(round) => drop(rounds.send_replace(*round)),
            Err(error) => {
                keeper = None;
                if warnings.is_due() {
                    tracing::warn!(%error, "cannot copy the metadata to the bucket; retrying");
                }
            }
        }
        if keeper.is_none() {
            expired.send_replace(None);
        }
        let has_failed = outcome.is_err();
        handle.state().catalog_problem = outcome.err().map(|error| format!("metadata: {error}"));
        sleep(PAUSE_MIN).await;
        // Until a new cluster has its first catalog, its directory in the bucket looks damaged.
        let may_take_over =
            keeper.is_none() && !has_failed && node.control.leader().is_none_or(|id| id == node.id);
        let pause = if may_take_over {
            handle.timing.commit.min(ELECTION_PAUSE)
        } else {
            handle.timing.commit
        };
        let mut images = node.images.clone();
        tokio::select! {
            biased;
            () = handle.wake_catalog.notified() => {}
            // A restore finds the first schema only through the catalog.
            Ok(()) = async { images.wait_for(|it| has_registry(it)).await.map(drop) }, if !had_registry => {}
            () = sleep(pause) => {}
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

struct Keeper {
    writer: CatalogWriter,
    /// `None` if the next catalog is due.
    written_at: Option<Instant>,
    /// The metadata that was last compared with the catalog.
    examined_index: u64,
}

impl Keeper {
    /// `None`: the node is stopping.
    async fn round(
        keeper: &mut Option<Self>,
        context: Context<'_>,
        expired: &Expired,
    ) -> Result<Option<Round>, BucketError> {
        let Context { node, handle } = context;
        let began = node.clock.now();
        let checked = handle.state().metadata_checked;
        let is_checking = handle.state().awaits_check(checked, began);
        wrong_store::recheck(context).await?;
        let keeper = match keeper {
            Some(keeper) => keeper,
            None => keeper.insert(Self::take_over(context).await?),
        };
        if is_checking {
            // Write a new catalog, because the stored one may be missing or corrupt.
            keeper.written_at = None;
        }
        // A controller that was paused does not know at once that it has been replaced.
        let is_current = timeout(CONFIRM_INTERVAL, reach_active_controller(node)).await.is_ok();
        let Some(image) = committed_image(node).await else { return Ok(None) };
        keeper.update(context, &image, expired).await?;
        handle.state().cataloged = Some((keeper.examined_index, began));
        let poll = poll::brokers(context, &image, &keeper.writer).await?;
        if is_checking {
            handle.state().metadata_checked = Some(began);
        }
        if poll.is_catalog_lost {
            keeper.written_at = None;
        }
        if poll.is_outdated {
            expired.send_replace(None);
        }
        let catalog_index = keeper.writer.catalog().metadata_index;
        Ok(Some(Round { began, is_complete: is_current && poll.is_complete, catalog_index }))
    }

    async fn take_over(Context { node, handle }: Context<'_>) -> Result<Self, BucketError> {
        let mut writer = CatalogWriter::load(&handle.bucket, &node.cluster_id).await?;
        if writer.catalog().metadata_index > node.image().metadata_index() {
            return Err(crate::outdated::ahead());
        }
        // Fences earlier writers, and reads the store's clock.
        writer.commit(writer.catalog().clone()).await?;
        Ok(Self { writer, written_at: Some(Instant::now()), examined_index: 0 })
    }

    async fn update(
        &mut self,
        context: Context<'_>,
        image: &Image,
        expired: &Expired,
    ) -> Result<(), BucketError> {
        let is_stale = self.written_at.is_none_or(|at| at.elapsed() >= context.handle.timing.grace);
        if image.metadata_index() <= self.examined_index && !is_stale {
            return Ok(());
        }
        let before = self.writer.catalog();
        let now_ms = self.writer.now_ms().unwrap_or(0);
        let mut next =
            long_scan(image.topic_count(), || catalog_of(context, image, before, now_ms));
        let is_purged = |id| {
            expired.borrow().as_ref().and_then(|topics| topics.get(&id).copied()) == Some(true)
        };
        next.topics.retain(|topic| !(topic.is_expired && is_purged(topic.id)));
        if (next != *before || is_stale) && image.metadata_index() >= before.metadata_index {
            next.metadata_index = image.metadata_index();
            self.writer.commit(next).await?;
            self.written_at = Some(Instant::now());
        }
        self.examined_index = image.metadata_index();
        let deleted = self.writer.catalog().topics.iter().filter(|it| it.is_expired);
        let deleted = deleted.map(|it| (it.id, is_purged(it.id))).collect();
        expired.send_replace(Some(deleted));
        Ok(())
    }
}

/// The part of the metadata that a consistent cut stores. The catalog with `catalog_index` has the
/// cut's topics.
pub(super) fn cut_metadata(context: Context<'_>, image: &Image, catalog_index: u64) -> CutMetadata {
    CutMetadata {
        catalog_index,
        lag_ms: millis(context.handle.timing.lag).cast_unsigned(),
        topics: long_scan(image.topic_count(), || live_topics(image).collect()),
        topic_defaults: image.topic_defaults().effective(),
        dynamic_topic_defaults: dynamic_defaults(image),
    }
}

fn dynamic_defaults(image: &Image) -> BTreeSet<String> {
    image.topic_defaults().set_in(DefaultSource::Dynamic).keys().cloned().collect()
}

/// The catalog after `before`. `now_ms` is by the store's clock.
fn catalog_of(
    context: Context<'_>,
    image: &Image,
    before: &Catalog,
    now_ms: TimestampMs,
) -> Catalog {
    let Context { node, handle } = context;
    let access = image.access();
    let mut next = before.clone();
    next.interval_ms = millis(handle.timing.grace).cast_unsigned();
    next.lag_ms = Some(millis(handle.timing.lag).cast_unsigned());
    for state in State::ALL {
        match state {
            // Partition leaders copy the records and the log starts. The other kinds are records of
            // internal topics.
            State::Records
            | State::LogStarts
            | State::GroupOffsets
            | State::QueueProgress
            | State::Schemas => {}
            State::TopicSettings => next.topics = topics_of(context, image, before, now_ms),
            State::TopicDefaults => {
                next.topic_defaults = image.topic_defaults().effective();
                next.dynamic_topic_defaults = dynamic_defaults(image);
            }
            State::GroupSettings => {
                let groups = image.configured_groups();
                next.group_settings =
                    groups.map(|(name, settings)| (name.to_owned(), settings.clone())).collect();
            }
            State::Users => {
                next.users = access.users.keys().cloned().collect();
                if let Some(key) = handle.key() {
                    let mut plain = Vec::new();
                    messagepack::encode(&access.users, &mut plain).expect("plain data encodes");
                    next.credentials = Some(key.encrypt(&node.cluster_id, plain));
                } else {
                    // The credentials of the previous catalog would bring back passwords that have
                    // been changed since.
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
    let deleted = before.topics.iter().filter(|topic| image.topic_by_id(topic.id).is_none());
    let mut topics: Vec<_> = deleted.cloned().collect();
    let expiry_ms = now_ms.saturating_sub(millis(handle.timing.keep_deleted));
    for topic in &mut topics {
        if topic.deleted_ms.is_none() {
            (topic.deleted_ms, topic.deleted_wall_ms) = (Some(now_ms), node.clock.wall_ms());
        }
        topic.is_expired |= topic.deleted_ms <= Some(expiry_ms);
    }
    topics.extend(live_topics(image));
    topics
}

fn live_topics(image: &Image) -> impl Iterator<Item = CatalogTopic> {
    let listed = |topic: &Topic| {
        let counts = (topic.partition_count(), topic.replication_factor());
        let effective = image.effective_settings(topic);
        let mut listed =
            CatalogTopic::new(topic.id, topic.name.to_string(), counts, effective.given);
        listed.inherited = effective.inherited;
        listed
    };
    image.topics().filter(|it| is_copyable(&it.name)).map(move |it| listed(it))
}
