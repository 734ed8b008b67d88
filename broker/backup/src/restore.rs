//! Restores a backup. The client asks for one step after the other, and an interrupted restore is simply
//! repeated. Its only state is the [`receipts`] in the bucket.
//!
//! A restore to a [`consistent`] cut takes everything from that. Otherwise each partition gets all the records
//! that its backup has. Group offsets, queue progress and log starts are then restored as of the cut, which is no
//! later than any partition's recovery point, so work may be repeated, but none is skipped.

mod access;
mod consistent;
mod coverage;
mod groups;
mod internal;
mod leader_racks;
mod origins;
mod partition;
mod positions;
pub(crate) mod queues;
mod receipts;
mod report;
mod saved;
mod schema_ids;
mod schemas;
mod source;
mod topic_defaults;
mod topics;

use std::time::Duration;

use tidemark_bucket::{Bucket, Catalog, CatalogTopic, Cut, consistent::ConsistentCut};
use tidemark_node::{
    bucket::{GROUPS_TOPIC, Timing},
    inventory::State,
    membership::readiness::reach_active_controller,
};
use tidemark_protocol::{
    ErrorCode, Failure, TimestampMs,
    messages::{Operation, RestoreRequest, RestoreResponse, RestoreStep},
};
use tidemark_security::access::CLUSTER;
use tidemark_service::{Guarded, audit, timeout};
use tokio::sync::Semaphore;

pub(super) use self::coverage::tolerance_ms;
use self::{receipts::Items, report::Report, source::Source};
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
    catalog: &'a Catalog,
    cut: &'a Cut,
    consistent: Option<&'a ConsistentCut>,
    /// Without `consistent`: a cut that spares the search for open transactions the records before it.
    earlier_cut: Option<&'a ConsistentCut>,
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
    let (broker, bucket, request) = (&broker, &handle.bucket, &request);
    let restoring = async {
        broker.await_current(request.timeout_ms).await?;
        await_latest_metadata(broker, request).await?;
        let report = &Report::new(request);
        let Source { cluster_id, catalog, cut } =
            &source::find(broker, bucket, request, report).await?;
        access::refuse_open(broker, cluster_id, catalog, request)?;
        if !request.step.only_reads() {
            wrong_store::check(Context { node: broker, handle }).await?;
        }
        let consistent = consistent::find(bucket, cluster_id, request, report).await?;
        let earlier_cut = consistent::find_earlier(bucket, cluster_id, request).await?;
        let in_flight = Semaphore::new(PARTITIONS_IN_FLIGHT);
        let restore = Restore {
            broker,
            bucket,
            timing: handle.timing,
            request,
            cluster_id,
            catalog,
            cut,
            consistent: consistent.as_ref(),
            earlier_cut: earlier_cut.as_ref(),
            report,
            in_flight,
        };
        let mut response = restore.run().await?;
        (response.shortfalls, response.warnings) = report.take();
        response.is_cut_outdated = report.is_cut_outdated();
        Ok(response)
    };
    // Unlike other requests, it may ask for any time, because the check of a large topic cannot be divided.
    let (wait, shutdown) =
        (Duration::from_millis(request.timeout_ms.into()), broker.tasks.shutdown());
    let outcome = shutdown.or_stop(tokio::time::timeout(wait, Box::pin(restoring))).await;
    let stopping = || Failure::new(ErrorCode::NotReady, format!("node {} is stopping", broker.id));
    outcome.ok_or_else(stopping)?.unwrap_or_else(|_elapsed| {
        let message =
            format!("a step of the restore has not finished within {wait:?}; raise `--timeout`");
        Err(Failure::new(ErrorCode::Timeout, message))
    })
}

/// Each step decides from the metadata what is restored already, and another node may have run the step
/// before it. With older metadata, it would skip a topic's offsets, or replace a user's new password.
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
        (response.cut_ms, response.consistent_cut) =
            (self.cut_ms(), self.consistent.map(|it| it.number));
        coverage::check_time(self);
        match &self.request.step {
            RestoreStep::Plan { after } => {
                topic_defaults::announce(self);
                if after.is_empty() {
                    Box::pin(schemas::survey(self)).await?;
                    Box::pin(groups::survey(self)).await?;
                }
                response.topics = Box::pin(topics::page(self, after)).await?;
            }
            RestoreStep::PlanTopic { name } => {
                response.topics.push(Box::pin(topics::find(self, name)).await?);
            }
            RestoreStep::Survey { topics } if topics.len() <= TOPICS_MAX => {
                (response.topics, response.cut_ms) = Box::pin(topics::survey(self, topics)).await?;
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
                    groups.iter().filter(|it| saved.contains(*it)).cloned().collect();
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
        self.cluster_id == self.broker.cluster_id
    }

    /// A time up to which the backup has all records, unless it is damaged, or restored at a time.
    fn latest_cut_ms(&self) -> Option<TimestampMs> {
        // In its own cluster, a topic is restored beside others that have lost nothing.
        let copied_ms = self.cut.at_ms.filter(|_| !self.is_own_backup());
        copied_ms.into_iter().chain(self.request.at_ms).min()
    }

    /// The time as of which offsets, queue progress and log starts are restored. `None`: the newest.
    fn cut_ms(&self) -> Option<TimestampMs> {
        if let Some(consistent) = self.consistent {
            return Some(consistent.at_ms);
        }
        let RestoreRequest { at_ms, cut_ms, step, .. } = self.request;
        let lag_ms =
            self.catalog.lag_ms.filter(|_| self.cut.at_ms.is_some() && !self.is_own_backup());
        let is_survey = matches!(step, RestoreStep::Survey { .. });
        let without_survey = at_ms.zip(lag_ms).filter(|_| !is_survey);
        let without_survey =
            without_survey.map(|(at_ms, lag_ms)| at_ms.saturating_sub_unsigned(lag_ms));
        cut_ms.or(without_survey).into_iter().chain(self.latest_cut_ms()).min()
    }

    fn groups_topic(&self) -> Option<&CatalogTopic> {
        self.catalog.topics.iter().find(|topic| topic.name == GROUPS_TOPIC)
    }
}
