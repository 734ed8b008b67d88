//! Tells the active controller's node how far this broker has copied.

use std::time::Duration;

use tidemark_bucket::{BackupKey, layout};
use tidemark_node::{
    Node,
    bucket::{BucketHandle, is_copied},
};
use tidemark_protocol::{
    ErrorCode, Failure, LeaderEpoch, TopicPartition,
    messages::{BackupProgressRequest, BackupProgressResponse},
    random::Random,
};
use tidemark_runtime::long_scan::long_scan;

/// Serves [`BackupProgressRequest`].
pub(crate) async fn report(
    node: &Node,
    request: &BackupProgressRequest,
) -> Result<BackupProgressResponse, Failure> {
    let mut response = BackupProgressResponse::default();
    if !layout::is_valid(&request.object) {
        return Err(Failure::new(ErrorCode::InvalidRequest, "that is not the name of an object"));
    }
    if let Some(handle) = &node.bucket {
        if let Some(cut_ms) = request.cut_ms {
            response.sees_object = sees_catalog(node, handle, request).await?;
            let mut state = handle.state();
            // A cut in another store says nothing about what this one has.
            if response.sees_object && state.catalog_writer == request.writer {
                state.cut_ms = state.cut_ms.max(cut_ms);
            }
            drop(state);
            add_partitions(node, handle, &mut response);
        } else {
            response.sees_object =
                handle.bucket.store().size(request.object.clone()).await?.is_some();
        }
        response.key = handle.key().map(BackupKey::fingerprint);
    }
    response.wall_ms = node.clock.wall_ms();
    response.changed_ms = node.clock.event_ms();
    Ok(response)
}

/// Whether this node's store has the controller's catalog. Catalogs are numbered, so the name alone proves
/// nothing until the content of one has shown who wrote it.
async fn sees_catalog(
    node: &Node,
    handle: &BucketHandle,
    request: &BackupProgressRequest,
) -> Result<bool, Failure> {
    let (name, writer) = (&request.object, &request.writer);
    let is_known = handle.state().catalog_writer == *writer;
    let seen_at = handle.state().catalog_seen_at.filter(|_| is_known);
    if seen_at.is_some_and(|at| node.clock.since(at) < handle.timing.lag / 2) {
        return Ok(true);
    }
    // An unreadable catalog must not fail the response, which also reports a wrong key.
    let is_by_writer =
        if is_known { None } else { handle.bucket.is_written_by(name, writer).await.ok() };
    let is_seen = match is_by_writer {
        Some(is_by_writer) => is_by_writer,
        None => handle.bucket.store().size(name.clone()).await?.is_some(),
    };
    let mut state = handle.state();
    if is_by_writer == Some(true) {
        state.catalog_writer.clone_from(writer);
    }
    if !is_seen && state.catalog_seen_at.is_some() {
        state.lost_at = Some(node.clock.now());
    }
    state.catalog_seen_at = is_seen.then(|| node.clock.now());
    state.sharing_problem = (!is_seen).then(|| {
        "this node does not see what the active controller writes to the bucket, so the backup is \
         scattered or was deleted; all nodes need the same store, and a `file://` directory must be \
         shared"
            .to_owned()
    });
    Ok(is_seen)
}

fn add_partitions(node: &Node, handle: &BucketHandle, response: &mut BackupProgressResponse) {
    let (image, views, mut lag) = (node.image(), node.partitions.all(), Duration::ZERO);
    long_scan(views.len(), || {
        for view in &views {
            let topic = image.topic_by_id(view.id.topic_id).filter(|topic| is_copied(topic));
            let (Some(_), Ok(epoch)) = (topic, view.leader_epoch(None)) else { continue };
            handle.observe(view, &node.clock);
            view.remote.lead(Some(epoch), |it| {
                response.is_outdated |= it.is_outdated;
                if it.is_protected() {
                    response.digest = response.digest.wrapping_add(digest(view.id, epoch));
                    let since = it.progress.uncopied_since();
                    let age = since.map(|at| node.clock.since(at).max(Duration::from_millis(1)));
                    lag = lag.max(age.unwrap_or_default());
                }
            });
        }
    });
    // Rounded up, so that 0 means that nothing is missing.
    response.lag_ms = u64::try_from(lag.as_micros().div_ceil(1000)).unwrap_or(u64::MAX);
}

/// Sums of these tell sets of leaderships apart.
pub(super) fn digest(id: TopicPartition, epoch: LeaderEpoch) -> u64 {
    let topic = u128::from_be_bytes(id.topic_id.0);
    let words =
        [topic >> 64, topic].map(|it| u64::try_from(it & u128::from(u64::MAX)).expect("masked"));
    words
        .into_iter()
        .chain([id.partition.into(), epoch.into()])
        .fold(0, |hash: u64, word: u64| Random::new(hash ^ word).next_u64())
}
