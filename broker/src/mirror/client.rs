//! A source as a whole: its metadata, and a connection to each of its brokers.

use std::{collections::BTreeMap, sync::Arc};

use tidemark_controller::{Image, Mirror, MirroredTopic, Topic};
use tidemark_mirror::kafka::{
    Call, Limit, ListOffsets, Metadata, SourceCluster, SourceTopic, Wanted,
};
use tidemark_protocol::{Offset, PartitionIndex, TopicPartition, limits::REQUEST_PARTITIONS_MAX};

use super::{
    connection::{Connection, PIPELINED_MAX, error_name},
    source::Source,
};
use crate::node::Node;

/// Most addresses that one attempt to get the metadata tries.
const ATTEMPTS_MAX: usize = 4;
/// Kafka's error for a partition without a leader.
const LEADER_NOT_AVAILABLE: i16 = 5;

/// A source's name, and the id that its cluster must have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Origin {
    pub(super) name: String,
    pub(super) cluster_id: Option<String>,
}

impl Origin {
    pub(super) fn of(mirror: &Mirror) -> Self {
        Self { name: mirror.config.source.clone(), cluster_id: Some(mirror.cluster_id.clone()) }
    }

    /// Reads the source's file anew, so that changed credentials need no restart.
    pub(super) async fn connect(
        &self,
        node: &Arc<Node>,
        (host, port): &(String, u16),
    ) -> Result<Connection, String> {
        let source = Source::read(node, &self.name).await?;
        Box::pin(Connection::open(node, &source, (host, *port), self.cluster_id.as_deref())).await
    }
}

#[derive(Debug)]
pub(super) struct Client {
    node: Arc<Node>,
    pub(super) origin: Origin,
    /// Empty before the first refresh.
    pub(super) cluster: Arc<SourceCluster>,
    connections: BTreeMap<(String, u16), Connection>,
    /// Which address to ask for the metadata first.
    turn: usize,
}

impl Client {
    pub(super) fn new(node: &Arc<Node>, origin: Origin) -> Self {
        let (node, cluster, connections) = (Arc::clone(node), Arc::default(), BTreeMap::new());
        Self { node, origin, cluster, connections, turn: 0 }
    }

    /// Gets the metadata from a bootstrap address or from a known broker.
    pub(super) async fn refresh(&mut self) -> Result<(), String> {
        let mut addresses = Source::read(&self.node, &self.origin.name).await?.bootstrap;
        addresses.extend(self.cluster.brokers.values().cloned());
        self.connections.retain(|address, _| addresses.contains(address));
        let mut problem = None;
        for _ in 0..addresses.len().min(ATTEMPTS_MAX) {
            let address = &addresses[self.turn % addresses.len()];
            match self.call_at(address, &[Metadata::ALL]).await {
                Ok(mut cluster) => {
                    let cluster = cluster.remove(0);
                    // A broker that is cut off from its controller keeps answering with old metadata.
                    self.turn += usize::from(*self.cluster == cluster);
                    self.origin.cluster_id.get_or_insert_with(|| cluster.id.clone());
                    self.cluster = Arc::new(cluster);
                    return Ok(());
                }
                Err(why) => problem = problem.or(Some(why)),
            }
            self.turn += 1;
        }
        Err(problem.expect("a source has a bootstrap address"))
    }

    pub(super) fn brokers(&self) -> Vec<i32> {
        self.cluster.brokers.keys().copied().collect()
    }

    pub(super) async fn call<C: Call>(
        &mut self,
        broker: i32,
        call: C,
    ) -> Result<C::Response, String> {
        Ok(self.call_all(broker, &[call]).await?.remove(0))
    }

    /// For a request that any broker answers.
    pub(super) async fn call_any<C: Call>(&mut self, call: C) -> Result<C::Response, String> {
        let brokers = self.brokers();
        let broker = brokers.get(self.turn % brokers.len().max(1)).copied();
        self.call(broker.unwrap_or(-1), call).await
    }

    pub(super) async fn call_all<C: Call>(
        &mut self,
        broker: i32,
        calls: &[C],
    ) -> Result<Vec<C::Response>, String> {
        let address = self.cluster.brokers.get(&broker).cloned();
        let address = address.ok_or_else(|| format!("the source has no broker {broker}"))?;
        let mut responses = Vec::new();
        for some in calls.chunks(PIPELINED_MAX) {
            responses.extend(self.call_at(&address, some).await?);
        }
        Ok(responses)
    }

    async fn call_at<C: Call>(
        &mut self,
        address: &(String, u16),
        calls: &[C],
    ) -> Result<Vec<C::Response>, String> {
        loop {
            let known = self.connections.remove(address);
            // The source closes connections that are idle, or whose SASL session has expired.
            let may_retry = known.is_some();
            let mut connection = match known {
                Some(connection) => connection,
                None => self.origin.connect(&self.node, address).await?,
            };
            let outcome = connection.call_all(calls).await;
            if connection.is_usable() {
                self.connections.insert(address.clone(), connection);
            }
            if outcome.is_ok() || !may_retry || self.connections.contains_key(address) {
                return outcome;
            }
        }
    }

    /// A limit of each of these partitions, or why it is unknown. Each comes with its leader.
    pub(super) async fn limits<K: Ord + Clone>(
        &mut self,
        partitions: &[(K, i32, Wanted)],
        limit: Limit,
    ) -> Result<BTreeMap<K, Result<Offset, String>>, String> {
        let mut by_leader: BTreeMap<i32, (Vec<K>, Vec<Wanted>)> = BTreeMap::new();
        for (key, leader, wanted) in partitions {
            let (keys, all) = by_leader.entry(*leader).or_default();
            keys.push(key.clone());
            all.push(wanted.clone());
        }
        let mut found = BTreeMap::new();
        for (leader, (keys, all)) in by_leader {
            let calls: Vec<_> =
                all.chunks(REQUEST_PARTITIONS_MAX).map(|it| ListOffsets(it, limit)).collect();
            let offsets = if self.cluster.brokers.contains_key(&leader) {
                self.call_all(leader, &calls).await?.concat()
            } else {
                vec![Err(LEADER_NOT_AVAILABLE); keys.len()]
            };
            found
                .extend(keys.into_iter().zip(offsets.into_iter().map(|it| it.map_err(error_name))));
        }
        Ok(found)
    }
}

/// The source of a copy, unless it is gone or has been replaced.
pub(super) fn source_of<'a>(
    cluster: &'a SourceCluster,
    (topic, state): (&Topic, &MirroredTopic),
) -> Option<&'a SourceTopic> {
    cluster.topics.get(&topic.name).filter(|it| state.source_id.is_none_or(|id| it.id == Some(id)))
}

/// The leader of a source's partition, and the partition as requests name it.
pub(super) fn wanted(
    (name, source): (&Arc<str>, &SourceTopic),
    partition: PartitionIndex,
    offset: impl FnOnce(i32) -> Offset,
) -> Option<(i32, Wanted)> {
    let state = source.partitions.get(partition as usize)?;
    let (topic, epoch) = ((Arc::clone(name), source.id), state.leader_epoch);
    Some((state.leader, Wanted::new(topic, partition, epoch, offset(epoch))))
}

/// The partitions of these copies that the source has, and that are not halted.
pub(super) fn copied_partitions<'a>(
    image: &Image,
    cluster: &SourceCluster,
    topics: impl IntoIterator<Item = (&'a Arc<Topic>, &'a MirroredTopic)>,
) -> Vec<(TopicPartition, i32, Wanted)> {
    let mut partitions = Vec::new();
    for (topic, state) in topics {
        let Some(source) = source_of(cluster, (topic, state)) else { continue };
        for partition in 0..topic.partition_count() {
            let id = TopicPartition { topic_id: topic.id, partition };
            let found = wanted((&topic.name, source), partition, |_| 0);
            let found = found.filter(|_| image.halted(id).is_none());
            partitions.extend(found.map(|(leader, wanted)| (id, leader, wanted)));
        }
    }
    partitions
}
