//! The client's copy of the cluster's metadata: an immutable snapshot, replaced as a whole.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use tidemark_protocol::{
    BrokerId, LeaderEpoch, PartitionIndex, TopicId,
    messages::{BrokerMetadata, MetadataResponse, PartitionMetadata, TopicMetadata},
};
use tokio::time::Instant;

/// Brokers, topics and leaders.
#[derive(Clone, Debug, Default)]
pub(crate) struct Metadata {
    pub(crate) cluster_id: Arc<str>,
    pub(crate) controller: Option<BrokerId>,
    /// Position in the metadata log that this snapshot reflects.
    pub(crate) index: u64,
    /// Addresses of all brokers.
    brokers: BTreeMap<BrokerId, Arc<str>>,
    /// Brokers that are fenced: they serve no requests for now.
    fenced: BTreeSet<BrokerId>,
    /// The racks of the brokers that have one and are fit to serve consumers as followers.
    racks: BTreeMap<BrokerId, Arc<str>>,
    topics: HashMap<Arc<str>, Arc<Topic>>,
}

/// One topic.
#[derive(Clone, Debug)]
pub(crate) struct Topic {
    pub(crate) name: Arc<str>,
    pub(crate) id: TopicId,
    pub(crate) learned: Instant,
    /// Position in the metadata log that this topic reflects.
    pub(crate) index: u64,
    partitions: Vec<PartitionMetadata>,
}

/// The broker that a partition's requests go to.
#[derive(Clone, Debug)]
pub(crate) struct Leader {
    pub(crate) address: Arc<str>,
    pub(crate) epoch: LeaderEpoch,
}

impl Metadata {
    /// This snapshot merged with an answer. `asked` are the topics that the answer is about: those
    /// missing from it do not exist. An answer older than the snapshot changes nothing.
    pub(crate) fn updated(
        &self,
        answer: MetadataResponse,
        asked: &[Arc<str>],
        now: Instant,
    ) -> Self {
        let same_cluster = *self.cluster_id == *answer.cluster_id;
        if same_cluster && answer.metadata_index < self.index {
            return self.clone();
        }
        let mut topics = if same_cluster { self.topics.clone() } else { HashMap::new() };
        for name in asked {
            topics.remove(name);
        }
        for topic in answer.topics {
            let topic = Topic::new(topic, now, answer.metadata_index);
            topics.insert(topic.name.clone(), Arc::new(topic));
        }
        let fenced = answer.brokers.iter().filter(|broker| broker.fenced);
        let fit =
            answer.brokers.iter().filter(|it| !(it.fenced || it.shutting_down || it.read_only));
        Self {
            cluster_id: answer.cluster_id.into(),
            controller: answer.controller_id,
            index: answer.metadata_index,
            brokers: answer.brokers.iter().map(located).collect(),
            fenced: fenced.map(|broker| broker.id).collect(),
            racks: fit.filter_map(|it| Some((it.id, it.rack.as_deref()?.into()))).collect(),
            topics,
        }
    }

    pub(crate) fn topic(&self, name: &str) -> Option<&Arc<Topic>> {
        self.topics.get(name)
    }

    pub(crate) fn topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics.values()
    }

    pub(crate) fn broker(&self, id: BrokerId) -> Option<&Arc<str>> {
        self.brokers.get(&id)
    }

    pub(crate) fn brokers(&self) -> impl Iterator<Item = (BrokerId, &Arc<str>)> {
        self.brokers.iter().map(|(id, address)| (*id, address))
    }

    /// Addresses of the brokers that are not fenced.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = &Arc<str>> {
        let serving = self.brokers.iter().filter(|(id, _)| !self.fenced.contains(id));
        serving.map(|(_, address)| address)
    }

    /// The leader of a partition; `None` if it has none, or a fenced one.
    pub(crate) fn leader(&self, topic: &str, partition: PartitionIndex) -> Option<Leader> {
        let partition = self.topic(topic)?.partitions.get(partition as usize)?;
        let leader = partition.leader.filter(|leader| !self.fenced.contains(leader))?;
        let address = self.broker(leader)?.clone();
        Some(Leader { address, epoch: partition.leader_epoch })
    }

    /// The address of an in-sync follower in `rack`. `None` also if the leader is in that rack. If
    /// there are several, the partitions of a topic are spread over them.
    pub(crate) fn follower_in(
        &self,
        rack: &str,
        topic: &str,
        index: PartitionIndex,
    ) -> Option<&Arc<str>> {
        let partition = self.topic(topic)?.partitions.get(index as usize)?;
        let is_near = |id: &BrokerId| {
            self.racks.get(id).is_some_and(|its| **its == *rack) && partition.isr.contains(id)
        };
        // In the order of the replicas, which changes less often than that of the ISR.
        let near: Vec<_> = partition.replicas.iter().copied().filter(is_near).collect();
        if near.contains(&partition.leader?) {
            return None;
        }
        self.broker(near[(index as usize).checked_rem(near.len())?])
    }

    /// Whether the partition has a leader of a later epoch than this one.
    pub(crate) fn has_later_leader(
        &self,
        topic: &str,
        partition: PartitionIndex,
        epoch: LeaderEpoch,
    ) -> bool {
        self.leader(topic, partition).is_some_and(|leader| leader.epoch > epoch)
    }

    /// The name of a topic, if its metadata is here.
    pub(crate) fn name_of(&self, id: TopicId) -> Option<&Arc<str>> {
        self.topics.values().find(|topic| topic.id == id).map(|topic| &topic.name)
    }
}

impl Topic {
    fn new(topic: TopicMetadata, learned: Instant, index: u64) -> Self {
        Self { name: topic.name.into(), id: topic.id, learned, index, partitions: topic.partitions }
    }

    /// The leader of each partition.
    pub(crate) fn leaders(&self) -> impl Iterator<Item = Option<BrokerId>> {
        self.partitions.iter().map(|partition| partition.leader)
    }

    pub(crate) fn partition_count(&self) -> u32 {
        u32::try_from(self.partitions.len())
            .expect("a header lists fewer than 4 billion partitions")
    }
}

fn located(broker: &BrokerMetadata) -> (BrokerId, Arc<str>) {
    // A bare IPv6 address needs brackets before a port can follow.
    let address = if broker.host.contains(':') && !broker.host.starts_with('[') {
        format!("[{}]:{}", broker.host, broker.port)
    } else {
        format!("{}:{}", broker.host, broker.port)
    };
    (broker.id, address.into())
}
