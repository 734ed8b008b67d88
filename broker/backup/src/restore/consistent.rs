//! Finds the consistent cut of a restore, and the topics that existed then.

use std::collections::BTreeMap;

use tidemark_bucket::{
    Bucket, BucketError, CatalogTopic, Intact, consistent::ConsistentCut, layout,
};
use tidemark_controller::names::quote;
use tidemark_protocol::{
    ErrorCode, Failure, TopicPartition, is_internal_topic,
    messages::{RestoreRequest, RestoreStep, RestoredState},
};

use super::{Restore, coverage, report::Report};

/// `None`: the request asks for another state.
pub(super) async fn find(
    bucket: &Bucket,
    cluster_id: &str,
    request: &RestoreRequest,
    report: &Report,
) -> Result<Option<ConsistentCut>, Failure> {
    let RestoredState::Consistent { number } = request.state else { return Ok(None) };
    let invalid = |message: String| Failure::new(ErrorCode::InvalidRequest, message);
    if let Some(number) = number {
        return match ConsistentCut::numbered(bucket, cluster_id, number).await {
            Err(BucketError::Missing { name }) => Err(invalid(format!(
                "{name} has been deleted during the restore, probably because it has expired; \
                 delete the restored topics, and run the command again"
            ))),
            found => Ok(Some(found?)),
        };
    }
    let Intact { document, damage, .. } =
        ConsistentCut::newest(bucket, cluster_id, request.at_ms).await?;
    let Some((cut, _)) = document else {
        let why = match (damage, request.at_ms) {
            (Some(damage), _) => damage.to_string(),
            (None, Some(_)) => "all that it still has are later than that time".to_owned(),
            (None, None) => {
                "an earlier release wrote it, or its partitions were never all available".to_owned()
            }
        };
        return Err(unavailable(&format!(
            "the backup of cluster {cluster_id} has no consistent cut: {why}"
        )));
    };
    if let Some(damage) = damage {
        report.shortfall("an older consistent cut is restored", damage)?;
    }
    Ok(Some(cut))
}

/// See [`Restore::earlier_cut`].
pub(super) async fn find_earlier(
    bucket: &Bucket,
    cluster_id: &str,
    request: &RestoreRequest,
) -> Result<Option<ConsistentCut>, Failure> {
    let plans_partitions =
        matches!(request.step, RestoreStep::Survey { .. } | RestoreStep::Topics { .. });
    if !plans_partitions || matches!(request.state, RestoredState::Consistent { .. }) {
        return Ok(None);
    }
    Ok(ConsistentCut::newest(bucket, cluster_id, request.at_ms).await?.document.map(|(cut, _)| cut))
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
                 --from {cluster_id} --latest` restores it",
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

/// Notes whether the topics that the cut lacks have records from long after it.
pub(super) async fn check_later_topics(
    restore: &Restore<'_>,
    cut: &ConsistentCut,
) -> Result<(), Failure> {
    let later = restore
        .catalog
        .topics
        .iter()
        .filter(|it| it.deleted_ms.is_none() && cut.topic(it.id).is_none());
    for topic in later {
        for partition in 0..topic.partitions {
            let dir = layout::partition(
                restore.cluster_id,
                TopicPartition { topic_id: topic.id, partition },
            );
            let newest = restore.bucket.intact_manifest(&dir).await?.document;
            coverage::check_cut_age(
                restore,
                newest.and_then(|(manifest, _)| manifest.newest_mark_ms()),
            );
            if restore.report.is_cut_outdated() {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// Fails unless the restore's cut, if it has one, has the topic.
pub(super) fn require_topic(restore: &Restore<'_>, topic: &CatalogTopic) -> Result<(), Failure> {
    if restore.consistent.is_none_or(|cut| cut.topic(topic.id).is_some()) {
        return Ok(());
    }
    Err(unavailable(&format!("topic {} did not exist at the consistent cut", quote(&topic.name))))
}

fn unavailable(problem: &str) -> Failure {
    let message = format!(
        "{problem}; `--latest` restores every record that the backup has, which can split transactions"
    );
    Failure::new(ErrorCode::OffsetOutOfRange, message)
}
