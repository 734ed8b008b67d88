//! What a verdict is computed from.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use tidemark_controller::{Broker, BucketConfig, Image, Partition};
use tidemark_protocol::{
    BrokerId, NodeId, PartitionIndex,
    ids::is_copyable,
    messages::{BrokerMetadata, HealthFinding, MirrorStatus, NodeFacts},
};

/// All that one node knows about the cluster at one moment.
#[derive(Clone, Debug, Default)]
pub struct Evidence<'a> {
    /// The node that has collected it.
    pub judge: NodeId,
    pub members: Members,
    /// All topics, regardless of the rights of the caller.
    pub topics: Vec<Topic<'a>>,
    /// The recent reports of the nodes, with the judge's own.
    pub reports: BTreeMap<NodeId, Report>,
    /// What other subsystems find in the metadata. These findings name only internal topics.
    pub other_findings: Vec<HealthFinding>,
    /// Why partitions have no leader. It explains problems, so it may be left empty.
    pub obstacles: Vec<ElectionObstacle>,
    /// The mirrors, as the caller may see them. If it is left empty, their problems are only counted.
    pub mirrors: Vec<MirrorStatus>,
}

impl Evidence<'_> {
    /// The *witnesses*: the nodes that must have reported, or else the verdict is unknown.
    pub(crate) fn witnesses(&self) -> BTreeSet<NodeId> {
        let mut witnesses = self.members.serving();
        witnesses.insert(self.judge);
        witnesses
    }

    pub(crate) fn witness_reports(&self) -> impl Iterator<Item = (NodeId, &Report)> {
        self.witnesses().into_iter().filter_map(|id| Some((id, self.reports.get(&id)?)))
    }

    /// The facts of the witnesses that have sent them.
    pub(crate) fn facts(&self) -> Vec<(NodeId, &NodeFacts)> {
        let reports = self.witness_reports();
        reports.filter_map(|(id, report)| Some((id, report.facts.as_ref()?))).collect()
    }
}

/// The registered brokers and the active controller.
#[derive(Clone, Debug, Default)]
pub struct Members {
    pub brokers: Vec<BrokerMetadata>,
    pub controller: Option<NodeId>,
}

impl Members {
    pub fn of(image: &Image, controller: Option<NodeId>) -> Self {
        Self { brokers: image.brokers().map(Broker::metadata).collect(), controller }
    }

    /// The unfenced brokers and the active controller.
    pub fn serving(&self) -> BTreeSet<NodeId> {
        let unfenced = self.brokers.iter().filter(|broker| !broker.fenced);
        unfenced.map(|broker| broker.id).chain(self.controller).collect()
    }

    pub(crate) fn broker(&self, id: BrokerId) -> Option<&BrokerMetadata> {
        self.brokers.iter().find(|broker| broker.id == id)
    }

    pub(crate) fn is_unfenced(&self, id: BrokerId) -> bool {
        self.broker(id).is_some_and(|broker| !broker.fenced)
    }

    /// The brokers that can take new replicas.
    pub(crate) fn open_brokers(&self) -> impl Iterator<Item = &BrokerMetadata> {
        self.brokers.iter().filter(|broker| !broker.fenced && !broker.draining)
    }

    /// `broker 1`, `controller 2` or `node 3`.
    pub(crate) fn name(&self, id: NodeId) -> String {
        if self.broker(id).is_some() {
            format!("broker {id}")
        } else if self.controller == Some(id) {
            format!("controller {id}")
        } else {
            format!("node {id}")
        }
    }
}

/// The part of a topic's metadata that health depends on.
#[derive(Clone, Copy, Debug)]
pub struct Topic<'a> {
    pub name: &'a str,
    pub min_insync_replicas: u16,
    /// Whether brokers with a bucket back it up.
    pub is_copied: bool,
    pub partitions: &'a [Arc<Partition>],
}

impl<'a> Topic<'a> {
    /// Sorted by name.
    pub fn all_of(image: &'a Image) -> Vec<Self> {
        let topics = image.topics().map(|topic| Self {
            name: &topic.name,
            min_insync_replicas: topic.config.min_insync_replicas,
            is_copied: is_copyable(&topic.name) && BucketConfig::of(&topic.given).is_copied,
            partitions: &topic.partitions,
        });
        topics.collect()
    }
}

/// What a node has said about itself.
#[derive(Clone, Debug, Default)]
pub struct Report {
    pub findings: Vec<HealthFinding>,
    /// `None`: the node runs release 0.5.0.
    pub facts: Option<NodeFacts>,
    pub has_bucket: bool,
    /// Whether the node has not responded since. Its problems still count, but their absence does not.
    pub is_late: bool,
}

/// Why no clean election is possible for a partition.
#[derive(Clone, Debug)]
pub struct ElectionObstacle {
    pub topic: Arc<str>,
    pub partition: PartitionIndex,
    pub reason: String,
}

/// What the caller may be told.
#[derive(Clone, Copy)]
pub struct Rights<'a> {
    /// Whether the caller may describe the topic with this name.
    pub may_describe: &'a dyn Fn(&str) -> bool,
    /// Whether the caller may describe every topic, and so read text that could name any of them.
    pub sees_all_topics: bool,
    /// Whether the caller may read the nodes' settings.
    pub may_read_settings: bool,
}

impl Rights<'_> {
    /// For findings that anybody may get, and where only the verdict matters.
    pub const NONE: Self =
        Self { may_describe: &|_| false, sees_all_topics: false, may_read_settings: false };
}

impl fmt::Debug for Rights<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Rights").finish_non_exhaustive()
    }
}
