//! A group coordinator's view of the cluster's topics, which the broker builds from the metadata.

use std::{any::Any, collections::BTreeSet, fmt::Debug, sync::Arc};

use tidemark_protocol::{
    PartitionIndex, TopicId, TopicPartition,
    ids::{AUDIT_TOPIC, AUDIT_TOPIC_ALIAS},
    shared_map::SharedMap,
};

/// What a group coordinator needs to know of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    pub id: TopicId,
    pub name: String,
    pub partitions: u32,
    /// For each partition, the racks that hold a replica. Empty when the cluster has no racks.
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

/// All topics of the cluster, and the other metadata that a group coordinator needs.
///
/// A coordinator treats a missing topic as a deleted one. This is sound for three reasons: the
/// broker's metadata only moves forward, it is at least as new as the decision that made this
/// broker the coordinator, and offsets are only committed for topics that are in that metadata.
#[derive(Clone, Debug, Default)]
pub struct Topics {
    by_id: SharedMap<TopicId, Arc<Topic>>,
    by_name: SharedMap<Arc<str>, TopicId>,
    readers: Option<Arc<dyn Readers>>,
}

/// The member whose subscription is checked against the ACLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reader<'a> {
    /// The member's authenticated user, as the broker names it. `None`: the member has not
    /// authenticated.
    pub user: Option<&'a str>,
    pub host: &'a str,
}

/// The cluster's ACLs, as far as a coordinator needs them. The broker implements this trait.
pub trait Readers: Debug + Send + Sync {
    fn may_read(&self, reader: Reader<'_>, topic: &str) -> bool;
    /// Identifies this set of ACLs. Two sets that may answer differently have different versions,
    /// for as long as both exist.
    fn version(&self) -> usize;

    /// Lets [`Self::changed_since`] of a later set of ACLs downcast this one.
    fn as_any(&self) -> Option<&dyn Any> {
        None
    }

    /// The users for whom these ACLs may answer differently than the earlier ones.
    fn changed_since(&self, _before: &dyn Readers) -> ChangedReaders {
        ChangedReaders::All
    }
}

/// The users whose right to read some topic may have changed.
#[derive(Debug)]
pub enum ChangedReaders {
    All,
    /// Only these users, named as in [`Reader::user`].
    Only(BTreeSet<Option<String>>),
}

impl ChangedReaders {
    pub(crate) fn contains(&self, user: Option<&String>) -> bool {
        match self {
            Self::All => true,
            Self::Only(users) => !users.is_empty() && users.contains(&user.cloned()),
        }
    }
}

impl PartialEq for Topics {
    fn eq(&self, other: &Self) -> bool {
        self.by_id == other.by_id && self.readers_version() == other.readers_version()
    }
}

impl Eq for Topics {}

impl Topics {
    /// Sets the ACLs. Without ACLs, every member may read every topic.
    #[must_use]
    pub fn with_readers(self, readers: Option<Arc<dyn Readers>>) -> Self {
        Self { readers, ..self }
    }

    pub(crate) fn may_read(&self, reader: Reader<'_>, topic: &str) -> bool {
        self.readers.as_ref().is_none_or(|readers| readers.may_read(reader, topic))
    }

    pub fn get(&self, id: TopicId) -> Option<&Topic> {
        self.by_id.get(&id).map(AsRef::as_ref)
    }

    pub fn by_name(&self, name: &str) -> Option<&Topic> {
        let audit = || self.by_name.get(AUDIT_TOPIC).filter(|_| name == AUDIT_TOPIC_ALIAS);
        self.get(*self.by_name.get(name).or_else(audit)?)
    }

    pub fn contains(&self, partition: &TopicPartition) -> bool {
        self.get(partition.topic_id).is_some_and(|topic| partition.partition < topic.partitions)
    }

    /// The topics, in the order of their names.
    pub fn iter(&self) -> impl Iterator<Item = &Topic> {
        self.by_name.iter().filter_map(|(_, id)| self.get(*id))
    }

    /// Adds or replaces a topic. A clone that is changed still shares the other topics with the
    /// original.
    pub fn insert(&mut self, topic: Topic) {
        if self.get(topic.id) != Some(&topic) {
            self.remove(topic.id);
            self.by_name.insert(topic.name.as_str().into(), topic.id);
            self.by_id.insert(topic.id, Arc::new(topic));
        }
    }

    pub fn remove(&mut self, id: TopicId) {
        if let Some(topic) = self.by_id.remove(&id)
            && self.by_name.get(&*topic.name) == Some(&id)
        {
            self.by_name.remove(&*topic.name);
        }
    }
}

/// How [`Topics`] differ from earlier ones, as far as assignments depend on them.
#[derive(Debug)]
pub(crate) struct Changes {
    /// The topics that were created or deleted, or have more partitions.
    pub(crate) ids: BTreeSet<TopicId>,
    /// The names by which a member can subscribe to the topics in `ids`.
    pub(crate) names: BTreeSet<String>,
    pub(crate) has_deletions: bool,
    pub(crate) readers: ChangedReaders,
}

impl Topics {
    /// The changes since `before`. If these topics were derived from `before`, the time is
    /// proportional to the number of changes.
    pub(crate) fn changes_since(&self, before: &Self) -> Changes {
        let readers = match (&self.readers, &before.readers) {
            _ if self.readers_version() == before.readers_version() => {
                ChangedReaders::Only(BTreeSet::new())
            }
            (Some(now), Some(before)) => now.changed_since(&**before),
            _ => ChangedReaders::All,
        };
        let (ids, names) = Default::default();
        let mut changes = Changes { ids, names, has_deletions: false, readers };
        for (one, other) in [(self, before), (before, self)] {
            for (id, topic) in one.by_id.unshared(&other.by_id) {
                let is_same = |known: &Topic| {
                    known.partitions == topic.partitions && known.name == topic.name
                };
                if !other.get(*id).is_some_and(is_same) {
                    changes.ids.insert(*id);
                    changes.names.insert(topic.name.clone());
                    changes.has_deletions |= self.get(*id).is_none();
                }
            }
        }
        if changes.names.contains(AUDIT_TOPIC) {
            changes.names.insert(AUDIT_TOPIC_ALIAS.to_owned());
        }
        changes
    }

    fn readers_version(&self) -> Option<usize> {
        self.readers.as_ref().map(|readers| readers.version())
    }
}

impl FromIterator<Topic> for Topics {
    fn from_iter<I: IntoIterator<Item = Topic>>(all: I) -> Self {
        let mut topics = Self::default();
        for topic in all {
            topics.insert(topic);
        }
        topics
    }
}
