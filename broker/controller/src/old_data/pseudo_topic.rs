//! Decodes the records that level 3 stored as settings of a pseudo-topic, the metadata log itself.

use serde::de::DeserializeOwned;
use tidemark_protocol::{TopicId, messagepack, messages::TopicSettings, scram::from_text};

use crate::{
    definitions::CLUSTER_PARTITIONS_MAX, feature_level::FeatureLevel, image::tiering::Tiering,
    record::Record,
};

const LEVEL: &str = "feature_level";
/// The setting that names the broker, and the prefix of those that name its listeners.
const LISTENERS_OF: &str = "listeners_of";
const LISTENER_PREFIX: &str = "listener.";
/// The setting that names the topic, and the prefix of those that name its partitions.
const TIERING_OF: &str = "tiering_of";
const PARTITION_PREFIX: &str = "partition.";
/// The settings that name a broker as no longer short of disk space, and as short of it.
const HAS_SPACE: &str = "has_space";
const SHORT_OF_SPACE: &str = "short_of_space";
/// Holds a `MirrorRecord`, as `MessagePack` in Base64.
const MIRROR: &str = "mirror";
/// The setting that names the group, and the prefix of its own.
const SETTINGS_OF_GROUP: &str = "settings_of_group";
const GROUP_PREFIX: &str = "group.";

/// `None`: these settings are no record.
pub(super) fn decode(settings: &TopicSettings) -> Option<Record> {
    let own = |prefix: &'static str| {
        let all = settings.iter();
        all.filter_map(move |(name, it)| Some((name.strip_prefix(prefix)?.to_owned(), it.clone())))
    };
    settings.iter().find_map(|(name, value)| {
        Some(match name.as_str() {
            LEVEL => Record::LevelRaised { level: FeatureLevel::new(value.parse().ok()?)? },
            HAS_SPACE | SHORT_OF_SPACE => {
                let is_short = name == SHORT_OF_SPACE;
                Record::DiskSpaceChanged { broker_id: value.parse().ok()?, is_short }
            }
            MIRROR => Record::MirrorChanged(unpack(value)?),
            LISTENERS_OF => {
                let listeners = own(LISTENER_PREFIX).collect();
                Record::ListenersChanged { broker_id: value.parse().ok()?, listeners }
            }
            TIERING_OF => {
                let partitions = own(PARTITION_PREFIX)
                    .map(|(index, text)| index.parse().ok().zip(decode_tiering(&text)))
                    .collect::<Option<_>>()?;
                Record::TieringChanged { topic_id: TopicId::parse(value)?, partitions }
            }
            SETTINGS_OF_GROUP => {
                let settings = own(GROUP_PREFIX).collect();
                Record::GroupSettingsChanged { group: value.clone(), settings }
            }
            _ => return None,
        })
    })
}

fn unpack<T: DeserializeOwned>(text: &str) -> Option<T> {
    messagepack::decode(&from_text(text)?, CLUSTER_PARTITIONS_MAX as usize).ok()
}

fn decode_tiering(text: &str) -> Option<Tiering> {
    let mut words = text.split(' ');
    Some(Tiering {
        floor: words.next()?.parse().ok()?,
        floor_epoch: words.next()?.parse().ok()?,
        is_remote: words.next()?.parse().ok()?,
        is_importing: words.next()?.parse().ok()?,
        origin: match words.next() {
            Some(id) => Some((TopicId::parse(id)?, words.next()?.parse().ok()?)),
            None => None,
        },
    })
}
