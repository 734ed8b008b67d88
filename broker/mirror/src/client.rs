//! A source as a whole: its metadata, and a connection to each of its brokers.

mod confirm;
mod controller;
mod hangs;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use tidemark_controller::{Image, Mirror, MirroredTopic, Topic};
use tidemark_mirror_core::{
    kafka::{
        Call, Config, DescribeConfigs, Limit, ListOffsets, Metadata, SourceCluster, SourceTopic,
        Wanted,
    },
    rights::MissingRights,
};
use tidemark_node::Node;
use tidemark_protocol::{Offset, PartitionIndex, TopicPartition, limits::REQUEST_PARTITIONS_MAX};
use tokio::time::Instant;

use crate::{
    connection::{Connection, PIPELINED_MAX, error_name},
    lock,
    pace::{Pace, metadata_lifetime},
    source::Source,
};

/// Most addresses that one attempt to get the metadata tries.
const ATTEMPTS_MAX: usize = 4;
/// Topics whose settings one request asks for.
pub(super) const DESCRIBED_MAX: usize = 500;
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

    /// Rereads the source's file, so that changed credentials need no restart.
    pub(super) async fn connect(
        &self,
        node: &Arc<Node>,
        (host, port): &(String, u16),
    ) -> Result<Connection, String> {
        let source = Source::read(node, &self.name).await?;
        Box::pin(Connection::open(node, &source, host, *port, self.cluster_id.as_deref())).await
    }
}

/// Metadata that the clients of a mirror share.
#[derive(Clone, Debug)]
pub(super) struct Known {
    origin: Origin,
    cluster: Arc<SourceCluster>,
    /// The last metadata that [`Origin::accept`] has passed.
    accepted: Option<Arc<SourceCluster>>,
    /// The last address of each broker that accepted metadata has ever listed.
    seen: Arc<BTreeMap<i32, (String, u16)>>,
    /// Who has sent `cluster`.
    address: (String, u16),
    /// Until when a paced client uses it instead of asking.
    expires_at: Instant,
}

#[derive(Debug)]
pub(super) struct Client {
    pub(super) node: Arc<Node>,
    pub(super) origin: Origin,
    /// Empty before the first refresh.
    pub(super) cluster: Arc<SourceCluster>,
    connections: BTreeMap<(String, u16), Connection>,
    /// Which address to ask for the metadata first.
    turn: usize,
    /// The brokers of the last refused metadata. With one bootstrap address, no others may be known.
    candidates: Vec<(String, u16)>,
    /// If set, it gets the requests that any broker answers.
    only_broker: Option<i32>,
    /// Why the last metadata is not from the first address that was asked.
    pub(super) detour: Option<String>,
    pub(super) missing_rights: MissingRights,
    known: Arc<Mutex<Option<Known>>>,
    /// `None`: every answer is fresh.
    pace: Option<Pace>,
    /// The size of requests and responses since [`Self::take_traffic`], and of the last metadata.
    traffic_bytes: u64,
    metadata_bytes: u64,
    /// See [`Self::take_silence`].
    silence: Duration,
    controller_check: Option<controller::ControllerCheck>,
}

impl Client {
    pub(super) fn new(node: &Arc<Node>, origin: Origin, known: Arc<Mutex<Option<Known>>>) -> Self {
        Self {
            node: Arc::clone(node),
            origin,
            cluster: Arc::default(),
            connections: BTreeMap::new(),
            turn: 0,
            candidates: Vec::new(),
            only_broker: None,
            detour: None,
            missing_rights: MissingRights::default(),
            known,
            pace: None,
            traffic_bytes: 0,
            metadata_bytes: 0,
            silence: Duration::ZERO,
            controller_check: None,
        }
    }

    /// A client for periodic work, which reuses large metadata and topic settings for a while.
    pub(super) fn paced(self) -> Self {
        Self { pace: Some(Pace::default()), ..self }
    }

    /// The bytes on the link since the last call, except for what a paced client reuses.
    pub(super) fn take_traffic(&mut self) -> u64 {
        std::mem::take(&mut self.traffic_bytes)
    }

    pub(super) fn metadata_lifetime(&self) -> Duration {
        metadata_lifetime(self.metadata_bytes)
    }

    fn known(&self) -> Option<Known> {
        lock(&self.known).clone().filter(|known| known.origin == self.origin)
    }

    /// Gets the metadata from a bootstrap address or from a known broker.
    pub(super) async fn refresh(&mut self) -> Result<(), String> {
        let may_reuse = self.pace.as_mut().is_some_and(Pace::begin_round);
        if let Some(known) = self.known().filter(|it| may_reuse && Instant::now() < it.expires_at) {
            // A broker that is new may coordinate groups.
            if self.ask_metadata(Metadata::BROKERS).await?.0.brokers == known.cluster.brokers {
                self.cluster = known.cluster;
                self.pace.iter_mut().for_each(|pace| pace.is_reused = true);
                return Ok(());
            }
        }
        let mut refused = Vec::new();
        loop {
            let (cluster, address, bytes) = self.ask_metadata(Metadata::ALL).await?;
            let last = self.known().and_then(|known| known.accepted);
            // After a refusal, the last list needs witnesses too.
            let last =
                last.filter(|it| self.candidates.is_empty() || it.brokers != cluster.brokers);
            let asked_at = Instant::now();
            let accepted = self.origin.accept(&self.node, last.as_deref(), &cluster).await;
            // This takes long only if a witness is silent.
            self.silence += asked_at.elapsed();
            let Err(why) = accepted else {
                // A broker that is cut off from its controller keeps answering with old metadata.
                self.turn += usize::from(*self.cluster == cluster);
                self.origin.cluster_id.get_or_insert_with(|| cluster.id.clone());
                (self.cluster, self.metadata_bytes) = (Arc::new(cluster), bytes);
                self.candidates.clear();
                self.share(address);
                return Ok(());
            };
            self.turn += 1;
            if refused.contains(&address) || refused.len() == ATTEMPTS_MAX {
                let (host, port) = address;
                return Err(format!("cannot trust the metadata of {host}:{port}: {why}"));
            }
            refused.push(address);
            self.candidates = cluster.brokers.into_values().collect();
        }
    }

    /// Learns the source's brokers for the other clients here, unless they do that themselves.
    pub(super) async fn refresh_brokers(&mut self, age_max: Duration) -> Result<(), String> {
        if self.known().is_none_or(|known| known.expires_at.elapsed() >= age_max) {
            let (cluster, address, _) = self.ask_metadata(Metadata::BROKERS).await?;
            let (origin, cluster) = (self.origin.clone(), Arc::new(cluster));
            let (accepted, seen) = self.known().map_or_default(|it| (it.accepted, it.seen));
            let expires_at = Instant::now();
            *lock(&self.known) =
                Some(Known { origin, cluster, accepted, seen, address, expires_at });
        }
        Ok(())
    }

    /// The addresses of the brokers that this node has seen listed, now or earlier.
    pub(super) fn seen_addresses(&self) -> Vec<(String, u16)> {
        self.known().map_or_default(|known| known.seen.values().cloned().collect())
    }

    fn share(&self, address: (String, u16)) {
        let mut seen = self.known().map_or_default(|known| known.seen);
        Arc::make_mut(&mut seen).extend(self.cluster.brokers.clone());
        *lock(&self.known) = Some(Known {
            origin: self.origin.clone(),
            cluster: Arc::clone(&self.cluster),
            accepted: Some(Arc::clone(&self.cluster)),
            seen,
            address,
            expires_at: Instant::now() + self.metadata_lifetime(),
        });
    }

    /// Also returns the address that has responded, and the size of the exchange.
    async fn ask_metadata(
        &mut self,
        call: Metadata,
    ) -> Result<(SourceCluster, (String, u16), u64), String> {
        let mut addresses = Source::read(&self.node, &self.origin.name).await?.bootstrap;
        let known = self.known();
        let listed = known.as_ref().map_or(&self.cluster, |it| &it.cluster).brokers.values();
        for address in listed.chain(&self.candidates) {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        self.connections.retain(|address, _| addresses.contains(address));
        let in_turn =
            (0..addresses.len().min(ATTEMPTS_MAX)).map(|it| (self.turn + it) % addresses.len());
        let mut order: Vec<_> = in_turn.collect();
        // The last attempt is at an address that has worked.
        let proven = known.and_then(|known| addresses.iter().position(|it| *it == known.address));
        order.extend(proven.filter(|at| !order.contains(at)));
        let (mut problem, before) = (None, self.traffic_bytes);
        for (attempt, &at) in order.iter().enumerate() {
            let untried: Vec<_> = order[attempt + 1..].iter().map(|it| &addresses[*it]).collect();
            match self.call_unless_hung(&addresses[at], &[call], &untried).await {
                Ok(mut cluster) => {
                    let bytes = std::mem::replace(&mut self.traffic_bytes, before) - before;
                    (self.turn, self.detour) = (at, problem);
                    return Ok((cluster.remove(0), addresses.swap_remove(at), bytes));
                }
                Err(why) => problem = problem.or(Some(why)),
            }
            self.turn += 1;
        }
        Err(problem.expect("a source has a bootstrap address"))
    }

    /// The effective settings of topics, or the error code for those that the source does not tell.
    pub(super) async fn topic_settings(
        &mut self,
        names: &[Arc<str>],
    ) -> Result<Vec<(String, Result<Vec<Config>, i16>)>, String> {
        let (image, cluster, before) =
            (self.node.image(), Arc::clone(&self.cluster), self.traffic_bytes);
        let (mut described, due) = match &mut self.pace {
            Some(pace) => pace.settings.split(names, &image, &cluster),
            None => (Vec::new(), names.to_vec()),
        };
        for some in due.chunks(DESCRIBED_MAX) {
            let fresh = self.call_any(DescribeConfigs::Topics(some)).await?;
            if let Some(pace) = &mut self.pace {
                let bytes = std::mem::replace(&mut self.traffic_bytes, before) - before;
                pace.settings.store(&fresh, bytes, &image, &cluster);
            }
            described.extend(fresh);
        }
        Ok(described)
    }

    /// For how long the source's quota still holds back the next request to a broker.
    pub(super) fn pause(&self, broker: i32) -> Duration {
        let connection = self.cluster.brokers.get(&broker).and_then(|it| self.connections.get(it));
        connection.map_or(Duration::ZERO, Connection::pause)
    }

    /// The version that a call is sent in, or a sentence that says which versions are missing.
    pub(super) async fn version<C: Call>(
        &mut self,
        call: &C,
    ) -> Result<Result<i16, String>, String> {
        let broker = self.any_broker();
        let address = self.address(broker)?;
        if !self.connections.contains_key(&address) {
            // A request that succeeds leaves its connection open.
            self.call(broker, Metadata::BROKERS).await?;
        }
        Ok(self.connections[&address].version(call))
    }

    /// Like [`Self::call_any`]. `None`: the source does not support the request.
    pub(super) async fn call_optional<C: Call>(
        &mut self,
        call: C,
    ) -> Result<Option<C::Response>, String> {
        if self.version(&call).await?.is_err() {
            return Ok(None);
        }
        self.call_any(call).await.map(Some)
    }

    /// One that is connected, if possible. The metadata may still list a broker that is down.
    pub(super) fn any_broker(&self) -> i32 {
        if let Some(broker) = self.only_broker {
            return broker;
        }
        let all = || self.cluster.brokers.iter();
        let connected: Vec<_> = all().filter(|it| self.connections.contains_key(it.1)).collect();
        let brokers = if connected.is_empty() { all().collect() } else { connected };
        brokers.get(self.turn % brokers.len().max(1)).map_or(-1, |(id, _)| **id)
    }

    fn address(&self, broker: i32) -> Result<(String, u16), String> {
        let address = self.cluster.brokers.get(&broker).cloned();
        address.ok_or_else(|| format!("the source has no broker {broker}"))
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
        self.call(self.any_broker(), call).await
    }

    pub(super) async fn call_all<C: Call>(
        &mut self,
        broker: i32,
        calls: &[C],
    ) -> Result<Vec<C::Response>, String> {
        let address = self.address(broker)?;
        // Periodic work is repeated soon, whereas a command would fail.
        let (cluster, gives_up) = (Arc::clone(&self.cluster), self.pace.is_some());
        let others: Vec<_> =
            cluster.brokers.values().filter(|it| gives_up && **it != address).collect();
        let mut responses = Vec::new();
        for some in calls.chunks(PIPELINED_MAX) {
            responses.extend(self.call_unless_hung(&address, some, &others).await?);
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
            self.traffic_bytes += connection.take_traffic();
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
        if let Some(pace) = self.pace.as_mut().filter(|_| found.values().any(Result::is_err)) {
            pace.is_outdated = true;
            if pace.is_reused {
                return Err("the source's leaders have changed".to_owned());
            }
        }
        Ok(found)
    }
}

/// The source of a copy, unless it is gone or has been replaced.
pub(super) fn source_of<'a>(
    cluster: &'a SourceCluster,
    topic: &Topic,
    state: &MirroredTopic,
) -> Option<&'a SourceTopic> {
    cluster.topics.get(&topic.name).filter(|it| state.source_id.is_none_or(|id| it.id == Some(id)))
}

/// The leader of a source's partition, and the partition as requests name it.
pub(super) fn wanted(
    name: &Arc<str>,
    source: &SourceTopic,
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
        let Some(source) = source_of(cluster, topic, state) else { continue };
        for partition in 0..topic.partition_count() {
            let id = TopicPartition { topic_id: topic.id, partition };
            let found = wanted(&topic.name, source, partition, |_| 0);
            let found = found.filter(|_| image.halted(id).is_none());
            partitions.extend(found.map(|(leader, wanted)| (id, leader, wanted)));
        }
    }
    partitions
}
