//! Injects seeded random faults into a cluster under load: one or two at a time, each held for a
//! while and then healed.
//!
//! The seed determines the faults; their exact timing depends on the machine.

use std::{collections::BTreeMap, fmt, thread, time::Duration};

use anyhow::Result;
use tidemark_protocol::NodeId;

use crate::{
    cluster::{Cluster, view},
    network::End,
    proxy::{DirectionRules, Rules},
    random::Random,
};

/// The range of a fault's duration: from too short to be noticed, to longer than any default
/// timeout between nodes.
const HOLD_MS: (u64, u64) = (50, 4_000);

/// A fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    Kill(NodeId),
    /// Sends SIGTERM and waits for the exit.
    Stop(NodeId),
    Pause(NodeId),
    /// Drops all traffic to and from the node.
    Isolate(NodeId),
    /// Drops the traffic between two nodes in both directions.
    Partition(NodeId, NodeId),
    /// Drops the traffic from the first end to the second.
    CutOneWay(End, End),
    /// Resets all connections to the node. This fault and the following ones need a proxy.
    Reset(NodeId),
    /// Adds latency to the node's connections and limits their bandwidth.
    Slow(NodeId),
    /// Connections to the node break at random, some in the middle of a frame.
    BreakConnections(NodeId),
}

impl Fault {
    /// The name under which faults of this kind are counted.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Kill(_) => "kill",
            Self::Stop(_) => "stop",
            Self::Pause(_) => "pause",
            Self::Isolate(_) => "isolate",
            Self::Partition(..) => "partition",
            Self::CutOneWay(..) => "cut-one-way",
            Self::Reset(_) => "reset",
            Self::Slow(_) => "slow",
            Self::BreakConnections(_) => "break-connections",
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, out)
    }
}

/// Injects faults that are derived from a seed, and counts them.
#[derive(Debug)]
pub struct Faults {
    random: Random,
    topic: String,
    /// How often each kind was injected.
    pub injected: BTreeMap<&'static str, u64>,
}

impl Faults {
    /// Faults preferably hit the leaders of `topic`.
    pub fn new(seed: u64, topic: &str) -> Self {
        let (topic, injected) = (topic.to_owned(), BTreeMap::new());
        Self { random: Random::new(seed), topic, injected }
    }

    pub fn topic(&self) -> &str {
        &self.topic
    }

    pub fn total(&self) -> u64 {
        self.injected.values().sum()
    }

    /// Injects one fault, or two that overlap, and waits for a random time. The faults remain until
    /// the caller heals them. `report` receives each fault before it is injected.
    pub fn inject_round(&mut self, cluster: &mut Cluster, report: impl Fn(String)) -> Result<()> {
        let count = if self.random.one_in(4) { 2 } else { 1 };
        for _ in 0..count {
            let fault = self.draw(cluster);
            report(fault.to_string());
            self.inject(cluster, fault)?;
            *self.injected.entry(fault.name()).or_default() += 1;
            // A short wait lets the second fault arrive while the cluster is still handling the
            // first.
            let longest_ms = if self.random.one_in(2) { HOLD_MS.1 } else { HOLD_MS.1 / 8 };
            self.hold(longest_ms);
        }
        Ok(())
    }

    /// Decides at random whether the cluster may recover fully before the next round of faults.
    pub fn grants_recovery(&mut self) -> bool {
        !self.random.one_in(3)
    }

    fn hold(&mut self, longest_ms: u64) {
        // This sleep is the duration of the fault, so there is no event to wait for.
        thread::sleep(Duration::from_millis(self.random.between(HOLD_MS.0, longest_ms)));
    }

    fn draw(&mut self, cluster: &mut Cluster) -> Fault {
        let node = self.target(cluster);
        let others: Vec<_> = cluster.ids().into_iter().filter(|id| *id != node).collect();
        let by_process =
            [Fault::Kill(node), Fault::Kill(node), Fault::Stop(node), Fault::Pause(node)];
        if self.random.one_in(2) {
            return *self.random.pick(&by_process);
        }
        let here = End::Node(node);
        let mut by_network = vec![
            Fault::Isolate(node),
            Fault::CutOneWay(End::Clients, here),
            Fault::CutOneWay(here, End::Clients),
        ];
        if !cluster.network().supports_pairwise_cuts() {
            by_network.extend([
                Fault::Reset(node),
                Fault::Slow(node),
                Fault::BreakConnections(node),
            ]);
        } else if !others.is_empty() {
            let other = *self.random.pick(&others);
            let there = End::Node(other);
            by_network.extend([
                Fault::Partition(node, other),
                Fault::CutOneWay(here, there),
                Fault::CutOneWay(there, here),
            ]);
        }
        *self.random.pick(&by_network)
    }

    /// Chooses a partition leader, the active controller, or a random node.
    fn target(&mut self, cluster: &Cluster) -> NodeId {
        let anybody = *self.random.pick(&cluster.ids());
        let Ok(metadata) = cluster.metadata() else { return anybody };
        let topic = view::find(&metadata, &self.topic);
        let leaders: Vec<NodeId> = topic.map_or_default(|topic| {
            topic.partitions.iter().filter_map(|partition| partition.leader).collect()
        });
        match self.random.between(0, 3) {
            0 if !leaders.is_empty() => *self.random.pick(&leaders),
            1 => metadata.controller_id.unwrap_or(anybody),
            _ => anybody,
        }
    }

    fn inject(&mut self, cluster: &mut Cluster, fault: Fault) -> Result<()> {
        match fault {
            Fault::Kill(node) => cluster.kill(node),
            // Only a running process can shut down gracefully.
            Fault::Stop(node) if cluster.is_up(node) => cluster.terminate(node),
            Fault::Stop(_) => Ok(()),
            Fault::Pause(node) => cluster.pause(node),
            Fault::Isolate(node) => cluster.network().isolate(node),
            Fault::Partition(one, other) => {
                cluster.network().cut(End::Node(one), End::Node(other))?;
                cluster.network().cut(End::Node(other), End::Node(one))
            }
            Fault::CutOneWay(from, to) => cluster.network().cut(from, to),
            Fault::Reset(node) => {
                self.rules(cluster, node, |_| Rules { cut: true, ..Rules::default() });
                Ok(())
            }
            Fault::Slow(node) => {
                self.rules(cluster, node, |random| {
                    let delay = Duration::from_millis(random.between(5, 200));
                    let bytes_per_second = Some(random.between(50_000, 2_000_000));
                    Rules::both(&DirectionRules {
                        delay,
                        bytes_per_second,
                        ..DirectionRules::default()
                    })
                });
                Ok(())
            }
            Fault::BreakConnections(node) => {
                self.rules(cluster, node, |random| {
                    let break_one_in = random.between(5, 100);
                    let cut_short_one_in = random.between(5, 100);
                    Rules::both(&DirectionRules {
                        break_one_in,
                        cut_short_one_in,
                        ..DirectionRules::default()
                    })
                });
                Ok(())
            }
        }
    }

    fn rules(
        &mut self,
        cluster: &mut Cluster,
        node: NodeId,
        rules: impl FnOnce(&mut Random) -> Rules,
    ) {
        let rules = rules(&mut self.random);
        if let Some(proxy) = cluster.network().proxy(node) {
            proxy.set(rules);
        }
    }
}
