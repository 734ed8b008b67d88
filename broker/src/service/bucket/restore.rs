//! Restores topics, ACLs and quotas. The client asks for one step after the other, so a broker keeps
//! no state of a restore, and an interrupted one is simply repeated.

use futures_util::{StreamExt as _, TryStreamExt as _, future::try_join_all, stream};
use tidemark_bucket::{Bucket, Catalog, CatalogTopic, Manifest, layout, restore::borrow};
use tidemark_controller::{
    AccessChange, BucketConfig, ChangeTiering, Command, CreateTopic, Image, Tiering,
    access::CHANGES_MAX,
    names::{check_topic_name, quote},
    settings,
};
use tidemark_protocol::{
    ErrorCode, Failure, TopicId, TopicPartition, is_internal_topic,
    messages::{BackupTopic, Operation, RestoreRequest, RestoreResponse, RestoreStep},
};
use tokio::sync::Semaphore;

use super::{groups, schemas, source};
use crate::{
    access::CLUSTER,
    bucket::GROUPS_TOPIC,
    service::{Guarded, refuse_internal, require_disk, timeout},
};

/// Most topics in a page of the plan, and in one step.
const TOPICS_MAX: usize = 1_000;
const PARTITIONS_IN_FLIGHT: usize = 64;
/// The source may have allocated producer ids after its last catalog. Its producers may still be
/// running, and must not share an id with a new one.
const PRODUCER_ID_JUMP: u64 = 1 << 32;

/// One step in progress.
pub(super) struct Restore<'a> {
    pub(super) broker: &'a Guarded,
    pub(super) bucket: &'a Bucket,
    pub(super) request: &'a RestoreRequest,
    pub(super) cluster_id: &'a str,
    pub(super) catalog: &'a Catalog,
    in_flight: Semaphore,
}

pub(crate) async fn restore(
    broker: &Guarded,
    request: RestoreRequest,
) -> Result<RestoreResponse, Failure> {
    // A restore reads every topic of the backup, whatever its ACLs were.
    broker.require(Operation::Alter, CLUSTER)?;
    let Some(handle) = &broker.bucket else {
        let message = "this broker has no bucket; start all nodes with the backup's `bucket_url`";
        return Err(Failure::new(ErrorCode::InvalidRequest, message));
    };
    let (bucket, request) = (&handle.bucket, &request);
    let restoring = async {
        broker.await_current(request.timeout_ms).await?;
        let (cluster_id, catalog) = source::find(broker, bucket, request).await?;
        let (cluster_id, catalog) = (cluster_id.as_str(), &catalog);
        let in_flight = Semaphore::new(PARTITIONS_IN_FLIGHT);
        Restore { broker, bucket, request, cluster_id, catalog, in_flight }.run().await
    };
    let (wait, shutdown) = (timeout(request.timeout_ms), broker.tasks.shutdown());
    let outcome = shutdown.or_stop(tokio::time::timeout(wait, Box::pin(restoring))).await;
    outcome.and_then(Result::ok).unwrap_or_else(|| {
        Err(Failure::new(
            ErrorCode::Timeout,
            "the restore has not finished; run it again to resume",
        ))
    })
}

impl Restore<'_> {
    async fn run(&self) -> Result<RestoreResponse, Failure> {
        let Self { broker, catalog, request, .. } = self;
        let mut response = RestoreResponse::default();
        self.cluster_id.clone_into(&mut response.cluster_id);
        response.catalog_ms = catalog.written_ms;
        response.group_partitions = self.groups_topic().map_or(0, |topic| topic.partitions);
        let image = broker.image();
        match &request.step {
            RestoreStep::Plan { after } => {
                let topics = catalog.topics_at(request.at_ms, false).into_values();
                let topics = topics.filter(|it| it.name > *after && !is_internal_topic(&it.name));
                let page = topics.take(TOPICS_MAX).map(|topic| shown(&image, topic, &topic.name));
                response.topics = page.collect();
            }
            RestoreStep::PlanTopic { name } => {
                let found = catalog.topics_at(request.at_ms, true).remove(name.as_str());
                let topic = found.ok_or_else(|| self.no_topic(&quote(name)))?;
                response.topics.push(shown(&image, topic, name));
            }
            RestoreStep::Topics { topics } if topics.len() <= TOPICS_MAX => {
                let restoring = topics.iter().map(|(id, name)| self.topic(*id, name));
                response.topics = try_join_all(restoring).await?;
                let index = broker.image().metadata_index();
                // An error means that the broker is stopping, and the topics exist all the same.
                drop(broker.assigned.clone().wait_for(|assigned| *assigned >= index).await);
            }
            RestoreStep::Access => {
                response.restored = self.access().await?;
                let users =
                    catalog.users.iter().filter(|it| !image.access().users.contains_key(*it));
                response.missing_users = users.cloned().collect();
            }
            RestoreStep::Schemas => response.restored = Box::pin(schemas::restore(self)).await?,
            RestoreStep::Groups { partition, topic } => {
                groups::restore(self, *partition, *topic, &mut response).await?;
            }
            _ => {
                let message = format!("a step of a restore has at most {TOPICS_MAX} topics");
                return Err(Failure::new(ErrorCode::InvalidRequest, message));
            }
        }
        Ok(response)
    }

    pub(super) fn groups_topic(&self) -> Option<&CatalogTopic> {
        self.catalog.topics.iter().find(|topic| topic.name == GROUPS_TOPIC)
    }

    fn no_topic(&self, name: &str) -> Failure {
        let message = format!(
            "the backup of cluster {} has no topic {name}, or it was deleted longer ago than \
             `bucket_keep_deleted`; `tidemark bucket list` shows what it has",
            self.cluster_id
        );
        Failure::new(ErrorCode::UnknownTopicOrPartition, message)
    }

    /// The new topic always has a new id, so it never shares a manifest with its source.
    async fn topic(&self, id: TopicId, name: &str) -> Result<BackupTopic, Failure> {
        let Self { broker, catalog, .. } = self;
        let source = catalog.topics.iter().find(|topic| topic.id == id && !topic.is_expired);
        let source = source.ok_or_else(|| self.no_topic(&id.to_string()))?;
        let mut restored = shown(&broker.image(), source, name);
        if restored.is_name_taken {
            let message =
                format!("topic {} already exists; restore under another name", quote(name));
            return Err(Failure::new(ErrorCode::TopicExists, message));
        }
        if broker.image().topic(name).is_some() {
            return Ok(restored);
        }
        check_topic_name(name)?;
        refuse_internal(name, "restored")?;
        require_disk(broker)?;
        let new_id = TopicId(broker.tasks.random_id().into_bytes());
        let borrowing = stream::iter(0..source.partitions).map(|it| self.partition(id, new_id, it));
        let states: Vec<_> = borrowing.buffered(PARTITIONS_IN_FLIGHT).try_collect().await?;
        restored.records = states.iter().map(|(start, end, _)| end - start).sum();
        restored.max_timestamp_ms = states.iter().map(|it| it.2).max().filter(|ms| *ms >= 0);
        let mut given = settings::canonical(&source.settings)?;
        if restored.records > 0 {
            // The records are from before copying was turned off, and the new topic needs the bucket.
            given.remove("copy_to_bucket");
        }
        let is_imported = !BucketConfig::of(&given).may_offload;
        let tiering = |(start, end, _)| Tiering::restored(id, (start, end), is_imported);
        let topic = CreateTopic {
            name: name.to_owned(),
            id: new_id,
            partitions: source.partitions,
            replication_factor: restored.replication_factors.1,
            settings: settings::understood(&given),
            seed: broker.tasks.random_seed(),
            validate_only: false,
            given: Some(given),
            replicas: Vec::new(),
        };
        let is_own = self.cluster_id == broker.cluster_id;
        let next_producer_id =
            if is_own { 0 } else { catalog.next_producer_id.saturating_add(PRODUCER_ID_JUMP) };
        let partitions = states.into_iter().map(tiering).collect();
        let change = ChangeTiering::Restore { topic, partitions, next_producer_id };
        let exists = |image: &Image| image.topic_by_id(new_id).is_some();
        broker.change_tiering(change, exists, timeout(self.request.timeout_ms)).await?;
        Ok(restored)
    }

    /// Writes a partition's first manifest. Returns its start, its end and its greatest timestamp.
    async fn partition(
        &self,
        from: TopicId,
        to: TopicId,
        partition: u32,
    ) -> Result<(u64, u64, i64), Failure> {
        let Self { broker, bucket, request, .. } = self;
        let _turn = self.in_flight.acquire().await;
        // The search for a time downloads an object.
        let bytes = if request.at_ms.is_some() { bucket.object_bytes() } else { 0 };
        let _lease =
            broker.memory.bucket_writes.claim(bytes.try_into().unwrap_or(usize::MAX)).await;
        let from = layout::partition(self.cluster_id, TopicPartition { topic_id: from, partition });
        let to = layout::partition(&broker.cluster_id, TopicPartition { topic_id: to, partition });
        let first: Manifest = Box::pin(borrow(bucket, &from, &to, request.at_ms)).await?;
        let max_timestamp = first.max_timestamp().min(request.at_ms.unwrap_or(i64::MAX));
        Ok((first.start, first.end, max_timestamp))
    }

    /// Whether ACLs are enforced stays as it is: the users have no passwords yet.
    async fn access(&self) -> Result<u64, Failure> {
        let acls = self.catalog.acls.iter().cloned().map(AccessChange::AddRule);
        let quotas = self.catalog.quotas.iter().cloned();
        let quotas = quotas.map(|(entity, quota)| AccessChange::SetQuota { entity, quota });
        let changes: Vec<_> = acls.chain(quotas).collect();
        for some in changes.chunks(CHANGES_MAX) {
            let command = Command::ChangeAccess { changes: some.to_vec() };
            self.broker.change_metadata(command, self.request.timeout_ms).await?;
        }
        Ok(changes.len() as u64)
    }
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
    shown.is_name_taken =
        image.topic(name).is_some() && restored_as(image, name, topic.id).is_none();
    shown
}
