//! Reads the metadata that releases before 0.5.0 wrote. Nothing here writes their formats.
//!
//! The metadata cannot be migrated once: Raft sends entries as they are stored, so a controller that
//! joins late replays the entries from before the raise to the minimum level.

mod positional;
mod pseudo_topic;

use std::collections::BTreeSet;

use tidemark_protocol::{
    is_internal_topic,
    messagepack::{self, MessageError},
    messages::TopicSettings,
};

use crate::{
    definitions::METADATA_TOPIC_ID,
    feature_level::FeatureLevel,
    image::{Image, Topic, topic_defaults::TopicDefaults},
    record::Record,
    settings::{self, MIN_INSYNC_REPLICAS},
    snapshot::{LIST_ELEMENTS_MAX, Snapshot},
};

/// The first level with a variant for every record, and with named sections in snapshots.
const TYPED_LEVEL: u8 = 4;

/// Converts the records of an entry that was stored with this version. Settings of the pseudo-topic
/// that cannot be decoded remain settings, and fail to apply.
pub(crate) fn convert_records(version: FeatureLevel, records: &mut [Record]) {
    if version.number() >= TYPED_LEVEL {
        return;
    }
    for record in records {
        if let Record::TopicSettingsChanged { topic_id: METADATA_TOPIC_ID, settings, .. } = record
            && let Some(typed) = pseudo_topic::decode(settings)
        {
            *record = typed;
        }
    }
}

/// Decodes the payload of a snapshot. `None`: this version has the current layout.
pub(crate) fn decode_snapshot(
    version: FeatureLevel,
    payload: &[u8],
) -> Option<Result<Snapshot<'_>, MessageError>> {
    let decode = || messagepack::decode::<positional::Positional<'_>>(payload, LIST_ELEMENTS_MAX);
    (version.number() < TYPED_LEVEL).then(|| decode().map(Snapshot::from))
}

/// Whether an unclean election at this level counts as an accepted loss. Older snapshots lack the
/// losses, so a replay must leave them out too, or nodes would have different images.
pub(crate) fn records_losses(level: FeatureLevel) -> bool {
    level.number() >= TYPED_LEVEL
}

/// Whether the brokers' `topic_defaults` had any effect at this level.
pub(crate) fn has_topic_defaults(level: FeatureLevel) -> bool {
    level.number() >= TYPED_LEVEL
}

/// What the owner has set in a topic that release 0.1.0 has created. That release writes the default
/// of `min_insync_replicas` as if it were set.
pub(crate) fn given_at_creation(settings: &TopicSettings) -> TopicSettings {
    let mut given = settings.clone();
    given.remove(MIN_INSYNC_REPLICAS);
    given
}

/// What the owner of a topic has set, after release 0.1.0 has changed its settings to `settings`.
pub(crate) fn given_after_change(
    settings_before: &TopicSettings,
    given_before: &TopicSettings,
    settings: &TopicSettings,
) -> TopicSettings {
    let mut given = given_before.clone();
    for name in settings_before.keys().chain(settings.keys()) {
        let now = settings.get(name);
        if settings_before.get(name) != now {
            match now {
                Some(value) => given.insert(name.clone(), value.clone()),
                None => given.remove(name),
            };
        }
    }
    given
}

/// Release 0.1.0 did not record whether an owner had set `min_insync_replicas`. A value above the
/// majority counts as set, so it becomes the topic's own before a default in `next` would replace it.
/// So does one that the override of a dormant value would change.
pub(crate) fn raised_minimums(image: &Image, next: &TopicDefaults) -> Vec<Record> {
    let name = MIN_INSYNC_REPLICAS;
    if image.topic_defaults.get(name).is_some() || next.get(name).is_none() {
        return Vec::new();
    }
    let kept: BTreeSet<_> = image.minimums_to_keep(next).iter().map(|topic| topic.id).collect();
    let raised = image.topics().filter(|topic| {
        let majority = settings::min_insync_replicas_for(topic.replication_factor().into());
        (usize::from(topic.config.min_insync_replicas) > majority || kept.contains(&topic.id))
            && !topic.given.contains_key(name)
            && !is_internal_topic(&topic.name)
    });
    let keep = |topic: &Topic| {
        let mut given = topic.given.clone();
        given.insert(name.to_owned(), topic.config.min_insync_replicas.to_string());
        Record::own_settings_changed(topic, given)
    };
    raised.map(|topic| keep(topic)).collect()
}
