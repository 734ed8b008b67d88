//! S41, topic defaults: a topic has its own value of a setting, or else the cluster's, and a node that
//! starts from a snapshot derives the same. With S14, all nodes therefore agree on effective settings.
//! Retention never applies to the state of coordinators, and no broker's configuration puts records at risk.

use tidemark_controller::{DefaultSource, Image};
use tidemark_protocol::{ids::REGISTRY_TOPIC, is_internal_topic};

use super::{Verdict, require};
use crate::sim::{
    figures::Figures,
    shape::{GROUPS, TRANSACTIONS},
};

/// Checks one committed entry, given the images before and after it.
pub(super) fn check((before, after): (&Image, &Image), figures: &mut Figures) -> Verdict {
    let defaults = after.topic_defaults();
    if defaults.effective() != before.topic_defaults().effective() {
        figures.happened("topic defaults changed");
        let restored = Image::from_snapshot(&after.to_snapshot());
        require(restored.is_ok_and(|restored| restored == *after), "S41", || {
            format!("a snapshot with the defaults {defaults:?} gives other metadata")
        })?;
        // A command can remove a configured value, but only the brokers can add one.
        let was_configured = before.topic_defaults().set_in(DefaultSource::Configuration);
        let mut configured = defaults.set_in(DefaultSource::Configuration).iter();
        let is_published = configured.any(|(name, value)| was_configured.get(name) != Some(value));
        require(!is_published || before.topics_at_risk(after).next().is_none(), "S41", || {
            format!("the configured defaults in {defaults:?} delete records without consent")
        })?;
    } else if defaults.is_empty() {
        return Ok(());
    }
    // A mirrored topic has the settings of its source, so it is skipped.
    for topic in after.topics().filter(|topic| after.mirrored(topic.id).is_none()) {
        let config = topic.config;
        let stored = topic.settings();
        let effective = [
            ("min_insync_replicas", Some(config.min_insync_replicas.into())),
            ("retention_ms", config.retention_ms),
            ("delete_retention_ms", Some(config.delete_retention_ms)),
        ];
        for (name, effective) in effective {
            let sources =
                [DefaultSource::Dynamic, DefaultSource::Configuration, DefaultSource::Mirror];
            let default = sources.into_iter().find_map(|it| defaults.set_in(it).get(name));
            let default = default.filter(|_| !is_internal_topic(&topic.name));
            let expected = topic.given.get(name).or(default).or(stored.get(name));
            let built_in = tidemark_controller::settings::find(name).map_or("", |it| it.default);
            let expected = expected.map_or(built_in, String::as_str);
            let holds_state = [GROUPS, TRANSACTIONS, REGISTRY_TOPIC].contains(&&*topic.name);
            let is_spared = name == "retention_ms" && holds_state && config.cleanup_policy.delete;
            let expected = if is_spared { "unlimited" } else { expected };
            require(expected.parse().ok() == effective, "S41", || {
                format!("{name} of topic {} is {effective:?} instead of {expected}", topic.name)
            })?;
        }
    }
    Ok(())
}
