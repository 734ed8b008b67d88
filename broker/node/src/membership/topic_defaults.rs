//! Publishes this broker's `topic_defaults` in the metadata. The controller puts a value into effect
//! once all brokers have published it.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use tidemark_controller::{
    BrokerRun, ChangeTopicDefaults, Command, DefaultSource, Image, PinnedSettings, Submission,
    TopicDefaults,
};
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{AuditChange, AuditEvent, AuditOutcome, TopicSettings},
};
use tidemark_runtime::{long_scan::long_scan, tasks::Shutdown};
use tidemark_security::audit::{Action, AuditLog, node_actor};
use tokio::time::{sleep, timeout};

use super::minimum_level;
use crate::Node;

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// While values conflict with a topic, await confirmation or lack agreement, which can last for days.
/// Each attempt looks at every topic.
const CONFLICT_PAUSE: Duration = Duration::from_secs(15);
/// Failures after which the reason is logged. The first ones are normal while a cluster starts.
const FAILURES_TOLERATED: u32 = 5;
/// How long a starting broker waits for its values to be published before it reports that it is ready.
const START_TIMEOUT: Duration = Duration::from_secs(2);
/// Changes of topics that are submitted at a time.
const CHANGES_IN_FLIGHT: usize = 32;

enum Outcome {
    Submitted,
    /// The controller would change nothing.
    Unchanged,
}

/// Runs until `shutdown`: the removal of another broker can complete an agreement.
pub async fn run(node: Arc<Node>, audit_log: Arc<AuditLog>, shutdown: Shutdown) {
    shutdown.or_stop(keep_published(&node, &audit_log)).await;
}

/// Waits briefly for the publication, so that the first clients of a new cluster get its defaults.
pub async fn published(node: &Node) {
    drop(timeout(START_TIMEOUT, node.images.clone().wait_for(|it| is_settled(node, it))).await);
}

fn is_settled(node: &Node, image: &Image) -> bool {
    !minimum_level::is_reached(image)
        || image.has_configured_defaults(node.id, &node.config.topic_defaults)
}

/// A topic that is created while the brokers disagree can need an override.
fn has_work(node: &Node, image: &Image) -> bool {
    !is_settled(node, image) || image.topic_defaults().may_need_overrides()
}

async fn keep_published(node: &Node, audit_log: &AuditLog) {
    let mut images = node.images.clone();
    let mut failures = 0;
    while images.wait_for(|image| has_work(node, image)).await.is_ok() {
        let defaults = node.image().topic_defaults().clone();
        match publish(node, audit_log).await {
            Ok(Outcome::Submitted) => failures = 0,
            Ok(Outcome::Unchanged) if !has_work(node, &node.image()) => {}
            Ok(Outcome::Unchanged) => {
                let confirmed = images.wait_for(|image| *image.topic_defaults() != defaults);
                drop(timeout(CONFLICT_PAUSE, confirmed).await);
            }
            Err(failure) => {
                failures += 1;
                if failures == FAILURES_TOLERATED {
                    tracing::warn!(%failure, "`topic_defaults` is not in effect yet; retrying");
                }
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// This run of the broker, and metadata that has its registration.
async fn registered(node: &Node) -> Result<(BrokerRun, Arc<Image>), Failure> {
    let run = BrokerRun { broker_id: node.id, broker_epoch: node.registered_epoch().await? };
    // The registration is the entry with that index.
    Ok((run, node.image_from(run.broker_epoch + 1).await?))
}

async fn publish(node: &Node, audit_log: &AuditLog) -> Result<Outcome, Failure> {
    let (run, before) = registered(node).await?;
    withhold(node, &overrides(node, &before)).await?;
    let configured = node.config.topic_defaults.clone();
    let change = ChangeTopicDefaults::Publish { run, configured };
    if long_scan(before.topic_count(), || before.has_defaults_change(&change)) {
        return Ok(Outcome::Unchanged);
    }
    let submission = Submission::ChangeTopicDefaults(change.clone());
    let is_done = |image: &Image| image.has_defaults_change(&change);
    node.control.submit_until(&submission, node.images.clone(), is_done, ATTEMPT_TIMEOUT).await?;
    log_outcome(node, audit_log, &before, &node.image());
    Ok(Outcome::Submitted)
}

/// The overrides that this broker's values need. A controller of 0.5.0 would put the values into effect.
pub(super) fn overrides(node: &Node, image: &Image) -> TopicSettings {
    let find = || image.withholding_defaults(node.id, &node.config.topic_defaults);
    long_scan(image.topic_count(), find)
}

/// Submits one change for each topic that still exists, except for values that somebody has set meanwhile.
pub(super) async fn alter_topics(
    node: &Node,
    topics: &[PinnedSettings],
    change: fn(&PinnedSettings) -> Command,
) -> Result<(), Failure> {
    for some in topics.chunks(CHANGES_IN_FLIGHT) {
        let checked = node.image();
        let unchanged = checked.unchanged_pins(some);
        let outcome = submit_all(node, unchanged.iter().map(change).collect()).await;
        // Some changes may have taken effect despite a failure.
        let overwritten = node.image().overwritten_by_pins(&unchanged, checked.metadata_index());
        submit_all(node, overwritten.iter().map(PinnedSettings::pin).collect()).await?;
        outcome?;
    }
    Ok(())
}

/// Returns once this node's metadata has the changes that have succeeded. A deleted topic is no failure.
async fn submit_all(node: &Node, commands: Vec<Command>) -> Result<(), Failure> {
    let submitting = commands.into_iter().map(async |command| {
        match node.control.command(command, ATTEMPT_TIMEOUT).await {
            Ok(committed) => node.image_from(committed.metadata_index).await.map(drop),
            Err(failure) if failure.code == ErrorCode::UnknownTopicOrPartition => Ok(()),
            Err(failure) => Err(failure),
        }
    });
    join_all(submitting).await.into_iter().collect()
}

pub(super) async fn withhold(node: &Node, overrides: &TopicSettings) -> Result<(), Failure> {
    if overrides.is_empty() {
        return Ok(());
    }
    let minimums = node.image().pinned_minimums(overrides);
    alter_topics(node, &minimums, PinnedSettings::pin).await?;
    let changes =
        overrides.iter().map(|(name, value)| (name.clone(), Some(value.clone()))).collect();
    let change = ChangeTopicDefaults::Alter { changes, may_delete: false };
    let submission = Submission::ChangeTopicDefaults(change.clone());
    let is_done = |image: &Image| image.has_defaults_change(&change);
    node.control.submit_until(&submission, node.images.clone(), is_done, ATTEMPT_TIMEOUT).await
}

fn audit_event(node: &Node, old: &TopicSettings, new: &TopicSettings) -> AuditEvent {
    let actor = node_actor(node.id);
    let action = Action::ClusterDefaults.name();
    let mut event = AuditEvent::new(actor, action, "cluster", AuditOutcome::Success);
    event.reason = Some("all brokers have these values in `topic_defaults`".to_owned());
    for name in TopicDefaults::settings().map(|setting| setting.name) {
        let old = old.get(name).cloned();
        let new = new.get(name).cloned();
        event.changes.extend((old != new).then(|| AuditChange::new(name.to_owned(), old, new)));
    }
    event
}

fn log_outcome(node: &Node, audit_log: &AuditLog, before: &Image, after: &Image) {
    let [old, new] =
        [before, after].map(|image| image.topic_defaults().set_in(DefaultSource::Configuration));
    if old != new {
        audit_log.record(audit_event(node, old, new));
    }
    let dynamic = after.topic_defaults().set_in(DefaultSource::Dynamic);
    for (name, configured) in &node.config.topic_defaults {
        if let Some(value) = dynamic.get(name).filter(|value| *value != configured) {
            tracing::warn!("the dynamic default {name}={value} overrides `topic_defaults`");
        }
    }
    for warning in after.configured_defaults_warnings() {
        tracing::info!("{warning}");
    }
}
