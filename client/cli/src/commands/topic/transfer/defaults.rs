//! Keeps the topic defaults of the target cluster from changing a copied or imported topic. A setting
//! that the origin does not list has its built-in default there, and must have it here too.

use tidemark_client::{Admin, TopicChanges};
use tidemark_protocol::{messages::TopicSettings, topic_settings::is_carried};

use super::fill::{Plan, is_postponed};
use crate::exit::CliError;

/// Adds the built-in value to the plan for every default of the cluster that the plan leaves open, and
/// overrides the defaults that would delete or refuse records while the topic is filled. It can be
/// repeated.
pub(super) async fn override_inherited(admin: &Admin, plan: &mut Plan) -> Result<(), CliError> {
    // Empty for a user who may not read settings.
    let mut described = admin.describe_topic(&plan.topic).await?.settings;
    // Those with Kafka's names neither delete nor refuse records.
    described.retain(|it| is_carried(&it.name) && !it.name.contains('.'));
    let postponed = described.iter().map(|it| it.name.clone()).filter(|name| is_postponed(name));
    let unset: Vec<_> = postponed.collect();
    if unset.is_empty() {
        return Ok(());
    }
    // The topic may override these for now, so ask what it would have without that.
    let preview = TopicChanges { set: TopicSettings::new(), unset, validate_only: true };
    let inherited = admin.alter_topic(&plan.topic, preview).await?.settings;
    let mut set = TopicSettings::new();
    for it in described {
        if is_postponed(&it.name)
            && inherited.get(&it.name).is_some_and(|value| *value != it.default)
        {
            plan.settings.entry(it.name.clone()).or_insert_with(|| it.default.clone());
        }
        if it.source == "cluster" && it.value != it.default {
            let is_bound = it.name == "message_timestamp_after_max_ms";
            set.insert(it.name, if is_bound { i64::MAX.to_string() } else { it.default });
        }
    }
    if !set.is_empty() {
        let changes = TopicChanges { set, unset: Vec::new(), validate_only: false };
        admin.alter_topic(&plan.topic, changes).await?;
    }
    Ok(())
}
