//! Finds the topics of a restore.

use tidemark_bucket::{
    CatalogTopic,
    consistent::ConsistentCut,
    layout,
    restore::{Wanted, plan},
};
use tidemark_controller::names::quote;
use tidemark_protocol::{
    ErrorCode, Failure, TopicId, TopicPartition, is_internal_topic, messages::BackupTopic,
};

use super::{
    Restore, TOPICS_MAX,
    origins::Origins,
    receipts::Items,
    topics::{PART, shown},
    verdict,
};

/// Most other topics of the same name that a warning lists.
const NAMESAKES_MAX: usize = 10;

/// The topics whose names sort after this one.
pub(super) async fn page(restore: &Restore<'_>, after: &str) -> Result<Vec<BackupTopic>, Failure> {
    let items = Items::load_for_time(restore, PART).await?;
    let image = restore.broker.image();
    restore.report.add_all(&verdict::of_cluster(restore.plan))?;
    if let Some(cut) = restore.plan.consistent() {
        Origins::load(restore).await?.refuse_others(&image)?;
        if after.is_empty() {
            report_later_changes(restore, cut).await?;
        }
    }
    let topics = restore.plan.topics().into_values();
    let topics = topics.filter(|it| *it.name > *after && !is_internal_topic(&it.name));
    let topics = topics.map(|topic| shown(&image, topic, &topic.name)).filter(|topic| {
        let is_wanted = topic.is_restored || items.is_due(&topic.id.to_string());
        if !is_wanted {
            restore.report.warn(format!(
                "topic {} is left out, because it was deleted after its restore; `tidemark topic \
                 restore {} --from {}` brings it back",
                quote(&topic.name),
                topic.name,
                restore.cluster_id
            ));
        }
        is_wanted
    });
    Ok(topics.take(TOPICS_MAX).collect())
}

/// Reports the topics that were created or deleted after the cut, and notes whether the backup has
/// records from long after the cut.
async fn report_later_changes(restore: &Restore<'_>, cut: &ConsistentCut) -> Result<(), Failure> {
    let Restore { bucket, catalog, cluster_id, plan, report, .. } = restore;
    for topic in catalog.topics.iter().filter(|it| !it.is_expired) {
        let name = quote(&topic.name);
        match (cut.topic(topic.id), topic.deleted_ms) {
            (Some(_), Some(_)) => {
                report.warn(format!(
                    "topic {name} is back as it was at the cut, although it was deleted later"
                ));
            }
            (None, None) => {
                if !is_internal_topic(&topic.name) {
                    report.warn(format!(
                        "the topic {name} that was created after the cut is left out; `tidemark topic restore {} \
                         --from {cluster_id} --latest` restores it",
                        topic.id
                    ));
                }
                for partition in (0..topic.partitions).take_while(|_| !report.is_cut_outdated()) {
                    let dir = layout::partition(
                        cluster_id,
                        TopicPartition { topic_id: topic.id, partition },
                    );
                    let newest = bucket.intact_manifest(&dir).await?.document;
                    restore
                        .note_left_out(newest.and_then(|(manifest, _)| manifest.newest_mark_ms()));
                }
            }
            _ => {}
        }
    }
    for missing in plan.backup.missing_topics().filter(|it| cut.topic(it.topic.id).is_none()) {
        let id = missing.topic.id;
        report.warn(format!(
            "topic {id} was created after the cut, and no catalog names it; `tidemark consume {id} --from URL` reads its records"
        ));
        restore.note_left_out(missing.newest_ms);
    }
    Ok(())
}

/// The topic with this name or id.
pub(super) async fn find(restore: &Restore<'_>, name: &str) -> Result<BackupTopic, Failure> {
    let Restore { broker, catalog, plan, report, .. } = restore;
    let Some(topic) = plan.topic_named(name) else {
        let id = TopicId::parse(name).ok_or_else(|| no_topic(restore, &quote(name)))?;
        let topic = by_id(restore, id)?;
        return Ok(shown(&broker.image(), topic, &topic.name));
    };
    let others = catalog.topics.iter().filter(|it| it.name == name && it.id != topic.id);
    let others = others.filter(|it| it.deleted_ms.is_some() && !it.is_expired).rev();
    let others: Vec<_> = others.take(NAMESAKES_MAX).collect();
    if !others.is_empty() {
        refuse_successor(restore, topic, &others).await?;
        let ids: Vec<_> = others.iter().map(|it| it.id.to_string()).collect();
        report.warn(format!(
            "the backup also has deleted topics named {}; to restore one of them, give its id instead \
             of the name: {}",
            quote(name),
            ids.join(", ")
        ));
    }
    Ok(shown(&broker.image(), topic, name))
}

/// Fails if the name probably means an earlier topic than the last one with that name. A running
/// client creates a deleted topic again, and the operator hardly wants that empty successor. A
/// successor that was itself restored is accepted, unless it has lost records since.
async fn refuse_successor(
    restore: &Restore<'_>,
    topic: &CatalogTopic,
    earlier: &[&CatalogTopic],
) -> Result<(), Failure> {
    let Contents { records, was_restored } = contents(restore, topic).await?;
    if records > 0 && (restore.request.at_ms.is_some() || topic.deleted_ms.is_none()) {
        return Ok(());
    }
    for other in earlier {
        let more = contents(restore, other).await?.records;
        if more > if was_restored { records } else { 0 } {
            let message = format!(
                "several topics were named {}; give an id instead of the name: {} for the last one, with {records} \
                 records, or {} for an earlier one with {more}",
                quote(&topic.name),
                topic.id,
                other.id
            );
            return Err(Failure::new(ErrorCode::TopicExists, message));
        }
    }
    Ok(())
}

#[derive(Default)]
struct Contents {
    records: u64,
    was_restored: bool,
}

async fn contents(restore: &Restore<'_>, topic: &CatalogTopic) -> Result<Contents, Failure> {
    let mut contents = Contents::default();
    for partition in 0..topic.partitions {
        let dir =
            layout::partition(restore.cluster_id, TopicPartition { topic_id: topic.id, partition });
        let state =
            Box::pin(plan(restore.bucket, &dir, Wanted::at(restore.request.at_ms))).await?.state;
        contents.records += state.end - state.start;
        contents.was_restored |= state.restored.is_some();
    }
    Ok(contents)
}

pub(super) fn by_id<'a>(restore: &Restore<'a>, id: TopicId) -> Result<&'a CatalogTopic, Failure> {
    let found = restore.catalog.topics.iter().find(|topic| topic.id == id && !topic.is_expired);
    found.ok_or_else(|| no_topic(restore, &id.to_string()))
}

fn no_topic(restore: &Restore<'_>, name: &str) -> Failure {
    let message = format!(
        "the backup of cluster {} has no topic {name}, or it was deleted longer ago than \
         `bucket_keep_deleted`; `tidemark bucket list` shows what it has",
        restore.cluster_id
    );
    Failure::new(ErrorCode::UnknownTopicOrPartition, message)
}
