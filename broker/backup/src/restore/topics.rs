//! Surveys and creates the topics of a restore.

use futures_util::{StreamExt as _, TryStreamExt as _, future::try_join_all, stream};
use tidemark_bucket::{CatalogTopic, consistent::ConsistentCut};
use tidemark_controller::{
    BucketConfig, ChangeTiering, CreateTopic, Image, Tiering,
    names::{check_topic_name, quote},
    settings,
};
use tidemark_protocol::{
    ErrorCode, Failure, TopicId, TopicPartition,
    messages::{BackupTopic, RestoredState, TopicSettings},
};
use tidemark_service::{refuse_internal, require_disk, timeout};
use tokio::time::Instant;

use super::{
    PARTITIONS_IN_FLIGHT, Restore, leader_racks,
    listing::by_id,
    origins::Origins,
    partition::{self, Outline, Task},
    receipts::Items,
    retention::{self, Age},
    schemas,
    source::needs_latest,
    topic_defaults,
    verdict::{self, Lack, Shortfall},
};
use crate::purge;

/// The source may have allocated producer ids after its last catalog. Its producers may still be
/// running, and must not share an id with a new one.
const PRODUCER_ID_JUMP: u64 = 1 << 32;

/// The part of the receipts that has the topics of a cluster's restore, and the item that it begins with.
pub(super) const PART: &str = "topics";
const BEGUN: &str = "cluster";

/// Begins the restore of a cluster. Topics get receipts only from now on, because a topic that was
/// restored by itself, and then deleted, must not be missing from the first restore of the cluster.
pub(super) async fn begin_cluster(restore: &Restore<'_>) -> Result<(), Failure> {
    let mut items = Items::load_for_time(restore, PART).await?;
    items.add(BEGUN.to_owned());
    items.store().await
}

/// What restoring these topics would give.
pub(super) async fn survey(
    restore: &Restore<'_>,
    topics: &[(TopicId, String)],
) -> Result<Vec<BackupTopic>, Failure> {
    for_all(restore, topics, false).await
}

pub(super) async fn create_all(
    restore: &Restore<'_>,
    topics: &[(TopicId, String)],
) -> Result<Vec<BackupTopic>, Failure> {
    let mut items = Items::load_for_time(restore, PART).await?;
    let has_cluster = items.was_restored(BEGUN);
    if !has_cluster || restore.request.imports_subjects {
        let image = restore.broker.image();
        let sources = topics.iter().map(|(id, name)| Ok((by_id(restore, *id)?, name.as_str())));
        let mut sources = sources.collect::<Result<Vec<_>, Failure>>()?;
        sources.retain(|(source, name)| {
            !shown(&image, source, name).is_name_taken && check_topic_name(name).is_ok()
        });
        if restore.is_own_backup() {
            Box::pin(schemas::restore_deleted(restore, &sources)).await?;
        } else {
            Box::pin(schemas::restore_of_topics(restore, &sources)).await?;
        }
    }
    let created = for_all(restore, topics, true).await?;
    for shown in created.iter().filter(|_| has_cluster) {
        if by_id(restore, shown.id)?.name == shown.name {
            items.add(shown.id.to_string());
        }
    }
    items.store().await?;
    let index = restore.broker.image().metadata_index();
    // An error means that the broker is stopping, and the topics exist all the same.
    drop(restore.broker.assigned.clone().wait_for(|assigned| *assigned >= index).await);
    Ok(created)
}

async fn for_all(
    restore: &Restore<'_>,
    topics: &[(TopicId, String)],
    creates: bool,
) -> Result<Vec<BackupTopic>, Failure> {
    let mut origins = Origins::load(restore).await?;
    let image = restore.broker.image();
    let mut new_ids = Vec::new();
    for (id, name) in topics {
        let existing = restored_as(&image, name, *id);
        // Under another name, a topic gets no offsets, and only its records have to be the same.
        if let Some(existing) = existing
            && by_id(restore, *id)?.name == *name
        {
            origins.refuse_mixture(name, existing)?;
        }
        new_ids.push((creates && existing.is_none()).then(|| origins.new_id()));
    }
    origins.store().await?;
    let image = &image;
    let restoring = topics.iter().zip(new_ids).map(|((id, name), new_id)| async move {
        let outcome = Box::pin(one(restore, image, by_id(restore, *id)?, name, new_id)).await;
        restore.report.tolerate(format_args!("topic {}", quote(name)), outcome)
    });
    Ok(try_join_all(restoring.collect::<Vec<_>>()).await?.into_iter().flatten().collect())
}

/// Creates the topic if it gets a `new_id`, and otherwise only examines its backup.
async fn one(
    restore: &Restore<'_>,
    image: &Image,
    source: &CatalogTopic,
    name: &str,
    new_id: Option<TopicId>,
) -> Result<BackupTopic, Failure> {
    let Restore { broker, plan, request, .. } = restore;
    let mut shown = shown(image, source, name);
    if shown.is_name_taken {
        return Err(name_taken(restore, image, name));
    }
    if plan.consistent().is_some_and(|cut| cut.topic(source.id).is_none()) {
        return Err(needs_latest(&format!(
            "topic {} did not exist at the consistent cut",
            quote(&source.name)
        )));
    }
    check_topic_name(name)?;
    refuse_internal(name, "restored")?;
    require_disk(broker)?;
    let mut given = settings::canonical(&source.settings)?;
    leader_racks::adapt(restore, image, format_args!("topic {}", quote(name)), &mut given);
    let not_copied = given.remove_entry("copy_to_bucket").filter(|(_, value)| value == "false");
    let is_imported = !BucketConfig::of(&given).may_offload;
    let began = Instant::now();
    let closed = restore.closed(source).await?;
    let task = Task { topic: source, closed: closed.as_ref(), to: new_id, is_imported };
    let outlining =
        stream::iter(0..source.partitions).map(|index| partition::outline(restore, task, index));
    let outlines: Vec<_> = outlining.buffered(PARTITIONS_IN_FLIGHT).try_collect().await?;
    shown.records = outlines.iter().map(|it| it.offsets.end - it.offsets.start).sum();
    shown.is_downloaded = is_imported && shown.records > 0;
    shown.untrimmed = outlines.iter().map(|it| it.untrimmed).sum();
    shown.left_out = outlines.iter().map(|it| it.left_out).sum();
    shown.max_timestamp_ms = outlines.iter().map(|it| it.max_timestamp).max().filter(|ms| *ms >= 0);
    judge(restore, source, closed.as_ref(), &outlines)?;
    // Copying stays off only for an empty topic, because records from before it was turned off need
    // the bucket.
    given.extend(not_copied.filter(|_| shown.records == 0));
    if let Some(existing) = restored_as(image, name, source.id) {
        check_repetition(restore, name, existing, &outlines).await?;
    } else {
        let age = match request.at_ms {
            None => Age::Newest(
                shown.max_timestamp_ms.map(|ms| broker.clock.wall_ms().saturating_sub(ms)),
            ),
            Some(_) if plan.lacks_settings() => Age::PastWithOtherSettings,
            Some(_) => Age::Past,
        };
        shown.suspended = retention::suspend(age, &mut given)?;
    }
    if let Some(id) = new_id {
        refuse_if_late(restore, name, began)?;
        let replicas = shown.replication_factors.1;
        topic_defaults::preserve(broker.image().topic_defaults(), source, replicas, &mut given);
        let tiering = |outline: &Outline| {
            Tiering::restored(source.id, (outline.offsets.start, outline.offsets.end), is_imported)
        };
        create(restore, id, &shown, given, outlines.iter().map(tiering).collect()).await?;
    }
    Ok(shown)
}

/// Reports why a topic may lack records although its partitions are intact.
fn judge(
    restore: &Restore<'_>,
    topic: &CatalogTopic,
    closed: Option<&ConsistentCut>,
    outlines: &[Outline],
) -> Result<(), Failure> {
    let Restore { plan, report, request, .. } = restore;
    let add = |lack| report.add(&Shortfall::Topic { name: topic.name.clone(), lack });
    let name = quote(&topic.name);
    if !topic.is_copied() || plan.consistent().is_some_and(|cut| cut.leaves_out(topic.id)) {
        if !plan.is_excluded(topic) {
            return add(Lack::NotCopied);
        }
        report.warn(format!("topic {name} {}", Lack::NotCopied));
        return Ok(());
    }
    if plan.choice.is_consistent {
        return Ok(());
    }
    if restore.is_wanted_as_deleted(topic) {
        let ends: Vec<_> = outlines.iter().map(|it| it.offsets.end).collect();
        return verdict::of_deleted(topic, closed, &ends).map_or(Ok(()), add);
    }
    let is_after_cut = plan.cut.as_ref().is_none_or(|cut| cut.topic(topic.id).is_none());
    if is_after_cut && outlines.iter().all(|it| it.offsets.is_empty()) && plan.cut.is_some() {
        report.warn(format!("topic {name} is empty: it was created after the cut, and had no records in the backup yet"));
    }
    if is_after_cut && request.at_ms.is_some() && outlines.iter().any(|it| it.was_restored) {
        add(Lack::RestoredLater)?;
    }
    let is_compacted =
        topic.settings.get("cleanup_policy").is_some_and(|policy| policy.contains("compact"));
    if request.state == RestoredState::Unspecified
        && outlines
            .iter()
            .any(|outline| outline.passes_cut && (is_compacted || outline.is_transactional))
    {
        add(Lack::AheadOfCut)?;
    }
    verdict::of_reaches(plan, request.at_ms, outlines.iter().map(|it| it.reach)).map_or(Ok(()), add)
}

/// Once a restored topic is backed up, its name no longer stands for the deleted one.
fn name_taken(restore: &Restore<'_>, image: &Image, name: &str) -> Failure {
    let mut namesakes =
        restore.catalog.topics.iter().filter(|topic| topic.name == name && !topic.is_expired);
    let origin = namesakes.find(|it| restored_as(image, name, it.id).is_some());
    let resume = origin.map(|it| format!(", or resume its restore by giving the id {}", it.id));
    let name = quote(name);
    let resume = resume.unwrap_or_default();
    let message = format!("topic {name} already exists; restore under another name{resume}");
    Failure::new(ErrorCode::TopicExists, message)
}

/// Fails if the topic's first manifests are so old that they may have been purged as abandoned.
fn refuse_if_late(restore: &Restore<'_>, name: &str, began: Instant) -> Result<(), Failure> {
    let limit = purge::restore_limit(restore.timing);
    if began.elapsed() < limit {
        return Ok(());
    }
    let message = format!(
        "restoring topic {} took more than {limit:?}, so its first manifests may have been deleted; \
         raise `bucket_keep_deleted` on this cluster, and try again",
        quote(name)
    );
    Err(Failure::new(ErrorCode::NotReady, message))
}

/// Refuses to call a topic restored if an earlier restore gave it other records.
async fn check_repetition(
    restore: &Restore<'_>,
    name: &str,
    topic_id: TopicId,
    outlines: &[Outline],
) -> Result<(), Failure> {
    let comparing = stream::iter(0..).zip(stream::iter(0..outlines.len())).map(|(partition, at)| async move {
        let id = TopicPartition { topic_id, partition };
        let wanted = &outlines[at].offsets;
        let _turn = restore.in_flight.acquire().await;
        let end = restore.broker.image().tiering(id).origin.map_or(0, |(_, end)| end);
        let start = partition::restored(restore, id).await?.restored.map(|offsets| offsets.start);
        if end == wanted.end && start.is_none_or(|start| start == wanted.start) {
            return Ok(());
        }
        let message = format!(
            "topic {} was already restored, but from another time of the backup; delete it first, or \
             restore under another name",
            quote(name)
        );
        Err(Failure::new(ErrorCode::TopicExists, message))
    });
    comparing.buffered(PARTITIONS_IN_FLIGHT).try_collect().await
}

async fn create(
    restore: &Restore<'_>,
    id: TopicId,
    shown: &BackupTopic,
    given: TopicSettings,
    partitions: Vec<Tiering>,
) -> Result<(), Failure> {
    let Restore { broker, catalog, request, .. } = restore;
    let topic = CreateTopic {
        name: shown.name.clone(),
        id,
        partitions: shown.partitions,
        replication_factor: shown.replication_factors.1,
        settings: settings::understood(&given),
        seed: broker.tasks.random_seed(),
        validate_only: false,
        given: Some(given),
        replicas: Vec::new(),
    };
    let after_source = catalog.next_producer_id.saturating_add(PRODUCER_ID_JUMP);
    let next_producer_id = if restore.is_own_backup() { 0 } else { after_source };
    let change = ChangeTiering::Restore { topic, partitions, next_producer_id };
    let exists = |image: &Image| image.topic_by_id(id).is_some();
    broker.change_tiering(change, exists, timeout(request.timeout_ms)).await
}

/// The topic of this name, if it was restored from the one with this id.
pub(super) fn restored_as(image: &Image, name: &str, from: TopicId) -> Option<TopicId> {
    let topic_id = image.topic(name)?.id;
    let (origin, _) = image.tiering(TopicPartition { topic_id, partition: 0 }).origin?;
    (origin == from).then_some(topic_id)
}

/// A topic of the backup as it would be restored under a name.
pub(super) fn shown(image: &Image, topic: &CatalogTopic, name: &str) -> BackupTopic {
    let brokers = image.brokers().filter(|broker| !broker.draining).count().max(1);
    let replicas = topic.replication_factor.min(brokers.try_into().unwrap_or(u16::MAX));
    let factors = (topic.replication_factor, replicas);
    let mut shown = BackupTopic::new(topic.id, name.to_owned(), topic.partitions, factors);
    shown.is_deleted = topic.deleted_ms.is_some();
    shown.is_restored = restored_as(image, name, topic.id).is_some();
    shown.is_name_taken = image.topic(name).is_some() && !shown.is_restored;
    shown
}
