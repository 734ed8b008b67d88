//! The servers that `versus` compares, behind one interface: create a topic, store, read, delete.

use std::{io, net::SocketAddr};

use anyhow::Result;
use tidemark_protocol::TopicPartition;

use crate::{
    apache,
    broker::{Connection, Server},
    cluster::Cluster,
    floor, kafka,
    load::{Load, ReadLane, StoreLane},
    nats,
    usage::cpu_seconds,
};

/// A running server, and the protocol in which it gets the load.
#[derive(Debug)]
pub enum Contender {
    Floor(Server),
    /// The floor, through Kafka's protocol.
    FloorAsKafka(Server),
    Broker(Server),
    /// A broker, through Kafka's protocol.
    BrokerAsKafka(Server),
    /// Brokers that have a replica each.
    Replicated(Cluster),
    Kafka(Server),
    Nats {
        in_memory: Server,
        flushing: Server,
    },
}

/// A topic of a contender, for one load.
#[derive(Debug)]
pub struct Topic<'a> {
    contender: &'a Contender,
    name: String,
    flush: bool,
    load: &'a Load,
    /// The server of each partition.
    leaders: Vec<SocketAddr>,
    /// The partitions in Tidemark's protocol; empty for other servers.
    ids: Vec<TopicPartition>,
}

impl Contender {
    pub fn pids(&self) -> Vec<u32> {
        match self {
            Self::Floor(server)
            | Self::FloorAsKafka(server)
            | Self::Broker(server)
            | Self::BrokerAsKafka(server)
            | Self::Kafka(server) => vec![server.pid()],
            Self::Replicated(cluster) => cluster.pids(),
            Self::Nats { in_memory, flushing } => vec![in_memory.pid(), flushing.pid()],
        }
    }

    /// How many times it stores each batch.
    pub fn replicas(&self) -> u64 {
        if let Self::Replicated(cluster) = self { cluster.pids().len() as u64 } else { 1 }
    }

    /// CPU time of all its processes so far.
    ///
    /// # Errors
    /// If one of them has ended.
    pub fn cpu_seconds(&self) -> io::Result<f64> {
        self.pids().into_iter().map(cpu_seconds).sum()
    }

    /// `flush`: acknowledgements wait for the disk.
    ///
    /// # Errors
    /// If the server refuses the topic.
    pub fn create<'a>(
        &'a self,
        name: String,
        partitions: u32,
        flush: bool,
        load: &'a Load,
    ) -> Result<Topic<'a>> {
        let all_at = |server: &Server| vec![server.address; partitions as usize];
        let (leaders, ids) = match self {
            Self::Floor(server) => (all_at(server), Vec::new()),
            Self::FloorAsKafka(server) => {
                for index in 0..partitions {
                    floor::create(server.address, index.into(), load, flush)?;
                }
                (all_at(server), Vec::new())
            }
            Self::Broker(server) | Self::BrokerAsKafka(server) => {
                let mut admin = Connection::open(server.address)?;
                (all_at(server), admin.create_topic(&name, partitions, flush)?)
            }
            Self::Replicated(cluster) => {
                let topic = cluster.create_topic(&name, partitions, flush)?;
                (0..partitions)
                    .map(|index| cluster.leader(&topic, index))
                    .collect::<io::Result<_>>()?
            }
            Self::Kafka(server) => {
                apache::create_topic(server.address, &name, partitions, flush)?;
                (all_at(server), Vec::new())
            }
            Self::Nats { in_memory, flushing } => {
                let server = if flush { flushing } else { in_memory };
                for index in 0..partitions as usize {
                    nats::create_stream(server.address, &stream(&name, index))?;
                }
                (all_at(server), Vec::new())
            }
        };
        Ok(Topic { contender: self, name, flush, load, leaders, ids })
    }
}

impl Topic<'_> {
    /// A connection for each partition.
    ///
    /// # Errors
    /// If the server cannot be reached.
    pub fn store_lanes(&self) -> Result<Vec<StoreLane>> {
        let Self { name, load, .. } = self;
        let lane = |(index, &address): (usize, _)| {
            Ok(match self.contender {
                Contender::Floor(_) => floor::store_lane(address, index as u64, load, self.flush)?,
                Contender::Broker(_) | Contender::Replicated(_) => {
                    Connection::open(address)?.store_lane(self.ids[index], load.batch.len())
                }
                Contender::FloorAsKafka(_) | Contender::BrokerAsKafka(_) | Contender::Kafka(_) => {
                    kafka::store_lane(address, name, index.try_into()?, &load.batch)?
                }
                Contender::Nats { .. } => {
                    nats::store_lane(address, &stream(name, index), load.batch.len())?
                }
            })
        };
        self.leaders.iter().enumerate().map(lane).collect()
    }

    /// A connection for each partition, after [`Self::store_lanes`]. Some servers begin to send at once.
    ///
    /// # Errors
    /// If the server cannot be reached.
    pub fn read_lanes(&self) -> Result<Vec<ReadLane>> {
        let Self { name, load, .. } = self;
        let lane = |(index, &address): (usize, _)| {
            Ok(match self.contender {
                Contender::Floor(_) => floor::read_lane(address, index as u64, load.bytes())?,
                Contender::Broker(_) | Contender::Replicated(_) => {
                    Connection::open(address)?.read_lane(self.ids[index])?
                }
                Contender::FloorAsKafka(_) | Contender::BrokerAsKafka(_) | Contender::Kafka(_) => {
                    kafka::read_lane(address, name, index.try_into()?, &load.batch)?
                }
                Contender::Nats { .. } => {
                    nats::read_lane(address, &stream(name, index), load.batch.len())?
                }
            })
        };
        self.leaders.iter().enumerate().map(lane).collect()
    }

    /// # Errors
    /// If the server refuses it.
    pub fn delete(self) -> Result<()> {
        let Self { name, leaders, .. } = &self;
        match self.contender {
            Contender::Floor(server) | Contender::FloorAsKafka(server) => {
                floor::delete_all(server.address)?;
            }
            Contender::Broker(server) | Contender::BrokerAsKafka(server) => {
                Connection::open(server.address)?.delete_topic(name)?;
            }
            Contender::Replicated(cluster) => cluster.delete_topic(name)?,
            Contender::Kafka(server) => apache::delete_topic(server.address, name)?,
            Contender::Nats { .. } => {
                for (index, address) in leaders.iter().enumerate() {
                    nats::delete_stream(*address, &stream(name, index))?;
                }
            }
        }
        Ok(())
    }
}

/// The stream of NATS that stands for a partition.
fn stream(topic: &str, partition: usize) -> String {
    format!("{topic}-{partition}")
}
