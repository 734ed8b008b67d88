//! A group coordinator's view of the cluster's topics, which the broker builds from the metadata.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    sync::Arc,
};

use tidemark_protocol::{PartitionIndex, TopicId, TopicPartition};

/// What a group coordinator needs to know of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    pub id: TopicId,
    pub name: String,
    pub partitions: u32,
    /// For each partition the racks that hold a replica. Empty when the cluster has no racks.
    pub racks: Vec<BTreeSet<String>>,
}

impl Topic {
    /// Whether a replica of the partition is in `rack`.
    pub fn is_in_rack(&self, partition: PartitionIndex, rack: &str) -> bool {
        self.racks.get(partition as usize).is_some_and(|racks| racks.contains(rack))
    }

    pub fn iter_partitions(&self) -> impl Iterator<Item = TopicPartition> {
        let topic_id = self.id;
        (0..self.partitions).map(move |partition| TopicPartition { topic_id, partition })
    }
}

/// All topics of the cluster, and what else a coordinator has to know of its metadata.
///
/// A coordinator treats a missing topic as a deleted one. This is sound for three reasons: the
/// broker's metadata only moves forward, it is at least as new as the decision that made this
/// broker the coordinator, and offsets are only committed for topics that are in it.
#[derive(Clone, Debug, Default)]
pub struct Topics {
    by_id: BTreeMap<TopicId, Topic>,
    by_name: BTreeMap<String, TopicId>,
    readers: Option<Arc<dyn Readers>>,
    has_first_release: bool,
}

/// Whose subscription it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reader<'a> {
    /// As whom the member is logged in, in words of the broker. `None`: it is not.
    pub user: Option<&'a str>,
    pub host: &'a str,
}

/// The cluster's rules, as far as a coordinator has to know them. The broker has them.
pub trait Readers: Debug + Send + Sync {
    fn may_read(&self, reader: Reader<'_>, topic: &str) -> bool;
    /// Differs between rules that may answer differently, for as long as both exist.
    fn version(&self) -> usize;
}

impl PartialEq for Topics {
    fn eq(&self, other: &Self) -> bool {
        self.by_id == other.by_id
            && self.readers_version() == other.readers_version()
            && self.has_first_release == other.has_first_release
    }
}

impl Eq for Topics {}

impl Topics {
    /// Without them, each member may read each topic.
    #[must_use]
    pub fn with_readers(self, readers: Option<Arc<dyn Readers>>) -> Self {
        Self { readers, ..self }
    }

    /// Whether a broker may be of the first release, which refuses classic members in a group with
    /// server-side assignment. Any broker may come to coordinate any group.
    #[must_use]
    pub fn with_first_release(self, has_first_release: bool) -> Self {
        Self { has_first_release, ..self }
    }

    pub(crate) fn has_first_release(&self) -> bool {
        self.has_first_release
    }

    pub(crate) fn may_read(&self, reader: Reader<'_>, topic: &str) -> bool {
        self.readers.as_ref().is_none_or(|readers| readers.may_read(reader, topic))
    }

    pub fn get(&self, id: TopicId) -> Option<&Topic> {
        self.by_id.get(&id)
    }

    pub fn by_name(&self, name: &str) -> Option<&Topic> {
        self.by_id.get(self.by_name.get(name)?)
    }

    pub fn contains(&self, partition: &TopicPartition) -> bool {
        self.get(partition.topic_id).is_some_and(|topic| partition.partition < topic.partitions)
    }

    /// In the order of their names.
    pub fn iter(&self) -> impl Iterator<Item = &Topic> {
        self.by_name.values().filter_map(|id| self.by_id.get(id))
    }
}

/// How [`Topics`] differ from earlier ones, as far as assignments depend on them.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// The topics that were created or deleted, or have more partitions.
    pub(crate) names: BTreeSet<String>,
    pub(crate) has_deletions: bool,
    pub(crate) has_other_readers: bool,
}

impl Topics {
    pub(crate) fn changes_since(&self, before: &Self) -> Changes {
        let has_other_readers = self.readers_version() != before.readers_version();
        let mut changes = Changes { has_other_readers, ..Changes::default() };
        let mut known = before.by_id.values().peekable();
        for topic in self.by_id.values().map(Some).chain([None]) {
            while let Some(gone) = known.next_if(|old| topic.is_none_or(|new| old.id < new.id)) {
                changes.names.insert(gone.name.clone());
                changes.has_deletions = true;
            }
            let Some(topic) = topic else { break };
            let old = known.next_if(|old| old.id == topic.id);
            if old.is_none_or(|old| old.partitions != topic.partitions || old.name != topic.name) {
                changes.names.extend(old.into_iter().chain([topic]).map(|it| it.name.clone()));
            }
        }
        changes
    }

    fn readers_version(&self) -> Option<usize> {
        self.readers.as_ref().map(|readers| readers.version())
    }
}

impl FromIterator<Topic> for Topics {
    fn from_iter<I: IntoIterator<Item = Topic>>(topics: I) -> Self {
        let by_id: BTreeMap<_, _> = topics.into_iter().map(|topic| (topic.id, topic)).collect();
        let by_name = by_id.values().map(|topic| (topic.name.clone(), topic.id)).collect();
        Self { by_id, by_name, readers: None, has_first_release: false }
    }
}
