//! On the active controller's node: copies the metadata to the catalog, and purges deleted topics.

use std::{collections::BTreeMap, time::Duration};

use tidemark_bucket::{BucketError, Catalog, CatalogTopic, CatalogWriter, Sweeper, layout};
use tidemark_controller::{Image, Topic};
use tidemark_protocol::{TimestampMs, TopicId};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{Context, Warnings};
use crate::{
    bucket::{is_copyable, millis},
    node::Node,
    process::long_scan::long_scan,
};

/// Least time between two looks at the metadata.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// A directory that no catalog knows may belong to a restore in progress. It is kept for at least this
/// many grace periods.
const STRAY_GRACES: u32 = 3;

/// The deleted topics that have expired, and whether their objects are gone. `None` until this node has
/// written a catalog.
type Expired = watch::Sender<Option<BTreeMap<TopicId, bool>>>;

pub(super) async fn run(context: Context<'_>) {
    let expired = Expired::default();
    // A long purge must not delay the catalog.
    tokio::join!(biased; keep_current(context, &expired), purge(context, &expired));
}

fn is_in_charge(node: &Node) -> bool {
    node.control.leader() == Some(node.id) && node.require_current().is_ok()
}

async fn keep_current(context: Context<'_>, expired: &Expired) {
    let Context { node, handle } = context;
    let (mut keeper, mut warnings) = (None, Warnings::default());
    loop {
        let began = node.clock.now();
        let outcome = if is_in_charge(node) {
            handle.state().cataloged.get_or_insert((0, began));
            Box::pin(Keeper::update(&mut keeper, context, expired)).await
        } else {
            (keeper, handle.state().cataloged) = (None, None);
            expired.send_replace(None);
            Ok(())
        };
        if let Err(error) = &outcome {
            keeper = None;
            if warnings.is_due() {
                tracing::warn!(%error, "cannot copy the metadata to the bucket; retrying");
            }
        } else if let Some(keeper) = &keeper {
            handle.state().cataloged = Some((keeper.compared_index, began));
        }
        handle.state().catalog_problem = outcome.err().map(|error| format!("metadata: {error}"));
        sleep(PAUSE_MIN).await;
        timeout(handle.timing.commit, handle.wake_catalog.notified()).await.ok();
    }
}

struct Keeper {
    writer: CatalogWriter,
    written_at: Instant,
    /// The metadata that was last compared with the catalog.
    compared_index: u64,
}

impl Keeper {
    async fn update(
        keeper: &mut Option<Self>,
        Context { node, handle }: Context<'_>,
        expired: &Expired,
    ) -> Result<(), BucketError> {
        let keeper = if let Some(keeper) = keeper {
            keeper
        } else {
            let mut writer = CatalogWriter::load(&handle.bucket, &node.cluster_id).await?;
            // It has been deposed, and does not know yet.
            if writer.catalog().metadata_index > node.image().metadata_index() {
                return Ok(());
            }
            // Fences earlier writers, and reads the store's clock.
            writer.commit(writer.catalog().clone()).await?;
            keeper.insert(Self { writer, written_at: Instant::now(), compared_index: 0 })
        };
        let (image, timing) = (node.image(), handle.timing);
        let is_stale = keeper.written_at.elapsed() >= timing.grace;
        if image.metadata_index() <= keeper.compared_index && !is_stale {
            return Ok(());
        }
        let (before, now_ms) = (keeper.writer.catalog(), keeper.writer.now_ms().unwrap_or(0));
        let times = (now_ms, now_ms.saturating_sub(millis(timing.keep_deleted)));
        let mut next = long_scan(image.topic_count(), || catalog_of(&image, before, times));
        let is_purged = |id| expired.borrow().as_ref().and_then(|it| it.get(&id).copied());
        next.topics.retain(|topic| !topic.is_expired || is_purged(topic.id) != Some(true));
        next.interval_ms = millis(timing.grace).cast_unsigned();
        if (next != *before || is_stale) && image.metadata_index() >= before.metadata_index {
            next.metadata_index = image.metadata_index();
            keeper.writer.commit(next).await?;
            keeper.written_at = Instant::now();
        }
        keeper.compared_index = image.metadata_index();
        let deleted = keeper.writer.catalog().topics.iter().filter(|it| it.is_expired);
        let deleted = deleted.map(|it| (it.id, is_purged(it.id) == Some(true))).collect();
        expired.send_replace(Some(deleted));
        Ok(())
    }
}

/// The catalog after `before`. A topic that was deleted before `expiry_ms` can no longer be restored.
fn catalog_of(
    image: &Image,
    before: &Catalog,
    (now_ms, expiry_ms): (TimestampMs, TimestampMs),
) -> Catalog {
    let mut next = before.clone();
    next.topics.retain(|topic| image.topic_by_id(topic.id).is_none());
    for deleted in &mut next.topics {
        deleted.is_expired |= *deleted.deleted_ms.get_or_insert(now_ms) <= expiry_ms;
    }
    let listed = |topic: &Topic| {
        let counts = (topic.partition_count(), topic.replication_factor());
        CatalogTopic::new(topic.id, topic.name.to_string(), counts, topic.given.clone())
    };
    next.topics.extend(image.topics().filter(|it| is_copyable(&it.name)).map(|it| listed(it)));
    let access = image.access();
    next.users = access.users.keys().cloned().collect();
    next.acls = access.rules.iter().collect();
    next.quotas = access.quotas.iter().map(|(entity, quota)| (entity.clone(), *quota)).collect();
    next.next_producer_id = image.next_producer_id();
    next
}

async fn purge(context: Context<'_>, expired: &Expired) {
    let mut dirs = BTreeMap::new();
    loop {
        sleep(context.handle.timing.grace).await;
        if expired.borrow().is_none() {
            dirs.clear();
        } else if let Err(error) = Box::pin(purge_once(context, expired, &mut dirs)).await {
            tracing::warn!(%error, "cannot delete the objects of deleted topics; retrying later");
        }
    }
}

/// `dirs` are the directories without a topic, with the time at which each was first seen so.
async fn purge_once(
    Context { node, handle }: Context<'_>,
    expired: &Expired,
    dirs: &mut BTreeMap<TopicId, (Instant, Sweeper)>,
) -> Result<(), BucketError> {
    let (bucket, timing) = (&handle.bucket, handle.timing);
    let listed = bucket.store().list_dirs(layout::topics(&node.cluster_id)).await?;
    let mut found: Vec<_> = listed.iter().filter_map(|dir| TopicId::parse(dir)).collect();
    found.sort_unstable();
    found.retain(|id| node.image().topic_by_id(*id).is_none());
    dirs.retain(|id, _| found.binary_search(id).is_ok());
    expired.send_modify(|expired| {
        for (id, is_purged) in expired.iter_mut().flatten() {
            *is_purged = found.binary_search(id).is_err();
        }
    });
    for id in found {
        let (seen_at, sweeper) =
            dirs.entry(id).or_insert_with(|| (Instant::now(), Sweeper::default()));
        let is_expired = expired.borrow().as_ref().is_some_and(|it| it.contains_key(&id));
        let is_stray = seen_at.elapsed() >= timing.keep_deleted + timing.grace * STRAY_GRACES;
        let is_gone = is_in_charge(node) && node.image().topic_by_id(id).is_none();
        if (is_expired || is_stray) && is_gone && sweeper.is_due(timing.grace) {
            sweeper.purge(bucket, &layout::topic(&node.cluster_id, id)).await?;
        }
    }
    Ok(())
}
