//! On the active controller's node: deletes the objects of topics that can no longer be restored.

use std::{collections::BTreeMap, time::Duration};

use tidemark_bucket::{Sweeper, layout};
use tidemark_node::bucket::Timing;
use tidemark_protocol::{Failure, TopicId};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use crate::{Context, catalog::is_in_charge};

/// A directory that no catalog knows may belong to a restore in progress. It is kept for at least this
/// many grace periods.
const STRAY_GRACES: u32 = 3;

/// How long a restore may take to write the manifests of one topic. It leaves a grace period for the
/// topic's creation, after which the manifests could be purged.
pub(super) fn restore_limit(timing: Timing) -> Duration {
    timing.keep_deleted + timing.grace * (STRAY_GRACES - 1)
}

/// The deleted topics that have expired, and whether their objects are gone. `None` unless this node
/// keeps the catalog.
pub(super) type Expired = watch::Sender<Option<BTreeMap<TopicId, bool>>>;

pub(crate) async fn run(context: Context<'_>, expired: &Expired) {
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
    context @ Context { node, handle }: Context<'_>,
    expired: &Expired,
    dirs: &mut BTreeMap<TopicId, (Instant, Sweeper)>,
) -> Result<(), Failure> {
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
        if !(is_expired || is_stray) || !sweeper.is_due(timing.grace) {
            continue;
        }
        context.prepare_deletion().await?;
        if !is_in_charge(node) || node.image().topic_by_id(id).is_some() {
            continue;
        }
        let dir = layout::topic(&node.cluster_id, id);
        if is_expired {
            let count = sweeper.purge(bucket, &dir).await?;
            // Azure keeps empty directories if its namespace is hierarchical.
            expired.send_modify(|expired| {
                if let Some(is_purged) = expired.as_mut().and_then(|it| it.get_mut(&id)) {
                    *is_purged = count == 0;
                }
            });
        } else {
            sweeper.purge_unlisted(bucket, &dir).await?;
        }
        context.note_claimants(sweeper);
    }
    Ok(())
}
