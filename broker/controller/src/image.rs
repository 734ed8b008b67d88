//! The cluster metadata at one log index. An image is a value: it is cheap to clone, comparable
//! with `==`, and changes only by applying records. It does no I/O and does not depend on the
//! quorum.
//!
//! Clones share unchanged data through `Arc`s. Applying a record to a shared image copies the topic
//! and a few hundred pointers in the enclosing maps. Further records modify that copy in place
//! until the next clone.
//!
//! The submodules hold the data of one feature each. The logic of a feature is in a module of the
//! crate's root, which imports this one and is not imported by it.

pub(crate) mod balancing;
pub(crate) mod mirrors;
pub(crate) mod step;
pub(crate) mod tiering;
pub(crate) mod topic_defaults;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    BrokerEpoch, BrokerId, DirectoryId, ErrorCode, Failure, LeaderEpoch, PartitionEpoch,
    PartitionIndex, TopicId, TopicPartition,
    ids::{AUDIT_TOPIC, AUDIT_TOPIC_ALIAS},
    messages::{BrokerMetadata, PartitionMetadata, TopicMetadata, TopicSettings},
    shared_map::SharedMap,
};

use self::{
    balancing::Balancing, mirrors::Mirrors, tiering::Tiering, topic_defaults::TopicDefaults,
};
pub use crate::definitions::REPLICAS_MAX;
use crate::{
    access::Access,
    definitions::{IncarnationId, Listeners},
    feature_level::FeatureLevel,
    names::{SUGGESTION_CANDIDATES_MAX, did_you_mean, quote},
    settings::{self, TopicConfig},
};

/// Most brokers that an error message lists.
const BROKERS_NAMED_MAX: usize = 20;

/// A broker: its registration, and its state since.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub struct Broker {
    pub id: BrokerId,
    pub incarnation: IncarnationId,
    /// Identity of its data directory. A broker that registers with another one has lost its
    /// replicas.
    pub directory: DirectoryId,
    /// Index of the registration in the metadata log: grows with every start of the broker.
    pub epoch: BrokerEpoch,
    pub host: String,
    pub port: u16,
    pub rack: Option<String>,
    /// A fenced broker leads nothing, is in no ISR and gets no new replicas.
    pub fenced: bool,
    /// The broker is about to stop: it leads nothing and joins no ISR until it starts again.
    pub in_controlled_shutdown: bool,
    /// Its replicas move to other brokers, and it gets no new ones. Outlives the process.
    pub draining: bool,
    /// Its disk takes no writes until it starts again. It is in no ISR beside other replicas, and
    /// leads only partitions that no other broker can lead, so that they can still be read.
    #[serde(default)]
    pub read_only: bool,
    /// See [`RegisterBroker::supports_access`](crate::RegisterBroker::supports_access).
    #[serde(default)]
    pub supports_access: bool,
}

/// A topic and its partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    pub id: TopicId,
    pub name: Arc<str>,
    /// The `min_insync_replicas` that is in effect without a cluster-wide default, unless it is 1. If the
    /// owner has set none, it follows the replication factor.
    pub minimum: Option<String>,
    /// What the topic's owner has set, in canonical form. See [`crate::settings`].
    pub given: TopicSettings,
    /// Its settings, parsed, with the cluster's or the built-in defaults of all others.
    pub config: TopicConfig,
    /// By index, without gaps.
    pub partitions: Vec<Arc<Partition>>,
    pub replaced: ReplacedSettings,
}

/// The index of the last change of a topic's own settings, and the settings before it. Only a node that has
/// applied that entry knows them: they are in no snapshot, and take no part in comparisons.
#[derive(Clone, Debug, Default)]
pub struct ReplacedSettings(pub(crate) Option<(u64, TopicSettings)>);

impl PartialEq for ReplacedSettings {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
}

impl Eq for ReplacedSettings {}

/// The replicas and the leader of one partition. See `docs/design/elections.md`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(
    clippy::struct_field_names,
    reason = "`partition_epoch` is the term that the protocol uses"
)]
pub struct Partition {
    /// In order of preference; never empty, no broker twice. During a reassignment: first the
    /// target replicas, then those in `removing`.
    pub replicas: Vec<BrokerId>,
    /// In-sync replicas, a subset of `replicas`. Empty while no in-sync replica is alive.
    pub isr: Vec<BrokerId>,
    /// Eligible leader replicas (KIP-966): no longer in sync, but complete, because nothing was
    /// committed since the ISR fell below its minimum. A subset of `replicas`, disjoint from `isr`.
    pub elr: Vec<BrokerId>,
    /// The last leader of a partition that has none now. `None` if that broker has lost its data.
    pub last_known_leader: Option<BrokerId>,
    /// Always in `isr`.
    pub leader: Option<BrokerId>,
    /// Increases when the leader changes and when a replica is removed.
    pub leader_epoch: LeaderEpoch,
    /// Increases by one with every change.
    pub partition_epoch: PartitionEpoch,
    /// Replicas that the current reassignment adds.
    pub adding: Vec<BrokerId>,
    /// Replicas that are removed once all others are in sync and, if none is added, verified.
    pub removing: Vec<BrokerId>,
}

/// All metadata at one index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Image {
    pub(crate) metadata_index: u64,
    pub(crate) brokers: Arc<BTreeMap<BrokerId, Broker>>,
    pub(crate) topics: SharedMap<TopicId, Arc<Topic>>,
    pub(crate) names: SharedMap<Arc<str>, TopicId>,
    pub(crate) partition_count: u32,
    pub(crate) replication_throttle: Option<u64>,
    /// Lowest producer id that is not allocated to a broker yet.
    pub(crate) next_producer_id: u64,
    pub(crate) access: Arc<Access>,
    pub(crate) feature_level: FeatureLevel,
    /// Of the brokers that have additional listeners.
    pub(crate) listeners: Arc<BTreeMap<BrokerId, Listeners>>,
    /// Of the partitions that were offloaded or restored.
    pub(crate) tiering: SharedMap<TopicPartition, Tiering>,
    pub(crate) short_of_space: Arc<BTreeSet<BrokerId>>,
    pub(crate) mirrors: Mirrors,
    /// Of the share groups that have any.
    pub(crate) group_settings: SharedMap<Arc<str>, Arc<TopicSettings>>,
    /// See [`Image::loss_epoch`].
    pub(crate) loss_epochs: SharedMap<TopicPartition, LeaderEpoch>,
    pub(crate) founding_level: Option<FeatureLevel>,
    pub(crate) has_promoted: bool,
    pub(crate) topic_defaults: Arc<TopicDefaults>,
    /// For a mirror's copy, the settings that its source inherits and that have a default here.
    pub(crate) inherited_at_source: SharedMap<TopicId, BTreeSet<String>>,
    pub(crate) balancing: Arc<Balancing>,
}

impl Image {
    /// Number of entries applied, which is the index of the next one.
    pub fn metadata_index(&self) -> u64 {
        self.metadata_index
    }

    /// The level that every node must support. It never falls.
    pub fn feature_level(&self) -> FeatureLevel {
        self.feature_level
    }

    pub fn broker(&self, id: BrokerId) -> Option<&Broker> {
        self.brokers.get(&id)
    }

    /// The broker with that id, or an error that lists the registered brokers.
    pub fn require_broker(&self, id: BrokerId) -> Result<&Broker, Failure> {
        self.broker(id).ok_or_else(|| {
            let known: Vec<_> = self.brokers.keys().take(BROKERS_NAMED_MAX).collect();
            let message = format!("there is no broker {id}; the registered brokers are {known:?}");
            Failure::new(ErrorCode::UnknownBroker, message)
        })
    }

    /// All registered brokers, by id.
    pub fn brokers(&self) -> impl ExactSizeIterator<Item = &Broker> {
        self.brokers.values()
    }

    /// Brokers that may lead and be in sync, by id.
    pub fn eligible_brokers(&self) -> impl Iterator<Item = &Broker> {
        self.brokers.values().filter(|broker| broker.is_eligible())
    }

    /// Brokers that may get new replicas, by id.
    pub fn assignable_brokers(&self) -> impl Iterator<Item = &Broker> {
        self.eligible_brokers().filter(|broker| !broker.draining)
    }

    /// Whether this run of a broker is registered, rather than an earlier one or none.
    pub fn is_registered(&self, id: BrokerId, incarnation: IncarnationId) -> bool {
        self.broker(id).is_some_and(|broker| broker.incarnation == incarnation)
    }

    /// Whether a broker may lead and be in sync.
    pub fn is_eligible(&self, id: BrokerId) -> bool {
        self.broker(id).is_some_and(Broker::is_eligible)
    }

    /// Whether the partition has a leader that accepts records, not only fetches.
    pub fn has_writable_leader(&self, partition: &Partition) -> bool {
        partition.leader.is_some_and(|leader| self.is_eligible(leader))
    }

    /// Most bytes per second that a broker receives for replicas that catch up; `None`: unlimited.
    pub fn replication_throttle(&self) -> Option<u64> {
        self.replication_throttle
    }

    /// Users, and the rules about what they may do.
    pub fn access(&self) -> &Arc<Access> {
        &self.access
    }

    pub fn topic(&self, name: &str) -> Option<&Arc<Topic>> {
        self.topics.get(self.names.get(name)?)
    }

    pub fn topic_by_id(&self, id: TopicId) -> Option<&Arc<Topic>> {
        self.topics.get(&id)
    }

    /// The topic with that name, or an error that names no other.
    pub fn require_topic(&self, name: &str) -> Result<&Arc<Topic>, Failure> {
        self.topic(name).ok_or_else(|| self.unknown_topic(name, |_| false))
    }

    /// The error for a name that no topic has. It suggests a similar one for which `may_see` says yes.
    pub fn unknown_topic(&self, name: &str, may_see: impl Fn(&str) -> bool) -> Failure {
        let names = self.names.iter().take(SUGGESTION_CANDIDATES_MAX).map(|(name, _)| &**name);
        let seen = names.filter(|name| may_see(name));
        let message = format!("there is no topic {}.{}", quote(name), did_you_mean(name, seen));
        Failure::new(ErrorCode::UnknownTopicOrPartition, message)
    }

    /// All topics, sorted by name.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.names.iter().map(|(_, id)| self.topics.get(id).expect("every name has its topic"))
    }

    /// All topics, sorted by id. With many topics this is much faster than [`Self::topics`].
    pub fn topics_by_id(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics.iter().map(|(_, topic)| topic)
    }

    /// The topics from the name `first` on, sorted by name.
    pub fn topics_from(&self, first: &str) -> impl Iterator<Item = &Arc<Topic>> + use<'_> {
        let ids = self.names.iter_from(first).map(|(_, id)| id);
        ids.map(|id| self.topics.get(id).expect("every name has its topic"))
    }

    pub fn partition(&self, partition: TopicPartition) -> Option<&Arc<Partition>> {
        self.topic_by_id(partition.topic_id)?.partition(partition.partition)
    }

    pub fn topic_count(&self) -> usize {
        self.topics.len()
    }

    /// Number of partitions in all topics.
    pub fn partition_count(&self) -> u32 {
        self.partition_count
    }

    /// The level at which the cluster started, if it recorded that. Defaults that would surprise the
    /// operator of an upgraded cluster depend on it.
    pub fn founding_level(&self) -> Option<FeatureLevel> {
        self.founding_level
    }

    /// The topic that `name` stands for: itself, unless it is the audit topic's alias.
    pub fn real_name<'a>(&self, name: &'a str) -> &'a str {
        if name == AUDIT_TOPIC_ALIAS && self.topic(name).is_none() { AUDIT_TOPIC } else { name }
    }

    /// Topics that may differ from those of `other`, sorted by id. Takes no longer than there are changes between the
    /// two, as long as one was made from the other.
    pub fn topics_unshared(&self, other: &Self) -> Vec<&Arc<Topic>> {
        self.topics.unshared(&other.topics).map(|(_, it)| it).collect()
    }
}

impl Topic {
    /// How many leader epochs its partitions have had together. Each new leader or partition raises it.
    pub fn leaderships(&self) -> u64 {
        self.partitions.iter().map(|partition| u64::from(partition.leader_epoch) + 1).sum()
    }

    /// The settings that are in effect and differ from their built-in default, in the form that records,
    /// snapshots and metadata responses have. See [`crate::settings`].
    pub fn settings(&self) -> TopicSettings {
        settings::in_force(&self.given, self.minimum.clone())
    }

    pub fn partition(&self, index: PartitionIndex) -> Option<&Arc<Partition>> {
        self.partitions.get(index as usize)
    }

    pub fn partition_count(&self) -> u32 {
        u32::try_from(self.partitions.len()).expect("bounded when partitions are added")
    }

    /// Replicas per partition. A topic is created with one number for all partitions; after
    /// reassignments they may differ, and then the first partition counts.
    pub fn replication_factor(&self) -> u16 {
        let replicas = self.partitions.first().map_or(0, |first| first.target_replicas().count());
        u16::try_from(replicas).expect("bounded when replicas are assigned")
    }

    /// The topic as in metadata responses.
    pub fn metadata(&self) -> TopicMetadata {
        TopicMetadata {
            name: self.name.to_string(),
            id: self.id,
            partitions: self.partitions.iter().map(|partition| partition.metadata()).collect(),
            settings: self.settings(),
        }
    }
}

impl Partition {
    /// A new partition. Its log is empty, so all replicas are in sync; the first one leads.
    pub(crate) fn new(replicas: Vec<BrokerId>) -> Self {
        Self {
            isr: replicas.clone(),
            elr: Vec::new(),
            last_known_leader: None,
            leader: replicas.first().copied(),
            leader_epoch: 0,
            partition_epoch: 0,
            adding: Vec::new(),
            removing: Vec::new(),
            replicas,
        }
    }

    /// Whether a reassignment is adding or removing replicas.
    pub fn is_reassigning(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }

    /// Its replicas after the current reassignment; without one, its present replicas.
    pub fn target_replicas(&self) -> impl Iterator<Item = BrokerId> {
        self.replicas.iter().copied().filter(|id| !self.removing.contains(id))
    }

    /// `min_insync_replicas` of the topic, but at most the number of replicas.
    pub fn min_insync_replicas(&self, config: &TopicConfig) -> usize {
        usize::from(config.min_insync_replicas).min(self.replicas.len())
    }

    /// Why this partition is inconsistent in itself, if it is.
    pub(crate) fn problem(&self) -> Option<&'static str> {
        let Self { replicas, isr, elr, leader, adding, removing, .. } = self;
        let is_repeated = |list: &[BrokerId]| {
            list.iter().enumerate().any(|(place, id)| list[..place].contains(id))
        };
        let is_subset = |list: &[BrokerId]| list.iter().all(|id| replicas.contains(id));
        let replicas_max = usize::from(REPLICAS_MAX) * if self.is_reassigning() { 2 } else { 1 };
        if replicas.is_empty() || replicas.len() > replicas_max {
            return Some("has a partition with no replicas or too many");
        }
        if [replicas, isr, elr, adding, removing].into_iter().any(|list| is_repeated(list)) {
            return Some("has a partition with two replicas on one broker");
        }
        if !is_subset(isr) || leader.is_some_and(|leader| !isr.contains(&leader)) {
            return Some("has a partition whose ISR or leader is not among its replicas");
        }
        if !is_subset(elr) || elr.iter().any(|id| isr.contains(id)) {
            return Some("has a partition whose ELR overlaps its ISR or names other brokers");
        }
        if self.last_known_leader.is_some_and(|id| leader.is_some() || !replicas.contains(&id)) {
            return Some("has a partition whose last known leader is superfluous or not a replica");
        }
        let moves = [adding, removing].into_iter().all(|list| is_subset(list));
        if !moves
            || removing.len() == replicas.len()
            || adding.iter().any(|id| removing.contains(id))
        {
            return Some("has a partition with an inconsistent reassignment");
        }
        None
    }

    fn metadata(&self) -> PartitionMetadata {
        PartitionMetadata {
            leader: self.leader,
            leader_epoch: self.leader_epoch,
            partition_epoch: self.partition_epoch,
            replicas: self.replicas.clone(),
            isr: self.isr.clone(),
            elr: self.elr.clone(),
            adding: self.adding.clone(),
            removing: self.removing.clone(),
        }
    }
}

impl Broker {
    /// Whether it may lead and be in sync.
    pub fn is_eligible(&self) -> bool {
        self.is_readable() && !self.read_only
    }

    /// Whether clients can read from it.
    pub(crate) fn is_readable(&self) -> bool {
        !self.fenced && !self.in_controlled_shutdown
    }

    /// The broker as in metadata responses.
    pub fn metadata(&self) -> BrokerMetadata {
        BrokerMetadata {
            id: self.id,
            host: self.host.clone(),
            port: self.port,
            rack: self.rack.clone(),
            fenced: self.fenced,
            epoch: self.epoch,
            shutting_down: self.in_controlled_shutdown,
            draining: self.draining,
            read_only: self.read_only,
        }
    }
}
