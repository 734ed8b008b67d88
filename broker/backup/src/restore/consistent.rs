//! Finds the consistent cut of a restore, and the topics that existed then.

use std::collections::BTreeMap;

use tidemark_bucket::{
    Bucket, BucketError, CatalogTopic, Intact, consistent::ConsistentCut, restore::Plan,
};
use tidemark_controller::names::quote;
use tidemark_coordinator::producer_state::Marker;
use tidemark_partitions::shard::marker_batch;
use tidemark_protocol::{
    ErrorCode, Failure, is_internal_topic,
    messages::{CutPosition, RestoreRequest, RestoredState},
};

use super::{Restore, report::Report};

/// `None`: the request asks for another state.
pub(super) async fn find(
    bucket: &Bucket,
    cluster_id: &str,
    request: &RestoreRequest,
    report: &Report,
) -> Result<Option<ConsistentCut>, Failure> {
    let RestoredState::Consistent { number } = request.state else { return Ok(None) };
    let invalid = |message: String| Failure::new(ErrorCode::InvalidRequest, message);
    if request.at_ms.is_some() {
        return Err(invalid("a restore takes a time or a consistent cut, but not both".to_owned()));
    }
    if let Some(number) = number {
        return match ConsistentCut::numbered(bucket, cluster_id, number).await {
            Err(BucketError::Missing { name }) => Err(invalid(format!(
                "{name} has been deleted during the restore, probably because cluster {cluster_id} is \
                 still running; delete the restored topics, and run the command again"
            ))),
            found => Ok(Some(found?)),
        };
    }
    let Intact { document, damage, .. } = ConsistentCut::newest(bucket, cluster_id).await?;
    let Some((cut, _)) = document else {
        let why = damage.map_or_else(
            || "an earlier release wrote it, or its partitions were never all available".to_owned(),
            |damage| damage.to_string(),
        );
        return Err(invalid(format!(
            "the backup of cluster {cluster_id} has no consistent cut: {why}; `--latest` restores every \
             record that it has"
        )));
    };
    if let Some(damage) = damage {
        report.shortfall("an older consistent cut is restored", damage)?;
    }
    Ok(Some(cut))
}

/// The topics of the cut by name. The others are reported.
pub(super) fn topics<'a>(
    restore: &Restore<'a>,
    cut: &ConsistentCut,
) -> Result<BTreeMap<&'a str, &'a CatalogTopic>, Failure> {
    let (Restore { catalog, cluster_id, report, .. }, mut found) = (restore, BTreeMap::new());
    for topic in catalog.topics.iter().filter(|it| !it.is_expired) {
        let (name, is_deleted) = (quote(&topic.name), topic.deleted_ms.is_some());
        if cut.topic(topic.id).is_some() {
            found.insert(topic.name.as_str(), topic);
            if is_deleted {
                report.warn(format!(
                    "topic {name} is back as it was at the cut, although it was deleted later"
                ));
            }
        } else if !is_deleted && !is_internal_topic(&topic.name) {
            report.warn(format!(
                "the topic {name} that was created after the cut is left out; `tidemark topic restore {} \
                 --from {cluster_id} --as NAME` restores it",
                topic.id
            ));
        }
    }
    if let lost @ 1.. = cut.topics.len().saturating_sub(found.len()) {
        let why =
            "they were deleted longer ago than `bucket_keep_deleted`, or the catalog lacks them";
        report.shortfall(format_args!("{lost} of the cut's topics cannot be restored"), why)?;
    }
    Ok(found)
}

pub(super) fn end_transactions(plan: &mut Plan, cut: &ConsistentCut, position: &CutPosition) {
    plan.end_transactions(cut, position, |producer, commit| {
        let marker = Marker { commit, coordinator_epoch: 0 };
        let batch = marker_batch(producer, marker, cut.at_ms.max(0).cast_unsigned());
        batch.expect("a marker is a small batch")
    });
}
