//! Serializes the image, so that a restart need not replay the whole log. The quorum stores the
//! result.
//!
//! `"TDMI" | u16 version | u32 payload bytes | payload (MessagePack) | u32 CRC-32`, big-endian. The
//! CRC covers everything before it. The version is the cluster's feature level.

use std::{borrow::Cow, sync::Arc};

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    BrokerId, Failure, TopicId, TopicPartition,
    messagepack::{self, MessageError},
    messages::TopicSettings,
};

use crate::{
    access::Access,
    decide::upgrade::level_of_settings,
    definitions::CLUSTER_PARTITIONS_MAX,
    feature_level::FeatureLevel,
    image::{Broker, Image, Partition, Topic},
    listeners::Listeners,
    mirror::{Mirrors, SnapshotMirrors},
    settings::{self, TopicConfig},
    shared_map::SharedMap,
    tiering::Tiering,
};

const MAGIC: [u8; 4] = *b"TDMI";
const HEAD_BYTES: usize = 10;
const CRC_BYTES: usize = 4;
/// Longest list in a snapshot: neither a topic nor the cluster has more partitions.
const LIST_ELEMENTS_MAX: usize = CLUSTER_PARTITIONS_MAX as usize;

/// Why this build cannot read a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("it is corrupt: {0}")]
    Damaged(&'static str),
    #[error(
        "it needs feature level {found}, but this build supports up to {}; start a newer build",
        FeatureLevel::LATEST
    )]
    Newer { found: u16 },
    #[error("it cannot be decoded: {0}")]
    Decode(#[from] MessageError),
    #[error("it is inconsistent: topic {topic} {problem}")]
    Contradiction { topic: TopicId, problem: &'static str },
    #[error("topic {topic} has settings that this build rejects: {failure}")]
    Settings { topic: TopicId, failure: Failure },
}

#[derive(Serialize, Deserialize)]
struct Snapshot<'a> {
    metadata_index: u64,
    brokers: Vec<Cow<'a, Broker>>,
    topics: Vec<SnapshotTopic<'a>>,
    replication_throttle: Option<u64>,
    #[serde(default)]
    next_producer_id: u64,
    /// From version 2 on.
    #[serde(default)]
    access: Option<Cow<'a, Access>>,
    /// From version 3 on.
    /// Fields are positional, so it is present, even if empty, whenever the next one is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    listeners: Option<Vec<(BrokerId, Listeners)>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tiering: Option<SnapshotTiering>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    mirrors: Option<SnapshotMirrors>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    group_settings: Vec<(Cow<'a, str>, Cow<'a, TopicSettings>)>,
}

#[derive(Default, Serialize, Deserialize)]
struct SnapshotTiering {
    partitions: Vec<(TopicPartition, Tiering)>,
    short_of_space: Vec<BrokerId>,
}

#[derive(Serialize, Deserialize)]
struct SnapshotTopic<'a> {
    id: TopicId,
    name: Cow<'a, str>,
    settings: Cow<'a, TopicSettings>,
    partitions: Vec<Cow<'a, Partition>>,
    /// `None`: written by the first release.
    #[serde(default)]
    given: Option<Cow<'a, TopicSettings>>,
}

impl Image {
    /// Encodes the image, for [`Image::from_snapshot`].
    pub fn to_snapshot(&self) -> Vec<u8> {
        let has_access = *self.access != Access::default();
        let tiering = SnapshotTiering {
            partitions: self.tiering.iter().map(|(id, tiering)| (*id, *tiering)).collect(),
            short_of_space: self.short_of_space.iter().copied().collect(),
        };
        let groups = self.configured_groups();
        let group_settings: Vec<_> =
            groups.map(|(name, it)| (name.into(), Cow::Borrowed(it))).collect();
        let mirrors = self.mirrors_to_snapshot();
        let mirrors =
            mirrors.or_else(|| (!group_settings.is_empty()).then(SnapshotMirrors::default));
        let has_tiering = mirrors.is_some()
            || !tiering.partitions.is_empty()
            || !tiering.short_of_space.is_empty();
        let listeners = self.listeners.iter().map(|(id, all)| (*id, all.clone()));
        let snapshot = Snapshot {
            metadata_index: self.metadata_index,
            brokers: self.brokers.values().map(Cow::Borrowed).collect(),
            topics: self.topics().map(|topic| SnapshotTopic::of(topic)).collect(),
            replication_throttle: self.replication_throttle,
            next_producer_id: self.next_producer_id,
            access: has_access.then_some(Cow::Borrowed(&*self.access)),
            listeners: (has_tiering || !self.listeners.is_empty()).then(|| listeners.collect()),
            tiering: has_tiering.then_some(tiering),
            mirrors,
            group_settings,
        };
        encode(&snapshot, self.feature_level)
    }

    /// Decodes what [`Image::to_snapshot`] wrote; refuses any other bytes.
    pub fn from_snapshot(bytes: &[u8]) -> Result<Self, SnapshotError> {
        let (mut feature_level, payload) = payload(bytes)?;
        let snapshot: Snapshot<'_> = messagepack::decode(payload, LIST_ELEMENTS_MAX)?;
        let mut names = SharedMap::default();
        let mut topics = SharedMap::default();
        let mut partition_count = 0_u32;
        for topic in snapshot.topics {
            let topic = topic.restore()?;
            if feature_level == FeatureLevel::V1 {
                // Builds of level 2 chose the version by users, ACLs and quotas alone.
                feature_level = level_of_settings(&topic.given).min(FeatureLevel::V2);
            }
            let id = topic.id;
            let refuse = |problem| SnapshotError::Contradiction { topic: id, problem };
            partition_count = partition_count
                .checked_add(topic.partition_count())
                .ok_or_else(|| refuse("has a partition count that overflows"))?;
            if names.insert(topic.name.clone(), id).is_some() {
                return Err(refuse("has the same name as another topic"));
            }
            if topics.insert(id, Arc::new(topic)).is_some() {
                return Err(refuse("appears twice"));
            }
        }
        let brokers = snapshot.brokers.into_iter().map(|b| (b.id, b.into_owned())).collect();
        let SnapshotTiering { partitions, short_of_space } = snapshot.tiering.unwrap_or_default();
        let mut tiering = SharedMap::default();
        for (id, state) in partitions {
            tiering.insert(id, state);
        }
        let mut image = Self {
            metadata_index: snapshot.metadata_index,
            brokers: Arc::new(brokers),
            topics,
            names,
            partition_count,
            replication_throttle: snapshot.replication_throttle,
            next_producer_id: snapshot.next_producer_id,
            access: Arc::new(snapshot.access.unwrap_or_default().into_owned()),
            feature_level,
            listeners: Arc::new(snapshot.listeners.into_iter().flatten().collect()),
            tiering,
            short_of_space: Arc::new(short_of_space.into_iter().collect()),
            mirrors: Mirrors::default(),
            group_settings: SharedMap::default(),
        };
        for (group, settings) in snapshot.group_settings {
            image.set_group_settings(&group, settings.into_owned());
        }
        let unknown =
            |topic| SnapshotError::Contradiction { topic, problem: "is only in a mirror" };
        image.restore_mirrors(snapshot.mirrors.unwrap_or_default()).map_err(unknown)?;
        Ok(image)
    }
}

impl<'a> SnapshotTopic<'a> {
    fn of(topic: &'a Topic) -> Self {
        Self {
            id: topic.id,
            name: Cow::Borrowed(&topic.name),
            settings: Cow::Borrowed(&topic.settings),
            partitions: topic.partitions.iter().map(|one| Cow::Borrowed(&**one)).collect(),
            given: Some(Cow::Borrowed(&topic.given)),
        }
    }

    fn restore(self) -> Result<Topic, SnapshotError> {
        let id = self.id;
        if let Some(problem) = self.partitions.iter().find_map(|partition| partition.problem()) {
            return Err(SnapshotError::Contradiction { topic: id, problem });
        }
        let settings = self.settings.into_owned();
        let given = self.given.map(Cow::into_owned);
        let given = given.unwrap_or_else(|| settings::given_at_first(&settings));
        let config = TopicConfig::new(&settings, &given)
            .map_err(|failure| SnapshotError::Settings { topic: id, failure })?;
        let partitions = self.partitions.into_iter().map(|one| Arc::new(one.into_owned()));
        Ok(Topic {
            id,
            name: (*self.name).into(),
            settings,
            given,
            config,
            partitions: partitions.collect(),
        })
    }
}

fn encode(snapshot: &impl Serialize, level: FeatureLevel) -> Vec<u8> {
    let mut payload = Vec::new();
    messagepack::encode(snapshot, &mut payload).expect("plain data encodes into a vector");
    let length =
        u32::try_from(payload.len()).expect("the number of partitions bounds it far below 4 GiB");
    let mut bytes = Vec::with_capacity(HEAD_BYTES + payload.len() + CRC_BYTES);
    bytes.extend_from_slice(&MAGIC);
    bytes.extend_from_slice(&u16::from(level.number()).to_be_bytes());
    bytes.extend_from_slice(&length.to_be_bytes());
    bytes.append(&mut payload);
    let crc = crc32fast::hash(&bytes);
    bytes.extend_from_slice(&crc.to_be_bytes());
    bytes
}

fn payload(bytes: &[u8]) -> Result<(FeatureLevel, &[u8]), SnapshotError> {
    let damaged = SnapshotError::Damaged;
    let (checked, crc) = bytes.split_last_chunk::<CRC_BYTES>().ok_or(damaged("it is too short"))?;
    let (head, payload) =
        checked.split_first_chunk::<HEAD_BYTES>().ok_or(damaged("it is too short"))?;
    let [m0, m1, m2, m3, v0, v1, l0, l1, l2, l3] = *head;
    if [m0, m1, m2, m3] != MAGIC {
        return Err(damaged("it does not start with the magic number"));
    }
    if crc32fast::hash(checked) != u32::from_be_bytes(*crc) {
        return Err(damaged("its checksum does not match"));
    }
    // The version counts only if the checksum matches: otherwise a damaged file could pass for a
    // newer one.
    let found = u16::from_be_bytes([v0, v1]);
    let level = u8::try_from(found).ok().and_then(FeatureLevel::new);
    let Some(level) = level.filter(|level| *level <= FeatureLevel::LATEST) else {
        return Err(SnapshotError::Newer { found });
    };
    if usize::try_from(u32::from_be_bytes([l0, l1, l2, l3])) != Ok(payload.len()) {
        return Err(damaged("its length does not match"));
    }
    Ok((level, payload))
}

#[cfg(test)]
mod tests {
    use std::{env, fs, path::Path};

    use tidemark_protocol::messages::{
        Mechanism, Operation, Pattern, Permission, ResourceKind, Rule, Verifier,
    };

    use super::*;
    use crate::{access::AccessChange, record::MetadataRecord};

    /// A snapshot as the first release reads and writes it.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct First {
        metadata_index: u64,
        brokers: Vec<Broker>,
        topics: Vec<FirstTopic>,
        replication_throttle: Option<u64>,
        next_producer_id: u64,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct FirstTopic {
        id: TopicId,
        name: String,
        settings: TopicSettings,
        partitions: Vec<Partition>,
    }

    #[test]
    fn nodes_of_the_first_release_read_snapshots_and_are_read() {
        let owned = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
        let settings = [("min_insync_replicas", "2"), ("retention_ms", "unlimited")].map(owned);
        let topic = FirstTopic {
            id: TopicId([1; 16]),
            name: "orders".to_owned(),
            settings: settings.clone().into(),
            partitions: Vec::new(),
        };
        let first = First {
            metadata_index: 7,
            brokers: Vec::new(),
            topics: vec![topic],
            replication_throttle: None,
            next_producer_id: 1,
        };
        let image = Image::from_snapshot(&encode(&first, FeatureLevel::V1)).unwrap();
        let topic = image.topic("orders").unwrap();
        assert_eq!(topic.settings, TopicSettings::from(settings));
        assert_eq!(topic.given, TopicSettings::from([owned(("retention_ms", "unlimited"))]));
        assert_eq!((topic.config.min_insync_replicas, topic.config.retention_ms), (2, None));

        let now = image.to_snapshot();
        let read: First = messagepack::decode(payload(&now).unwrap().1, LIST_ELEMENTS_MAX).unwrap();
        assert_eq!(read, first);
        assert_eq!(Image::from_snapshot(&now).unwrap(), image);
    }

    /// The file was written by the first build that has users and rules. It is made only where it is missing.
    #[test]
    fn the_first_snapshot_with_users_and_rules_is_read() {
        let path =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/data/metadata-2.snapshot");
        let (salt, stored_key, server_key) = (vec![1; 16], vec![2; 32], vec![3; 32]);
        let mechanism = Mechanism::ScramSha256;
        let verifier = Verifier { mechanism, iterations: 4096, salt, stored_key, server_key };
        let rule = Rule {
            resource: ResourceKind::Topic,
            pattern: Pattern::Prefixed,
            name: "orders".to_owned(),
            user: "shop".to_owned(),
            host: "*".to_owned(),
            operation: Operation::Write,
            permission: Permission::Allow,
        };
        let changes = vec![
            AccessChange::SetVerifier { user: "shop".to_owned(), verifier },
            AccessChange::AddRule(rule),
            AccessChange::Enforce(true),
        ];
        let mut image = Image::default();
        image.apply(0, &[MetadataRecord::AccessChanged { changes }]).unwrap();
        if env::var_os("UPDATE_DOCS").is_some() && !path.exists() {
            fs::write(&path, image.to_snapshot()).unwrap();
        }
        assert_eq!(Image::from_snapshot(&fs::read(&path).unwrap()).unwrap(), image);
    }
}
