//! Clusters of `tidemarkd` on loopback, with functions to kill and restart nodes.
//!
//! All settings are left at their defaults, so that the results apply to users.

use std::{
    collections::BTreeMap,
    io,
    net::{SocketAddr, TcpListener},
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use tidemark_protocol::{
    NodeId, TopicPartition,
    messages::{
        BrokerMetadata, Isolation, ListOffsetsPartition, ListOffsetsRequest, MetadataRequest,
        MetadataResponse, OffsetQuery, TopicMetadata,
    },
};

use crate::broker::{Connection, NewTopic, Server};

/// Longest wait for the cluster to reach a state.
const WAIT_MAX: Duration = Duration::from_mins(1);
/// Time between two queries of the metadata.
const QUERY_INTERVAL: Duration = Duration::from_millis(5);

/// Nodes with ids from 1. Dropping the cluster kills them.
#[derive(Debug)]
pub struct Cluster {
    program: PathBuf,
    dir: PathBuf,
    /// Native and HTTP address of each node.
    addresses: BTreeMap<NodeId, (SocketAddr, SocketAddr)>,
    up: BTreeMap<NodeId, Server>,
}

impl Cluster {
    /// Starts `nodes` brokers with their data below `dir` and waits until all are ready.
    ///
    /// # Errors
    /// If a node cannot start.
    pub fn start(program: &Path, dir: &Path, nodes: NodeId) -> io::Result<Self> {
        // All listeners are open at the same time, so that their ports differ.
        let listeners = (0..nodes * 2).map(|_| TcpListener::bind("127.0.0.1:0"));
        let listeners: Vec<_> = listeners.collect::<Result<_, _>>()?;
        let mut addresses = BTreeMap::new();
        for (id, pair) in (1..).zip(listeners.chunks(2)) {
            addresses.insert(id, (pair[0].local_addr()?, pair[1].local_addr()?));
        }
        drop(listeners);
        let (program, dir) = (program.to_owned(), dir.to_owned());
        let mut cluster = Self { program, dir, addresses, up: BTreeMap::new() };
        let ids: Vec<_> = cluster.addresses.keys().copied().collect();
        let started: Vec<_> = thread::scope(|scope| {
            let spawned: Vec<_> =
                ids.iter().map(|id| scope.spawn(|| cluster.start_process(*id))).collect();
            spawned.into_iter().map(|thread| thread.join().expect("no panic")).collect()
        });
        for (id, server) in ids.into_iter().zip(started) {
            cluster.up.insert(id, server?);
        }
        cluster.await_all_serving()?;
        Ok(cluster)
    }

    fn start_process(&self, id: NodeId) -> io::Result<Server> {
        let (listen, http_listen) = self.addresses[&id];
        let mut flags = vec![
            format!("--node-id={id}"),
            format!("--listen={listen}"),
            format!("--http-listen={http_listen}"),
            format!("--advertised-address={listen}"),
            // The kills of this program would fill the log with warnings.
            "--log-level=error".to_owned(),
        ];
        if self.addresses.len() > 1 {
            let voters = self.addresses.iter().map(|(id, (listen, _))| format!("{id}@{listen}"));
            flags.push(format!("--controllers={}", voters.collect::<Vec<_>>().join(",")));
        }
        Server::node(&self.program, &self.dir.join(format!("node-{id}")), &flags)
    }

    /// Kills a node with `kill -9` and waits for its end. Returns the time just before.
    ///
    /// # Panics
    /// If the node does not run.
    pub fn kill(&mut self, id: NodeId) -> Instant {
        let server = self.up.remove(&id).expect("it runs");
        let before = Instant::now();
        drop(server);
        before
    }

    /// Stops a node in order (SIGTERM) and waits for its end.
    ///
    /// # Errors
    /// If it ends with an error.
    ///
    /// # Panics
    /// If the node does not run.
    pub fn stop(&mut self, id: NodeId) -> io::Result<()> {
        self.up.remove(&id).expect("it runs").terminate()
    }

    /// Starts a killed or stopped node and waits until it is ready and serves.
    ///
    /// # Errors
    /// If it cannot start.
    pub fn start_node(&mut self, id: NodeId) -> io::Result<()> {
        self.up.insert(id, self.start_process(id)?);
        self.await_all_serving()
    }

    /// The processes of the nodes that run.
    pub fn pids(&self) -> Vec<u32> {
        self.up.values().map(Server::pid).collect()
    }

    pub fn bootstrap(&self) -> Vec<String> {
        self.addresses.values().map(|(listen, _)| listen.to_string()).collect()
    }

    /// The newest metadata that any running node returns.
    ///
    /// # Errors
    /// If no node answers.
    pub fn metadata(&self) -> io::Result<MetadataResponse> {
        let answers: Vec<_> = self.up.keys().map(|id| self.metadata_of(*id)).collect();
        let mut last = io::Error::other("no node runs");
        let mut best: Option<MetadataResponse> = None;
        for answer in answers {
            match answer {
                Ok(answer)
                    if best
                        .as_ref()
                        .is_none_or(|best| best.metadata_index < answer.metadata_index) =>
                {
                    best = Some(answer);
                }
                Ok(_older) => {}
                Err(error) => last = error,
            }
        }
        best.ok_or(last)
    }

    fn metadata_of(&self, id: NodeId) -> io::Result<MetadataResponse> {
        Connection::open(self.addresses[&id].0)?.call(&MetadataRequest::default())
    }

    /// Waits until `holds` is true of the cluster's metadata.
    ///
    /// # Errors
    /// After a minute. The error contains `what`.
    pub fn await_metadata(
        &self,
        what: &str,
        mut holds: impl FnMut(&MetadataResponse) -> bool,
    ) -> io::Result<MetadataResponse> {
        let deadline = Instant::now() + WAIT_MAX;
        loop {
            match self.metadata() {
                Ok(metadata) if holds(&metadata) => return Ok(metadata),
                seen if Instant::now() > deadline => {
                    return Err(io::Error::other(format!(
                        "the cluster did not reach the state `{what}` within {WAIT_MAX:?}: {seen:?}"
                    )));
                }
                _not_yet => thread::sleep(QUERY_INTERVAL),
            }
        }
    }

    fn await_all_serving(&self) -> io::Result<()> {
        let serves = |metadata: &MetadataResponse, id| {
            let serving = |broker: &BrokerMetadata| broker.id == id && !broker.fenced;
            metadata.brokers.iter().any(serving)
        };
        let all = |metadata: &MetadataResponse| {
            metadata.controller_id.is_some() && self.up.keys().all(|id| serves(metadata, *id))
        };
        self.await_metadata("every node serves", all).map(drop)
    }

    /// Creates a topic with a replica on every node, but at most three. Waits until all replicas
    /// are in sync and the leaders serve.
    ///
    /// # Errors
    /// If the active controller refuses it or cannot be reached.
    pub fn create_topic(
        &self,
        name: &str,
        partitions: u32,
        durable: bool,
    ) -> io::Result<TopicMetadata> {
        let nodes = u16::try_from(self.addresses.len().min(3)).expect("three at most");
        let controller = self.metadata()?.controller_id.ok_or(io::ErrorKind::NotConnected)?;
        let mut admin = Connection::open(self.addresses[&controller].0)?;
        let min_insync_replicas = if nodes > 2 { 2 } else { 1 };
        let replication_factor = Some(nodes);
        admin.create(&NewTopic {
            name,
            partitions,
            durable,
            replication_factor,
            min_insync_replicas,
        })?;
        let topic = self.await_in_sync(name)?;
        for index in 0..partitions {
            self.await_served(&topic, index)?;
        }
        Ok(topic)
    }

    /// The metadata comes from the controller, and the leader may not have opened its log yet.
    fn await_served(&self, topic: &TopicMetadata, index: u32) -> io::Result<()> {
        let (leader, partition) = self.leader(topic, index)?;
        let mut leader = Connection::open(leader)?;
        let latest = ListOffsetsPartition {
            partition,
            leader_epoch: None,
            query: OffsetQuery::Latest,
            timestamp_ms: 0,
        };
        let question =
            ListOffsetsRequest { partitions: vec![latest], isolation: Isolation::default() };
        let deadline = Instant::now() + WAIT_MAX;
        loop {
            match leader.call(&question)?.partitions.pop() {
                Some(Ok(_)) => return Ok(()),
                Some(Err(failure)) if Instant::now() > deadline => {
                    return Err(io::Error::other(failure));
                }
                _not_yet => thread::sleep(QUERY_INTERVAL),
            }
        }
    }

    /// Deletes a topic.
    ///
    /// # Errors
    /// If the active controller refuses it or cannot be reached.
    pub fn delete_topic(&self, name: &str) -> io::Result<()> {
        let controller = self.metadata()?.controller_id.ok_or(io::ErrorKind::NotConnected)?;
        Connection::open(self.addresses[&controller].0)?.delete_topic(name)
    }

    /// Waits until every replica of the topic is in sync and every partition has a leader.
    ///
    /// # Errors
    /// After a minute.
    pub fn await_in_sync(&self, name: &str) -> io::Result<TopicMetadata> {
        let in_sync = |topic: &TopicMetadata| {
            topic.partitions.iter().all(|partition| {
                partition.leader.is_some() && partition.isr.len() == partition.replicas.len()
            })
        };
        let metadata = self.await_metadata(&format!("{name} in sync"), |metadata| {
            metadata.topics.iter().any(|topic| topic.name == name && in_sync(topic))
        })?;
        let topic = metadata.topics.into_iter().find(|topic| topic.name == name);
        topic.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// The address of a partition's leader, and the partition's id for requests.
    ///
    /// # Errors
    /// If the partition has no leader.
    pub fn leader(
        &self,
        topic: &TopicMetadata,
        index: u32,
    ) -> io::Result<(SocketAddr, TopicPartition)> {
        let partition = usize::try_from(index).ok().and_then(|index| topic.partitions.get(index));
        let leader = partition.and_then(|partition| partition.leader);
        let leader = leader.ok_or(io::ErrorKind::NotConnected)?;
        Ok((self.addresses[&leader].0, (topic.id, index).into()))
    }
}
