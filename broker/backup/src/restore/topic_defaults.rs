//! Restores the cluster-wide topic defaults, and keeps this cluster's from changing a restored topic.

use tidemark_bucket::CatalogTopic;
use tidemark_controller::{
    ChangeTopicDefaults, DefaultSource, TopicDefaults,
    settings::{self, LEADER_RACKS, MIN_INSYNC_REPLICAS},
};
use tidemark_protocol::{ErrorCode, Failure, messages::TopicSettings};
use tidemark_security::audit::Action;
use tidemark_service::{audit::cluster::CLUSTER_NAME, cluster::topic_defaults::commit};

use super::{Restore, leader_racks, receipts::Items};

/// Names the defaults in the plan, which a dry run shows too.
pub(super) fn announce(restore: &Restore<'_>) {
    let theirs = &restore.catalog.topic_defaults;
    if !restore.is_own_backup() && !theirs.is_empty() {
        let all: Vec<_> = theirs.iter().map(|(name, value)| format!("{name}={value}")).collect();
        restore.report.warn(format!(
            "the restore includes the source's topic defaults, which new topics inherit: {}",
            all.join(", ")
        ));
    }
}

/// Sets the source's defaults as dynamic ones. A value that this cluster has from the same or a stronger
/// source is kept, and so are the records of its topics.
pub(crate) async fn restore(restore: &Restore<'_>, items: &mut Items<'_>) -> Result<(), Failure> {
    let Restore { broker, catalog, request, report, .. } = restore;
    let theirs = &catalog.topic_defaults;
    if restore.is_own_backup() || theirs.is_empty() {
        return Ok(());
    }
    let image = broker.image();
    let (mut changes, here) = (settings::SettingChanges::new(), image.topic_defaults());
    let mut theirs = theirs.clone();
    leader_racks::adapt(restore, &image, "the set of topic defaults", &mut theirs);
    theirs.retain(|name, value| items.take(format!("default {name}={value}")));
    for (name, value) in &theirs {
        let was_dynamic = catalog.dynamic_topic_defaults.contains(name);
        match here.values(name).next() {
            Some((_, ours)) if ours == value => {}
            Some((source, ours)) if source == DefaultSource::Dynamic || !was_dynamic => {
                report.warn(format!(
                    "this cluster keeps its topic default {name}={ours}; the source's was {value}, \
                     and restored topics keep their values"
                ));
            }
            _ => drop(changes.insert(name.clone(), Some(value.clone()))),
        }
    }
    let mut attempt =
        broker.audit(Action::ClusterDefaults, CLUSTER_NAME).unless(changes.is_empty());
    for (name, value) in &changes {
        attempt.note(name, here.get(name), value.as_ref());
    }
    let change = ChangeTopicDefaults::Alter { changes, may_delete: false };
    let outcome = commit(broker, &change, request.timeout_ms).await;
    attempt.end(outcome.as_ref().err());
    match outcome {
        Err(failure)
            if matches!(failure.code, ErrorCode::InvalidConfig | ErrorCode::InvalidRequest) =>
        {
            let all = theirs.iter().map(|(name, it)| format!(" --set {name}={it}"));
            report.warn(format!(
                "the topic defaults were not restored, but restored topics keep their values ({}); \
                 `tidemark cluster defaults{}` sets them",
                failure.message,
                all.collect::<String>()
            ));
            Ok(())
        }
        outcome => outcome,
    }
}

/// Turns the effective settings that a topic is restored with into its own settings.
pub(super) fn preserve(
    defaults: &TopicDefaults,
    source: &CatalogTopic,
    replication_factor: u16,
    given: &mut TopicSettings,
) {
    let majority = settings::min_insync_replicas_for(replication_factor.into());
    if defaults
        .get(MIN_INSYNC_REPLICAS)
        .is_some_and(|it| it.parse().is_ok_and(|min| majority > min))
    {
        given.entry(MIN_INSYNC_REPLICAS.to_owned()).or_insert_with(|| majority.to_string());
    }
    // The restore may have changed values.
    let mut inherited = source.inherited.clone();
    inherited.retain(|name| source.settings.get(name) == given.get(name));
    let has_effect = |name: &str| TopicDefaults::settings_with_effect().any(|it| it.name == name);
    let settings =
        TopicDefaults::settings().filter(|it| has_effect(it.name) || inherited.contains(it.name));
    // A topic without racks of its own takes those of this cluster.
    let has_racks = given.contains_key(LEADER_RACKS);
    let settings = settings.filter(|it| it.name != LEADER_RACKS || has_racks);
    defaults.preserve(given, settings, |name| inherited.contains(name));
}
