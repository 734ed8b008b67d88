//! Converts records that [`MetadataRecord`](super::MetadataRecord) has no variant for to and from
//! settings of a pseudo-topic, the metadata log itself. At feature level 3 the log stores them so.

use serde::{Serialize, de::DeserializeOwned};
use tidemark_protocol::{
    TopicId, messagepack,
    messages::TopicSettings,
    scram::{from_text, to_text},
};

use super::Record;
use crate::{
    definitions::CLUSTER_PARTITIONS_MAX, feature_level::FeatureLevel, image::tiering::Tiering,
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
/// Holds any other [`Record`], like [`MIRROR`]. It lets records of level 4 and later pass through
/// the public API; the controller never stores it.
const OTHER: &str = "record";

pub(super) fn encode(record: Record) -> TopicSettings {
    let (name, value, prefix, own) = match record {
        Record::LevelRaised { level } => return single(LEVEL, level.to_string()),
        Record::DiskSpaceChanged { broker_id, is_short } => {
            let name = if is_short { SHORT_OF_SPACE } else { HAS_SPACE };
            return single(name, broker_id.to_string());
        }
        Record::MirrorChanged(record) => return single(MIRROR, pack(&record)),
        Record::ListenersChanged { broker_id, listeners } => {
            (LISTENERS_OF, broker_id.to_string(), LISTENER_PREFIX, listeners)
        }
        Record::TieringChanged { topic_id, partitions } => {
            let own = partitions.iter().map(|(index, it)| (index.to_string(), encode_tiering(it)));
            (TIERING_OF, topic_id.to_string(), PARTITION_PREFIX, own.collect())
        }
        Record::GroupSettingsChanged { group, settings } => {
            (SETTINGS_OF_GROUP, group, GROUP_PREFIX, settings)
        }
        other => return single(OTHER, pack(&other)),
    };
    let mut settings = single(name, value);
    settings.extend(own.into_iter().map(|(name, value)| (format!("{prefix}{name}"), value)));
    settings
}

/// `None`: [`encode`] did not write these settings.
pub(super) fn decode(settings: &TopicSettings) -> Option<Record> {
    let own = |prefix: &'static str| {
        let all = settings.iter();
        all.filter_map(move |(name, it)| Some((name.strip_prefix(prefix)?.to_owned(), it.clone())))
    };
    settings.iter().find_map(|(name, value)| {
        Some(match name.as_str() {
            LEVEL => Record::LevelRaised { level: decode_level(settings)? },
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
            OTHER => unpack(value)?,
            _ => return None,
        })
    })
}

pub(super) fn decode_level(settings: &TopicSettings) -> Option<FeatureLevel> {
    FeatureLevel::new(settings.get(LEVEL)?.parse().ok()?)
}

fn single(name: &str, value: String) -> TopicSettings {
    TopicSettings::from([(name.to_owned(), value)])
}

fn pack(value: &impl Serialize) -> String {
    let mut bytes = Vec::new();
    messagepack::encode(value, &mut bytes).expect("plain data encodes into a vector");
    to_text(&bytes)
}

fn unpack<T: DeserializeOwned>(text: &str) -> Option<T> {
    messagepack::decode(&from_text(text)?, CLUSTER_PARTITIONS_MAX as usize).ok()
}

fn encode_tiering(tiering: &Tiering) -> String {
    let Tiering { floor, floor_epoch, is_remote, is_importing, origin } = tiering;
    let origin = origin.map(|(id, end)| format!(" {id} {end}")).unwrap_or_default();
    format!("{floor} {floor_epoch} {is_remote} {is_importing}{origin}")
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
