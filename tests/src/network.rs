//! The network between the nodes of a test cluster, with support for partitions.
//!
//! By default, each node sits behind a proxy. A proxy can inject many kinds of faults into a
//! connection, but it cannot identify the caller, so it cannot target a single peer. For that, a test
//! gives every node its own network namespace, in which links are cut silently, per pair and
//! direction. This module does not decide which links to cut.

pub mod namespaces;

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf};

use anyhow::{Context as _, Result, bail};
use tidemark_protocol::NodeId;

use self::namespaces::Topology;
use crate::{
    port::Port,
    proxy::{Proxy, Rules},
};

/// The ports on which nodes listen inside their namespaces.
const DATA_PORT: u16 = 9092;
const HTTP_PORT: u16 = 9644;

/// One end of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum End {
    /// All clients, which means the test's own process and the programs that it starts.
    Clients,
    Node(NodeId),
}

/// How the nodes of a cluster reach each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It needs root, `ip`, `nsenter` and `unshare`.
    Namespaces,
    Proxies,
}

/// The addresses of one node.
#[derive(Clone, Debug)]
pub struct NodeAddresses {
    pub listen: SocketAddr,
    pub http_listen: SocketAddr,
    /// The address at which clients and other nodes reach the node.
    pub advertised: SocketAddr,
    pub namespace: Option<PathBuf>,
    /// Reservations that keep other sockets off the node's ports. A node in a namespace needs none.
    pub ports: Vec<Port>,
}

/// The links of one cluster.
///
/// With namespaces, the thread that creates the network joins the clients' namespace until the
/// network is dropped. Threads and programs that it starts inherit the namespace, so they reach the
/// nodes with ordinary sockets.
#[derive(Debug)]
pub enum Network {
    Namespaces(Topology),
    Proxies(BTreeMap<NodeId, Proxy>),
}

impl Network {
    pub fn new(kind: Kind) -> Result<Self> {
        Ok(match kind {
            Kind::Namespaces => Self::Namespaces(
                Topology::enter().context("network namespaces need root and iproute2")?,
            ),
            Kind::Proxies => Self::Proxies(BTreeMap::new()),
        })
    }

    /// Whether links can be cut for one pair of nodes, and in one direction.
    pub fn supports_pairwise_cuts(&self) -> bool {
        matches!(self, Self::Namespaces(_))
    }

    /// Adds a node to the network and returns its addresses.
    pub fn add(&mut self, node: NodeId) -> Result<NodeAddresses> {
        match self {
            Self::Namespaces(topology) => {
                let namespace = Some(topology.add(node)?);
                let address = namespaces::address(End::Node(node));
                let listen = SocketAddr::from((address, DATA_PORT));
                let http_listen = SocketAddr::from((address, HTTP_PORT));
                Ok(NodeAddresses {
                    listen,
                    http_listen,
                    advertised: listen,
                    namespace,
                    ports: Vec::new(),
                })
            }
            Self::Proxies(proxies) => {
                let ports = vec![Port::reserve()?, Port::reserve()?];
                let (listen, http_listen) = (ports[0].address, ports[1].address);
                let proxy = Proxy::start(listen, u64::from(node))?;
                let advertised = proxy.address();
                proxies.insert(node, proxy);
                Ok(NodeAddresses { listen, http_listen, advertised, namespace: None, ports })
            }
        }
    }

    /// Starts to drop everything that `from` sends to `to`. A proxy cannot identify the sender, so
    /// it drops all traffic to the node `to`, or, if `to` is [`End::Clients`], all responses of the
    /// node `from`.
    pub fn cut(&mut self, from: End, to: End) -> Result<()> {
        match self {
            Self::Namespaces(topology) => topology.cut(from, to),
            Self::Proxies(proxies) => {
                for (node, proxy) in proxies {
                    if to == End::Node(*node) {
                        proxy.change(|rules| rules.to_target.blackhole = true);
                    } else if to == End::Clients && from == End::Node(*node) {
                        proxy.change(|rules| rules.from_target.blackhole = true);
                    }
                }
                Ok(())
            }
        }
    }

    /// Drops all traffic between `node` and everything else, including clients.
    pub fn isolate(&mut self, node: NodeId) -> Result<()> {
        match self {
            Self::Namespaces(topology) => topology.isolate(node),
            Self::Proxies(_) => {
                self.cut(End::Clients, End::Node(node))?;
                self.cut(End::Node(node), End::Clients)
            }
        }
    }

    /// Drops the full-size packets that `node` sends. A proxy sees no packets.
    pub fn drop_large_packets(&mut self, node: NodeId) -> Result<()> {
        match self {
            Self::Namespaces(topology) => topology.drop_large_packets(node),
            Self::Proxies(_) => bail!("only network namespaces can drop packets by their size"),
        }
    }

    /// Restores all links.
    pub fn heal(&mut self) -> Result<()> {
        match self {
            Self::Namespaces(topology) => topology.heal(),
            Self::Proxies(proxies) => {
                for proxy in proxies.values() {
                    proxy.set(Rules::default());
                }
                Ok(())
            }
        }
    }

    /// The proxy in front of a node, unless the network uses namespaces.
    pub fn proxy(&self, node: NodeId) -> Option<&Proxy> {
        match self {
            Self::Namespaces(_) => None,
            Self::Proxies(proxies) => proxies.get(&node),
        }
    }
}
