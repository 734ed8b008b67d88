//! Finds, surveys and creates the topics of a restore.

use futures_util::{StreamExt as _, TryStreamExt as _, future::try_join_all, stream};
use tidemark_bucket::{CatalogTopic, layout};
use tidemark_controller::{
    BucketConfig, ChangeTiering, CreateTopic, Image, Tiering, TopicConfig,
    names::{check_topic_name, quote},
    settings,
};
use tidemark_protocol::{
    ErrorCode, Failure, TimestampMs, TopicId, TopicPartition, is_internal_topic,
    messages::{BackupTopic, TopicSettings},
};
use tidemark_service::{refuse_internal, require_disk, timeout};
use tokio::time::Instant;

use super::{
    PARTITIONS_IN_FLIGHT, Restore, TOPICS_MAX, consistent, coverage, leader_racks,
    origins::Origins,
    partition::{self, Outline},
    receipts::Items,
    schemas, topic_defaults,
};
use crate::purge;

/// The source may have allocated producer ids after its last catalog. Its producers may still be
/// running, and must not share an id with a new one.
const PRODUCER_ID_JUMP: u64 = 1 << 32;
/// Most other topics of the same name that a warning lists.
const NAMESAKES_MAX: usize = 10;

/// The part of the receipts that has the topics of a cluster's restore, and the item that it begins with.
const PART: &str = "topics";
const BEGUN: &str = "cluster";

/// Only from now on do topics get receipts. One that was restored by itself, and then deleted, must not be
/// missing from the first restore of the cluster.
pub(super) async fn begin_cluster(restore: &Restore<'_>) -> Result<(), Failure> {
    let mut items = Items::load_for_time(restore, PART).await?;
    items.add(BEGUN.to_owned());
    items.store().await
}

/// The topics whose names sort after this one.
pub(super) async fn page(restore: &Restore<'_>, after: &str) -> Result<Vec<BackupTopic>, Failure> {
    let (items, image) = (Items::load_for_time(restore, PART).await?, restore.broker.image());
    let topics = match restore.consistent {
        Some(cut) => consistent::topics(restore, cut)?,
        None => restore.catalog.topics_at(restore.request.at_ms, false),
    };
    if let Some(cut) = restore.consistent {
        Origins::load(restore).await?.refuse_others(&image)?;
        if after.is_empty() {
            consistent::check_later_topics(restore, cut).await?;
        }
    } else if restore.request.at_ms.is_some_and(|at_ms| restore.catalog.has_expired_since(at_ms)) {
        restore.report.doubt(
            "the restore may lack whole topics of that time: the backup no longer has those that were \
             deleted longer ago than `bucket_keep_deleted`"
                .to_owned(),
        );
    }
    let topics =
        topics.into_values().filter(|it| *it.name > *after && !is_internal_topic(&it.name));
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

/// The topic with this name or id.
pub(super) async fn find(restore: &Restore<'_>, name: &str) -> Result<BackupTopic, Failure> {
    let Restore { broker, catalog, request, report, .. } = restore;
    let Some(topic) = catalog.topics_at(request.at_ms, true).remove(name) else {
        let id = TopicId::parse(name).ok_or_else(|| no_topic(restore, &quote(name)))?;
        let topic = by_id(restore, id)?;
        return Ok(shown(&broker.image(), topic, &topic.name));
    };
    let others = catalog.topics.iter().filter(|it| it.name == name && it.id != topic.id);
    let others = others.filter(|it| it.deleted_ms.is_some() && !it.is_expired).rev();
    let others: Vec<_> = others.take(NAMESAKES_MAX).collect();
    if !others.is_empty() {
        refuse_small_successor(restore, topic, &others).await?;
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

/// A running client creates a deleted topic again, and that one is hardly what the operator wants.
async fn refuse_small_successor(
    restore: &Restore<'_>,
    topic: &CatalogTopic,
    earlier: &[&CatalogTopic],
) -> Result<(), Failure> {
    let records = count_records(restore, topic).await?;
    if restore.request.at_ms.is_some() || topic.deleted_ms.is_none() && records > 0 {
        return Ok(());
    }
    for other in earlier {
        let more = count_records(restore, other).await?;
        if more > records {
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

async fn count_records(restore: &Restore<'_>, topic: &CatalogTopic) -> Result<u64, Failure> {
    let mut count = 0;
    for partition in 0..topic.partitions {
        let dir =
            layout::partition(restore.cluster_id, TopicPartition { topic_id: topic.id, partition });
        let newest = restore.bucket.intact_manifest(&dir).await?.document;
        count += newest.map_or(0, |(manifest, _)| manifest.end - manifest.start);
    }
    Ok(count)
}

fn by_id<'a>(restore: &Restore<'a>, id: TopicId) -> Result<&'a CatalogTopic, Failure> {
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

/// What restoring these topics would give, and the latest cut that they allow.
pub(super) async fn survey(
    restore: &Restore<'_>,
    topics: &[(TopicId, String)],
) -> Result<(Vec<BackupTopic>, Option<TimestampMs>), Failure> {
    let surveyed = for_all(restore, topics, false).await?;
    let latest = restore.cut_ms();
    let complete_ms = surveyed.iter().filter_map(|it| it.complete_ms).min();
    let complete_ms = complete_ms.filter(|_| restore.consistent.is_none());
    let complete_ms = complete_ms.map(|ms| ms.saturating_sub(restore.cut.skew_ms).max(0));
    let cut_ms = latest.map(|latest| latest.min(complete_ms.unwrap_or(latest)));
    Ok((surveyed.into_iter().map(|it| it.shown).collect(), cut_ms))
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
    for Restored { shown, .. } in created.iter().filter(|_| has_cluster) {
        if by_id(restore, shown.id)?.name == shown.name {
            items.add(shown.id.to_string());
        }
    }
    items.store().await?;
    let index = restore.broker.image().metadata_index();
    // An error means that the broker is stopping, and the topics exist all the same.
    drop(restore.broker.assigned.clone().wait_for(|assigned| *assigned >= index).await);
    Ok(created.into_iter().map(|it| it.shown).collect())
}

struct Restored {
    shown: BackupTopic,
    /// The least of its partitions.
    complete_ms: Option<TimestampMs>,
}

async fn for_all(
    restore: &Restore<'_>,
    topics: &[(TopicId, String)],
    creates: bool,
) -> Result<Vec<Restored>, Failure> {
    let (mut origins, image) = (Origins::load(restore).await?, restore.broker.image());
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
) -> Result<Restored, Failure> {
    let Restore { broker, request, .. } = restore;
    let mut shown = shown(image, source, name);
    if shown.is_name_taken {
        return Err(name_taken(restore, image, name));
    }
    consistent::require_topic(restore, source)?;
    check_topic_name(name)?;
    refuse_internal(name, "restored")?;
    require_disk(broker)?;
    let then = request.at_ms.map_or(&source.settings, |at_ms| source.settings_at(at_ms));
    let mut given = settings::canonical(then)?;
    leader_racks::adapt(restore, image, format_args!("topic {}", quote(name)), &mut given);
    let not_copied = given.remove_entry("copy_to_bucket").filter(|(_, value)| value == "false");
    let is_imported = !BucketConfig::of(&given).may_offload;
    let began = Instant::now();
    let outlining = stream::iter(0..source.partitions)
        .map(|index| partition::outline(restore, source, index, new_id, is_imported));
    let outlines: Vec<_> = outlining.buffered(PARTITIONS_IN_FLIGHT).try_collect().await?;
    shown.records = outlines.iter().map(|it| it.offsets.end - it.offsets.start).sum();
    shown.is_downloaded = is_imported && shown.records > 0;
    shown.untrimmed = outlines.iter().map(|it| it.untrimmed).sum();
    shown.left_out = outlines.iter().map(|it| it.left_out).sum();
    shown.max_timestamp_ms = outlines.iter().map(|it| it.max_timestamp).max().filter(|ms| *ms >= 0);
    if shown.records == 0 {
        coverage::check_empty(restore, source);
    }
    // A topic that did not exist yet is right if it is empty, unless it continues another one.
    let is_later = request.at_ms.is_some_and(|at_ms| at_ms.max(0) < source.absent_ms);
    if !is_later || shown.records > 0 || outlines.iter().any(|it| it.was_restored) {
        if not_copied.is_some() {
            coverage::report_uncopied(restore, source, &outlines);
        } else if !coverage::check_deleted(restore, source, &outlines).await? {
            coverage::check(restore, source, &outlines);
        }
    }
    // Records from before copying was turned off need the bucket.
    given.extend(not_copied.filter(|_| shown.records == 0));
    if let Some(existing) = restored_as(image, name, source.id) {
        check_repetition(restore, name, existing, &outlines).await?;
    } else {
        shown.suspended = suspend_retention(restore, &shown, &mut given)?;
    }
    if let Some(id) = new_id {
        refuse_if_late(restore, name, began)?;
        let replicas = shown.replication_factors.1;
        topic_defaults::preserve(broker.image().topic_defaults(), source, replicas, &mut given);
        let tiering = |it: &Outline| {
            Tiering::restored(source.id, (it.offsets.start, it.offsets.end), is_imported)
        };
        create(restore, id, &shown, given, outlines.iter().map(tiering).collect()).await?;
    }
    Ok(Restored { shown, complete_ms: outlines.iter().filter_map(|it| it.complete_ms).min() })
}

/// Once a restored topic is backed up, its name no longer stands for the deleted one.
fn name_taken(restore: &Restore<'_>, image: &Image, name: &str) -> Failure {
    let mut namesakes =
        restore.catalog.topics.iter().filter(|it| it.name == name && !it.is_expired);
    let origin = namesakes.find(|it| restored_as(image, name, it.id).is_some());
    let resume = origin.map(|it| format!(", or resume its restore by giving the id {}", it.id));
    let (name, resume) = (quote(name), resume.unwrap_or_default());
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

/// Removes the limits that would delete the records again, and returns them.
fn suspend_retention(
    restore: &Restore<'_>,
    topic: &BackupTopic,
    given: &mut TopicSettings,
) -> Result<Vec<String>, Failure> {
    let config = TopicConfig::new(&settings::understood(given), given)?;
    let age_ms = topic.max_timestamp_ms.map(|ms| restore.broker.clock.wall_ms().saturating_sub(ms));
    let has_expired =
        age_ms.zip(config.retention_ms).is_some_and(|(age, kept)| age > kept.cast_signed());
    let is_of_the_past = restore.request.at_ms.is_some();
    let limits = [
        ("retention_ms", config.retention_ms.filter(|_| is_of_the_past || has_expired)),
        ("retention_bytes", config.retention_bytes.filter(|_| is_of_the_past)),
    ];
    let mut suspended = Vec::new();
    for (name, limit) in limits.into_iter().filter(|_| config.cleanup_policy.delete) {
        if let Some(limit) = limit {
            given.insert(name.to_owned(), "unlimited".to_owned());
            suspended.push(format!("{name}={limit}"));
        }
    }
    Ok(suspended)
}

/// Refuses to call a topic restored if an earlier restore gave it other records.
async fn check_repetition(
    restore: &Restore<'_>,
    name: &str,
    topic_id: TopicId,
    outlines: &[Outline],
) -> Result<(), Failure> {
    let comparing = stream::iter(0..).zip(stream::iter(0..outlines.len())).map(|(partition, at)| async move {
        let (id, wanted) = (TopicPartition { topic_id, partition }, &outlines[at].offsets);
        let _turn = restore.in_flight.acquire().await;
        let end = restore.broker.image().tiering(id).origin.map_or(0, |(_, end)| end);
        let start = partition::restored(restore, id).await?.restored.map(|it| it.start);
        // A survey does not know the cut yet, on which undone trims depend.
        let is_exact = restore.request.cut_ms.is_some() || restore.is_own_backup();
        if end == wanted.end && start.is_none_or(|start| start == wanted.start || !is_exact) {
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
fn shown(image: &Image, topic: &CatalogTopic, name: &str) -> BackupTopic {
    let brokers = image.brokers().filter(|broker| !broker.draining).count().max(1);
    let replicas = topic.replication_factor.min(brokers.try_into().unwrap_or(u16::MAX));
    let factors = (topic.replication_factor, replicas);
    let mut shown = BackupTopic::new(topic.id, name.to_owned(), topic.partitions, factors);
    shown.is_deleted = topic.deleted_ms.is_some();
    shown.is_restored = restored_as(image, name, topic.id).is_some();
    shown.is_name_taken = image.topic(name).is_some() && !shown.is_restored;
    shown
}
