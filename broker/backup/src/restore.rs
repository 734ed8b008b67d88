//! Restores a backup. The client asks for one step after the other, and an interrupted restore is simply
//! repeated. Its only state is the [`receipts`] in the bucket.
//!
//! The [`plan`] says which state is restored, and the [`verdict`] what that lacks. The other files carry it out.

mod access;
mod groups;
mod internal;
mod leader_racks;
mod listing;
mod origins;
mod partition;
mod plan;
mod positions;
pub(crate) mod queues;
mod receipts;
mod report;
mod retention;
mod saved;
mod schema_ids;
mod schemas;
mod source;
mod topic_defaults;
mod topics;
mod verdict;

use std::time::Duration;

use tidemark_bucket::{Bucket, Catalog, CatalogTopic, consistent::ConsistentCut};
use tidemark_node::{
    bucket::{GROUPS_TOPIC, Timing},
    inventory::State,
    membership::readiness::reach_active_controller,
};
use tidemark_protocol::{
    ErrorCode, Failure, TimestampMs, TopicId,
    messages::{Operation, RestoreRequest, RestoreResponse, RestoreStep},
};
use tidemark_security::access::CLUSTER;
use tidemark_service::{Guarded, audit, timeout};
use tokio::sync::Semaphore;

use self::{
    plan::{Basis, Plan},
    receipts::Items,
    report::Report,
};
use crate::{Context, wrong_store};

/// Most topics in a page of the plan, and in one step.
const TOPICS_MAX: usize = 1_000;
const PARTITIONS_IN_FLIGHT: usize = 64;
/// Enough for several elections.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(30);

/// One step in progress.
struct Restore<'a> {
    broker: &'a Guarded,
    bucket: &'a Bucket,
    timing: Timing,
    request: &'a RestoreRequest,
    cluster_id: &'a str,
    plan: &'a Plan,
    /// The catalog of `plan`.
    catalog: &'a Catalog,
    report: &'a Report,
    in_flight: Semaphore,
}

pub(crate) async fn restore(
    broker: Guarded,
    request: RestoreRequest,
) -> Result<RestoreResponse, Failure> {
    let attempt = audit::cluster::restore(&broker, &request);
    attempt.run_and(|broker| restore_step(broker, request), audit::cluster::restored).await
}

async fn restore_step(
    broker: Guarded,
    request: RestoreRequest,
) -> Result<RestoreResponse, Failure> {
    // A restore reads every topic of the backup, whatever its ACLs were.
    broker.require(Operation::Alter, CLUSTER)?;
    let Some(handle) = &broker.bucket else {
        let message = "this broker has no bucket; start all nodes with the backup's `bucket_url`";
        return Err(Failure::new(ErrorCode::InvalidRequest, message));
    };
    let broker = &broker;
    let bucket = &handle.bucket;
    let request = &request;
    let restoring = async {
        broker.await_current(request.timeout_ms).await?;
        await_latest_metadata(broker, request).await?;
        let report = &Report::new(request);
        let (cluster_id, plan) = &Box::pin(source::find(broker, bucket, request, report)).await?;
        let catalog = &plan.backup.catalog;
        access::refuse_open(broker, cluster_id, catalog, request)?;
        if !request.step.only_reads() {
            wrong_store::check(Context { node: broker, handle }).await?;
        }
        let in_flight = Semaphore::new(PARTITIONS_IN_FLIGHT);
        let restore = Restore {
            broker,
            bucket,
            timing: handle.timing,
            request,
            cluster_id,
            plan,
            catalog,
            report,
            in_flight,
        };
        let mut response = restore.run().await?;
        (response.shortfalls, response.warnings) = report.take();
        response.is_cut_outdated = report.is_cut_outdated();
        Ok(response)
    };
    // Unlike other requests, a step may ask for any timeout, because the check of a large topic
    // cannot be divided.
    let wait = Duration::from_millis(request.timeout_ms.into());
    let shutdown = broker.tasks.shutdown();
    let outcome = shutdown.or_stop(tokio::time::timeout(wait, Box::pin(restoring))).await;
    let stopping = || Failure::new(ErrorCode::NotReady, format!("node {} is stopping", broker.id));
    outcome.ok_or_else(stopping)?.unwrap_or_else(|_elapsed| {
        let message =
            format!("a step of the restore has not finished within {wait:?}; raise `--timeout`");
        Err(Failure::new(ErrorCode::Timeout, message))
    })
}

/// Each step decides from the metadata what is restored already, and another node may have run the
/// step before it. With older metadata, a step would skip a topic's offsets, or replace a user's
/// new password.
async fn await_latest_metadata(broker: &Guarded, request: &RestoreRequest) -> Result<(), Failure> {
    // This expires before the step does, so that the client learns the cause.
    let wait = CONTROLLER_TIMEOUT.min(timeout(request.timeout_ms) / 2);
    tokio::time::timeout(wait, reach_active_controller(broker)).await.map_err(|_elapsed| {
        let message = format!(
            "node {} cannot reach the active controller; check that a majority of the controllers \
             is running",
            broker.id
        );
        Failure::new(ErrorCode::Timeout, message)
    })
}

impl Restore<'_> {
    async fn run(&self) -> Result<RestoreResponse, Failure> {
        let mut response = RestoreResponse::default();
        self.cluster_id.clone_into(&mut response.cluster_id);
        (response.catalog_ms, response.can_survey) = (self.catalog.written_ms, true);
        response.group_partitions = self.groups_topic().map_or(0, |topic| topic.partitions);
        (response.cut_ms, response.checks_deletions) = (self.plan.basis().at_ms(), true);
        response.consistent_cut = self.plan.cut.as_ref().map(|cut| cut.number);
        if self.plan.choice.is_consistent && self.plan.lacks_cut_at_time() {
            self.report.note_outdated_cut();
        }
        match &self.request.step {
            RestoreStep::Plan { after } => {
                topic_defaults::announce(self);
                if after.is_empty() {
                    Box::pin(schemas::survey(self)).await?;
                    Box::pin(groups::survey(self)).await?;
                }
                response.topics = Box::pin(listing::page(self, after)).await?;
            }
            RestoreStep::PlanTopic { name } => {
                response.topics.push(Box::pin(listing::find(self, name)).await?);
            }
            RestoreStep::Survey { topics } if topics.len() <= TOPICS_MAX => {
                response.topics = Box::pin(topics::survey(self, topics)).await?;
                // A topic that is wanted as it was at its deletion has a cut of its own, so the
                // plan's cut does not apply.
                let is_deleted = |(id, _): &(TopicId, String)| {
                    listing::by_id(self, *id).is_ok_and(|topic| self.is_wanted_as_deleted(topic))
                };
                response.cut_ms.take_if(|_| topics.iter().any(is_deleted));
            }
            RestoreStep::Topics { topics } if topics.len() <= TOPICS_MAX => {
                response.topics = Box::pin(topics::create_all(self, topics)).await?;
            }
            RestoreStep::Access => Box::pin(self.metadata(&mut response)).await?,
            RestoreStep::Schemas => {
                // This is the step before the topics, and only a cluster's restore has it.
                let mut items = Items::load_for_time(self, "schemas-and-defaults").await?;
                Box::pin(topic_defaults::restore(self, &mut items)).await?;
                response.restored = Box::pin(schemas::restore(self, &mut items)).await?;
                items.store().await?;
                Box::pin(topics::begin_cluster(self)).await?;
            }
            RestoreStep::Groups { partition, topic } => {
                Box::pin(groups::restore(self, *partition, *topic, &mut response)).await?;
            }
            RestoreStep::SurveyGroups { partition, topic, groups } => {
                let saved = Box::pin(groups::due(self, *partition, *topic)).await?;
                response.active_groups =
                    groups.iter().filter(|group| saved.contains(*group)).cloned().collect();
            }
            _ => {
                let message = format!("a step of a restore has at most {TOPICS_MAX} topics");
                return Err(Failure::new(ErrorCode::InvalidRequest, message));
            }
        }
        Ok(response)
    }

    /// Restores every kind of state that no other step does.
    async fn metadata(&self, response: &mut RestoreResponse) -> Result<(), Failure> {
        let mut items = Items::load(self, "access").await?;
        for state in State::ALL {
            match state {
                // The steps `Schemas`, `Topics` and `Groups` restore these.
                State::Schemas
                | State::TopicDefaults
                | State::ProducerIds
                | State::TopicSettings
                | State::LogStarts
                | State::Records
                | State::GroupOffsets
                | State::QueueProgress => {}
                State::GroupSettings => {
                    for group in self.catalog.group_settings.keys() {
                        if items.take(format!("group {group}")) {
                            queues::restore_settings(self, group).await?;
                        }
                    }
                }
                State::Quotas => response.restored += access::quotas(self, &mut items).await?,
                State::Users => {
                    (response.users, response.missing_users) =
                        access::users(self, &mut items).await?;
                }
                State::Acls => {
                    response.restored +=
                        access::acls(self, &mut items, &response.missing_users).await?;
                }
            }
        }
        items.store().await
    }

    fn is_own_backup(&self) -> bool {
        self.plan.choice.is_own
    }

    /// Notes that the consistent cut is outdated if it is much older than a record that it lacks.
    /// This does not apply to a restore to a given time.
    fn note_left_out(&self, record_ms: Option<TimestampMs>) {
        let both = self.plan.consistent().zip(record_ms).filter(|_| self.request.at_ms.is_none());
        if both.is_some_and(|(cut, record_ms)| self.plan.is_behind(cut.at_ms, record_ms)) {
            self.report.note_outdated_cut();
        }
    }

    /// This cluster knows of its own deletions before its catalog does.
    fn is_deleted(&self, topic: &CatalogTopic) -> bool {
        topic.deleted_ms.is_some()
            || self.is_own_backup() && self.broker.image().topic_by_id(topic.id).is_none()
    }

    /// Whether the topic is wanted as it was at its deletion.
    fn is_wanted_as_deleted(&self, topic: &CatalogTopic) -> bool {
        let at_ms = self.request.at_ms;
        let is_gone =
            plan::is_deleted_by(topic, at_ms) || at_ms.is_none() && self.is_deleted(topic);
        is_gone && !self.plan.choice.is_consistent
    }

    /// The cut that was stored when the topic was deleted.
    async fn closed(&self, topic: &CatalogTopic) -> Result<Option<ConsistentCut>, Failure> {
        if self.plan.choice.is_consistent || !self.is_deleted(topic) {
            return Ok(None);
        }
        Ok(ConsistentCut::of_deleted(self.bucket, self.cluster_id, topic.id).await?)
    }

    /// What a topic is restored from. `closed` is its [own cut](Self::closed).
    fn basis_of<'a>(
        &'a self,
        topic: &CatalogTopic,
        closed: Option<&'a ConsistentCut>,
    ) -> Basis<'a> {
        if !self.is_wanted_as_deleted(topic) {
            return self.plan.basis();
        }
        closed.map(Basis::Cut).or(topic.gone_ms().map(Basis::Time)).unwrap_or(Basis::Newest)
    }

    fn groups_topic(&self) -> Option<&CatalogTopic> {
        self.catalog.topics.iter().find(|topic| topic.name == GROUPS_TOPIC)
    }
}
