//! On the active controller's node: asks all brokers whether they back up to its store, and tells them of the cut.

use std::{collections::BTreeMap, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _, stream};
use tidemark_bucket::{BackupKey, BucketError, CatalogWriter};
use tidemark_controller::{Image, Topic};
use tidemark_node::bucket::is_copied;
use tidemark_protocol::{
    BrokerId, Failure, TopicPartition,
    messages::{BackupProgressRequest, BackupProgressResponse},
};
use tidemark_runtime::long_scan::long_scan;

use crate::{Context, progress};

const TIMEOUT: Duration = Duration::from_secs(3);
const IN_FLIGHT: usize = 30;

/// The digest of partitions and leader epochs that each leader must report. Partitions without a
/// leader count under `None`.
pub(super) type Digests = BTreeMap<Option<BrokerId>, u64>;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Poll {
    /// Whether the leader of every partition sees the catalog, and has caught up with its predecessor's records.
    pub(super) is_complete: bool,
    /// Whether a broker has found that the bucket has a later state than the broker itself.
    pub(super) is_outdated: bool,
    /// Whether the store no longer has the catalog.
    pub(super) is_catalog_lost: bool,
}

pub(super) async fn brokers(
    context @ Context { node, handle }: Context<'_>,
    image: &Image,
    catalogs: &CatalogWriter,
) -> Result<Poll, BucketError> {
    let mut request = BackupProgressRequest::default();
    (request.object, request.cut_ms) = (catalogs.name(), Some(handle.state().cut_ms));
    catalogs.id().clone_into(&mut request.writer);
    let asking = stream::iter(running(image)).map(|id| ask(context, id, &request).boxed());
    let outcomes: Vec<_> = asking.buffered(IN_FLIGHT).collect().boxed().await;
    let mut expected = long_scan(image.topic_count(), || digests(image, is_copied));
    let key = handle.key().map(BackupKey::fingerprint);
    let mut other_keys = Vec::new();
    let mut is_missed = false;
    let mut is_outdated = false;
    for (id, outcome) in outcomes {
        let Ok(response) = outcome else { continue };
        is_missed |= !response.sees_object;
        is_outdated |= response.is_outdated;
        other_keys.extend((response.key != key).then(|| id.to_string()));
        if response.sees_object && expected.get(&Some(id)) == Some(&response.digest) {
            expected.remove(&Some(id));
        }
    }
    handle.state().key_problem = (!other_keys.is_empty()).then(|| {
        format!(
            "all nodes need the same `bucket_key_file`, but that of node {} differs from that of \
             broker {}",
            node.id,
            other_keys.join(", ")
        )
    });
    let is_catalog_lost = is_missed && handle.bucket.store().size(request.object).await?.is_none();
    Ok(Poll { is_complete: expected.is_empty(), is_outdated, is_catalog_lost })
}

async fn ask(
    Context { node, .. }: Context<'_>,
    id: BrokerId,
    request: &BackupProgressRequest,
) -> (BrokerId, Result<BackupProgressResponse, Failure>) {
    if id == node.id {
        return (id, progress::report(node, request).await);
    }
    (id, node.control.peers().call(id, request, TIMEOUT).await)
}

pub(super) fn running(image: &Image) -> Vec<BrokerId> {
    image.brokers().filter(|broker| !broker.fenced).map(|broker| broker.id).collect()
}

/// The digests of these topics.
pub(super) fn digests(image: &Image, counts: fn(&Topic) -> bool) -> Digests {
    let mut digests = Digests::new();
    for topic in image.topics().filter(|topic| counts(topic)) {
        for (state, partition) in topic.partitions.iter().zip(0..) {
            let id = TopicPartition { topic_id: topic.id, partition };
            let digest = digests.entry(state.leader).or_default();
            *digest = digest.wrapping_add(progress::digest(id, state.leader_epoch));
        }
    }
    digests
}
