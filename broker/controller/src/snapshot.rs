//! Serializes the image, so that a restart need not replay the whole log. The quorum stores the
//! result.
//!
//! `"TDMI" | u16 version | u32 payload bytes | payload (MessagePack) | u32 CRC-32`, big-endian. The
//! CRC covers everything before it. The version is the cluster's feature level. The payload is a
//! list of named sections.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    BrokerId, Failure, LeaderEpoch, TopicId, TopicPartition,
    messagepack::{self, MessageError},
    messages::TopicSettings,
};
use tidemark_storage::envelope;

use crate::{
    access::Access,
    balancing::{Balancing, SnapshotBalancing},
    definitions::{CLUSTER_PARTITIONS_MAX, Listeners},
    feature_level::FeatureLevel,
    image::{
        Broker, Image, Partition, ReplacedSettings, Topic,
        mirrors::{CopiedUsers, History},
        tiering::Tiering,
        topic_defaults::TopicDefaults,
    },
    mirror::SnapshotMirrors,
    old_data,
    record::Fact,
    settings::{MIN_INSYNC_REPLICAS, TopicConfig},
};

const MAGIC: [u8; 4] = *b"TDMI";
/// Longest list in a snapshot: neither a topic nor the cluster has more partitions.
pub(crate) const LIST_ELEMENTS_MAX: usize = CLUSTER_PARTITIONS_MAX as usize;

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

/// The payload.
#[derive(Serialize, Deserialize)]
pub(crate) struct Snapshot<'a> {
    pub(crate) metadata_index: u64,
    pub(crate) sections: Vec<Section<'a>>,
}

/// One part of the image. Sections are stored by name, and a missing one is empty. Each comes after
/// those that it refers to. A build refuses a snapshot with a section that it does not know.
#[derive(Serialize, Deserialize)]
pub(crate) enum Section<'a> {
    Brokers(Vec<Cow<'a, Broker>>),
    Topics(Vec<SnapshotTopic<'a>>),
    ReplicationThrottle(Option<u64>),
    NextProducerId(u64),
    Access(Cow<'a, Access>),
    Listeners(Vec<(BrokerId, Listeners)>),
    Tiering(Vec<(TopicPartition, Tiering)>),
    ShortOfSpace(Vec<BrokerId>),
    Mirrors(SnapshotMirrors),
    GroupSettings(Vec<(Cow<'a, str>, Cow<'a, TopicSettings>)>),
    LossEpochs(Vec<(TopicPartition, LeaderEpoch)>),
    FoundingLevel(FeatureLevel),
    MirrorHistory(Cow<'a, BTreeMap<String, History>>),
    HasPromoted(bool),
    CopiedUsers(Cow<'a, CopiedUsers>),
    TopicDefaults(Cow<'a, TopicDefaults>),
    InheritedAtSource(Vec<(TopicId, BTreeSet<String>)>),
    Balancing(SnapshotBalancing),
    /// It is repeated if there are more facts than fit a list.
    MirrorFacts(Vec<Fact>),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotTopic<'a> {
    id: TopicId,
    name: Cow<'a, str>,
    settings: Cow<'a, TopicSettings>,
    partitions: Vec<Cow<'a, Partition>>,
    /// `None`: written by release 0.1.0.
    #[serde(default)]
    given: Option<Cow<'a, TopicSettings>>,
}

impl Image {
    /// Encodes the image, for [`Image::from_snapshot`]. It must have at least the minimum level.
    pub fn to_snapshot(&self) -> Vec<u8> {
        assert!(self.feature_level >= FeatureLevel::MINIMUM, "older formats are only read");
        let snapshot = Snapshot { metadata_index: self.metadata_index, sections: self.sections() };
        encode(&snapshot, self.feature_level)
    }

    /// Decodes what [`Image::to_snapshot`] wrote; refuses any other bytes.
    pub fn from_snapshot(bytes: &[u8]) -> Result<Self, SnapshotError> {
        let (feature_level, payload) = payload(bytes)?;
        let Snapshot { metadata_index, sections } =
            old_data::decode_snapshot(feature_level, payload)
                .unwrap_or_else(|| messagepack::decode(payload, LIST_ELEMENTS_MAX))?;
        let mut image = Self { metadata_index, feature_level, ..Self::default() };
        sections.into_iter().try_for_each(|section| image.restore(section))?;
        Ok(image)
    }

    fn sections(&self) -> Vec<Section<'_>> {
        // Without `..`, so that a new field cannot be forgotten.
        let Self {
            metadata_index: _,
            feature_level: _,
            brokers,
            topics: _,
            names: _,
            partition_count: _,
            replication_throttle,
            next_producer_id,
            access,
            listeners,
            tiering,
            short_of_space,
            mirrors,
            group_settings: _,
            loss_epochs,
            founding_level,
            has_promoted,
            topic_defaults,
            inherited_at_source,
            balancing,
        } = self;
        let groups = self.configured_groups().map(|(name, it)| (name.into(), Cow::Borrowed(it)));
        let mut sections = vec![
            Section::Brokers(brokers.values().map(Cow::Borrowed).collect()),
            Section::Topics(self.topics().map(|topic| SnapshotTopic::of(topic)).collect()),
            Section::ReplicationThrottle(*replication_throttle),
            Section::NextProducerId(*next_producer_id),
            Section::Access(Cow::Borrowed(access)),
            Section::Listeners(listeners.iter().map(|(id, all)| (*id, all.clone())).collect()),
            Section::Tiering(tiering.iter().map(|(id, state)| (*id, *state)).collect()),
            Section::ShortOfSpace(short_of_space.iter().copied().collect()),
            Section::GroupSettings(groups.collect()),
            Section::LossEpochs(loss_epochs.iter().map(|(id, epoch)| (*id, *epoch)).collect()),
        ];
        sections.extend(self.mirrors_to_snapshot().map(Section::Mirrors));
        sections.extend(founding_level.map(Section::FoundingLevel));
        if !mirrors.history.is_empty() {
            sections.push(Section::MirrorHistory(Cow::Borrowed(&mirrors.history)));
        }
        sections.extend(has_promoted.then_some(Section::HasPromoted(true)));
        let users = Some(&*mirrors.users).filter(|it| !it.is_empty());
        sections.extend(users.map(|it| Section::CopiedUsers(Cow::Borrowed(it))));
        if **topic_defaults != TopicDefaults::default() {
            sections.push(Section::TopicDefaults(Cow::Borrowed(topic_defaults)));
        }
        let copies: Vec<_> = inherited_at_source.iter().map(|(id, it)| (*id, it.clone())).collect();
        sections.extend((!copies.is_empty()).then_some(Section::InheritedAtSource(copies)));
        sections.extend(balancing.to_snapshot().map(Section::Balancing));
        let facts = mirrors.facts.all();
        sections
            .extend(facts.chunks(LIST_ELEMENTS_MAX).map(|it| Section::MirrorFacts(it.to_vec())));
        sections
    }

    fn restore(&mut self, section: Section<'_>) -> Result<(), SnapshotError> {
        let refuse = |topic, problem| SnapshotError::Contradiction { topic, problem };
        match section {
            Section::Brokers(brokers) => {
                let brokers = brokers.into_iter().map(|broker| {
                    (broker.id, Broker { supports_access: true, ..broker.into_owned() })
                });
                self.brokers = Arc::new(brokers.collect());
            }
            Section::Topics(topics) => {
                topics.into_iter().try_for_each(|topic| self.restore_topic(topic.restore()?))?;
            }
            Section::ReplicationThrottle(throttle) => self.replication_throttle = throttle,
            Section::NextProducerId(next) => self.next_producer_id = next,
            Section::Access(access) => self.access = Arc::new(access.into_owned()),
            Section::Listeners(all) => self.listeners = Arc::new(all.into_iter().collect()),
            Section::Tiering(partitions) => {
                for (id, state) in partitions {
                    self.tiering.insert(id, state);
                }
            }
            Section::ShortOfSpace(all) => self.short_of_space = Arc::new(all.into_iter().collect()),
            Section::Mirrors(mirrors) => {
                self.restore_mirrors(mirrors).map_err(|id| refuse(id, "is only in a mirror"))?;
            }
            Section::GroupSettings(groups) => {
                for (group, settings) in groups {
                    self.set_group_settings(&group, settings.into_owned());
                }
            }
            Section::HasPromoted(has_promoted) => self.has_promoted = has_promoted,
            Section::CopiedUsers(users) => self.mirrors.users = Arc::new(users.into_owned()),
            Section::FoundingLevel(level) => self.founding_level = Some(level),
            Section::MirrorHistory(all) => self.mirrors.history = Arc::new(all.into_owned()),
            Section::TopicDefaults(defaults) => {
                let applied = self.set_topic_defaults(defaults.into_owned());
                let topic = TopicId::ZERO;
                applied.map_err(|failure| SnapshotError::Settings { topic, failure })?;
            }
            Section::InheritedAtSource(copies) => {
                for (id, names) in copies {
                    self.mirrored(id).ok_or_else(|| refuse(id, "is not a mirror's copy"))?;
                    self.set_inherited_at_source(id, names);
                }
            }
            Section::Balancing(state) => self.balancing = Arc::new(Balancing::from_snapshot(state)),
            Section::MirrorFacts(facts) => {
                let applied = facts.into_iter().try_for_each(|fact| self.apply_fact(fact));
                applied
                    .ok_or(SnapshotError::Damaged("a fact is about an unknown mirror or topic"))?;
            }
            Section::LossEpochs(partitions) => {
                for (id, epoch) in partitions {
                    let problem = "has an accepted loss in a partition that does not exist";
                    self.partition(id).ok_or_else(|| refuse(id.topic_id, problem))?;
                    self.accept_loss(id, epoch);
                }
            }
        }
        Ok(())
    }

    fn restore_topic(&mut self, topic: Topic) -> Result<(), SnapshotError> {
        let id = topic.id;
        let refuse = |problem| SnapshotError::Contradiction { topic: id, problem };
        self.partition_count = self
            .partition_count
            .checked_add(topic.partition_count())
            .ok_or_else(|| refuse("has a partition count that overflows"))?;
        if self.names.insert(topic.name.clone(), id).is_some() {
            return Err(refuse("has the same name as another topic"));
        }
        if self.topics.insert(id, Arc::new(topic)).is_some() {
            return Err(refuse("appears twice"));
        }
        self.configure_new_topic(id)
            .map_err(|failure| SnapshotError::Settings { topic: id, failure })
    }
}

impl<'a> SnapshotTopic<'a> {
    fn of(topic: &'a Topic) -> Self {
        Self {
            id: topic.id,
            name: Cow::Borrowed(&topic.name),
            settings: Cow::Owned(topic.settings()),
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
        let given = given.unwrap_or_else(|| old_data::given_at_creation(&settings));
        let config = TopicConfig::new(&settings, &given)
            .map_err(|failure| SnapshotError::Settings { topic: id, failure })?;
        let partitions = self.partitions.into_iter().map(|one| Arc::new(one.into_owned()));
        Ok(Topic {
            id,
            name: (*self.name).into(),
            minimum: settings.get(MIN_INSYNC_REPLICAS).cloned(),
            replaced: ReplacedSettings::default(),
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
    envelope::seal(MAGIC, level.number().into(), &[&length.to_be_bytes(), &payload])
}

fn payload(bytes: &[u8]) -> Result<(FeatureLevel, &[u8]), SnapshotError> {
    let damaged = SnapshotError::Damaged;
    let (found, length, payload) = envelope::open(MAGIC, bytes).map_err(damaged)?;
    let level = u8::try_from(found).ok().and_then(FeatureLevel::new);
    let Some(level) = level.filter(|level| *level <= FeatureLevel::LATEST) else {
        return Err(SnapshotError::Newer { found });
    };
    if usize::try_from(u32::from_be_bytes(length)) != Ok(payload.len()) {
        return Err(damaged("its length does not match"));
    }
    Ok((level, payload))
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use tidemark_protocol::messages::{
        Mechanism, Operation, Pattern, Permission, ResourceKind, Rule, Verifier,
    };

    use super::*;
    use crate::{access::AccessChange, record::Record};

    /// A snapshot as release 0.1.0 writes it.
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
    fn a_snapshot_of_the_first_release_is_read() {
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
        let image = Image::from_snapshot(&encode(&first, FeatureLevel::default())).unwrap();
        let topic = image.topic("orders").unwrap();
        assert_eq!(topic.settings(), TopicSettings::from(settings));
        assert_eq!(topic.given, TopicSettings::from([owned(("retention_ms", "unlimited"))]));
        assert_eq!((topic.config.min_insync_replicas, topic.config.retention_ms), (2, None));

        let raised = image.raised_to_minimum();
        assert_eq!(Image::from_snapshot(&raised.to_snapshot()).unwrap(), raised);
    }

    /// The file was written by the first build that has users and rules.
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
        image.apply(0, &[Record::AccessChanged { changes }]).unwrap();
        let read = Image::from_snapshot(&fs::read(&path).unwrap()).unwrap();
        assert_eq!(read.raised_to_minimum(), image.raised_to_minimum());
    }
}
