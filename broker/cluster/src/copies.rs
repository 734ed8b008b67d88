//! Tells a node from processes that run on a copy of its data directory. They have the same cluster
//! id, node id and directory id. See `docs/design/controller.md`.
//!
//! This file keeps the evidence; `addresses/checks.rs` collects it.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tidemark_controller::{Image, IncarnationId};
use tidemark_protocol::{DirectoryId, NodeId};
use tidemark_runtime::{
    config::{NodeConfig, listeners::split_address},
    health::{Health, Reason},
};
use tokio::time::Instant;

/// How long a copy is reported after it was last refused.
const REPORTED_FOR: Duration = Duration::from_secs(90);
/// How long an address is left alone after the original of this node, or a copy, answered there.
const AVOIDED_FOR: Duration = Duration::from_secs(30);
/// Most processes that are remembered for one node id.
const PROCESSES_MAX: usize = 16;

const CURE: &str = "stop the copy, or make it a separate cluster with `tidemarkd --new-cluster`";

/// One process of another node. Its connections share this.
#[derive(Debug)]
pub struct Process {
    pub node: NodeId,
    id: u64,
    directory: DirectoryId,
    is_copy: AtomicBool,
}

impl Process {
    pub fn is_copy(&self) -> bool {
        self.is_copy.load(Ordering::Relaxed)
    }
}

/// What this node knows about copies of other nodes, and whether it may be one itself.
#[derive(Debug)]
pub struct Copies {
    pub(super) me: NodeId,
    incarnation: IncarnationId,
    /// The host and port with which this node registers.
    address: Option<(String, u16)>,
    /// `controllers` and this node, as `id@host:port`.
    pub(super) controllers: BTreeSet<String>,
    health: Health,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Those that are connected, and copies.
    processes: BTreeMap<NodeId, Vec<Arc<Process>>>,
    /// Where and when a copy of each node was last refused.
    refused: BTreeMap<NodeId, (IpAddr, Instant)>,
    /// Addresses that are not dialed, and since when.
    avoided: BTreeMap<String, Instant>,
    /// Why this node seems to be a copy.
    suspicion: Option<String>,
}

/// How a process is named in messages.
pub(crate) fn process_id(incarnation: IncarnationId) -> u64 {
    uuid::Uuid::from_bytes(incarnation.0).as_u64_pair().1
}

impl Copies {
    pub fn new(config: &NodeConfig, incarnation: IncarnationId, health: Health) -> Self {
        let (me, mut listed) = (config.node_id, config.controllers.clone());
        let advertised = config.advertised_address.as_ref();
        let own = listed.entry(me).or_insert_with(|| advertised.unwrap_or(&config.listen).clone());
        let address = split_address(advertised.unwrap_or(own));
        let controllers = listed.iter().map(|(node, at)| format!("{node}@{at}")).collect();
        Self { me, incarnation, address, controllers, health, state: Mutex::default() }
    }

    pub fn process(&self) -> u64 {
        process_id(self.incarnation)
    }

    /// Whether a node with these `controllers` was configured for other machines than this one.
    pub fn is_foreign(&self, controllers: &[String]) -> bool {
        !controllers.is_empty() && controllers.iter().all(|it| !self.controllers.contains(it))
    }

    /// Whether this node has a new address, with which no quorum has registered it yet.
    pub(super) fn has_moved(&self, image: &Image) -> bool {
        image.broker(self.me).is_some_and(|known| {
            let is_same = |(host, port): &(String, u16)| *host == known.host && *port == known.port;
            known.incarnation != self.incarnation && !self.address.as_ref().is_some_and(is_same)
        })
    }

    /// Whether the metadata may describe the original of this node's cluster, so that clients must
    /// not be sent to the brokers in it.
    pub fn may_be_copy(&self, image: &Image) -> bool {
        (image.brokers().len() > 1 && self.has_moved(image)) || self.state().suspicion.is_some()
    }

    /// Notes a connection of another node. Also returns whether that made a second process of the
    /// same directory known.
    pub(super) fn connected(
        &self,
        node: NodeId,
        id: u64,
        directory: DirectoryId,
    ) -> (Arc<Process>, bool) {
        let mut state = self.state();
        let known = state.processes.entry(node).or_default();
        known.retain(|it| it.is_copy() || Arc::strong_count(it) > 1);
        if let Some(process) = known.iter().find(|it| it.id == id) {
            return (Arc::clone(process), false);
        }
        let has_rival = known.iter().any(|it| it.directory == directory && !it.is_copy());
        if known.len() == PROCESSES_MAX {
            known.remove(known.iter().position(|it| it.is_copy()).unwrap_or(0));
        }
        let process = Arc::new(Process { node, id, directory, is_copy: AtomicBool::new(false) });
        known.push(Arc::clone(&process));
        (process, has_rival)
    }

    pub(super) fn processes(&self, node: NodeId) -> Vec<Arc<Process>> {
        self.state().processes.get(&node).cloned().unwrap_or_default()
    }

    /// Notes and logs that a copy was refused. Returns the reason, for the copy.
    pub fn refuse(&self, node: NodeId, ip: IpAddr) -> String {
        let before = self.state().refused.insert(node, (ip, Instant::now()));
        let reason = describe(node, ip);
        if before.is_none_or(|(_, at)| at.elapsed() > REPORTED_FOR) {
            tracing::warn!("{reason}");
        }
        reason
    }

    /// One sentence for each copy that was refused recently.
    pub fn reports(&self) -> Vec<String> {
        let state = self.state();
        let recent = state.refused.iter().filter(|(_, (_, at))| at.elapsed() <= REPORTED_FOR);
        recent.map(|(node, (ip, _))| describe(*node, *ip)).collect()
    }

    pub(super) fn is_avoided(&self, address: &str) -> bool {
        let mut state = self.state();
        state.avoided.retain(|_, since| since.elapsed() < AVOIDED_FOR);
        state.avoided.contains_key(address)
    }

    /// Notes that the node at `address` has this cluster's id, but none of its controllers.
    pub(super) fn avoid(&self, node: NodeId, address: &str) {
        self.state().avoided.insert(address.to_owned(), Instant::now());
        self.suspect(format!(
            "node {node} at {address} has this cluster's id, but no entry of `controllers` in common \
             with this node, so one of them runs on a copy of a data directory; {CURE}"
        ));
    }

    /// Notes that this node may be a copy. That matters only until a quorum has accepted it.
    pub(super) fn suspect(&self, reason: String) {
        if self.health.state().reasons.contains_key(&Reason::Starting) {
            self.health.raise(Reason::Metadata, reason.clone());
        }
        let mut state = self.state();
        if state.suspicion.as_ref() != Some(&reason) {
            tracing::warn!("{reason}");
        }
        state.suspicion = Some(reason);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Marks as copies the processes that share the directory of `original`, which has answered at the
/// node's own address. `moved` has registered another address and serves there, so it is spared.
/// Returns whether it marked any.
pub(super) fn mark_copies(processes: &[Arc<Process>], original: u64, moved: Option<u64>) -> bool {
    let Some(original) = processes.iter().find(|it| it.id == original) else { return false };
    let is_copy = |it: &&Arc<Process>| {
        it.directory == original.directory && it.id != original.id && Some(it.id) != moved
    };
    let copies: Vec<_> = processes.iter().filter(is_copy).collect();
    for copy in &copies {
        copy.is_copy.store(true, Ordering::Relaxed);
    }
    !copies.is_empty()
}

fn describe(node: NodeId, ip: IpAddr) -> String {
    format!(
        "a process at {ip} runs on a copy of node {node}'s data directory and is refused; {CURE}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_process_of_the_same_directory_is_a_copy() {
        let process = |id, directory| {
            let directory = DirectoryId([directory; 16]);
            Arc::new(Process { node: 3, id, directory, is_copy: AtomicBool::new(false) })
        };
        let all = [process(1, 7), process(2, 7), process(3, 8)];
        assert!(!mark_copies(&all, 9, None), "an unknown process has answered");
        assert!(!mark_copies(&all, 1, Some(2)), "the node has moved");
        assert!(mark_copies(&all, 1, None));
        assert_eq!(all.map(|it| it.is_copy()), [false, true, false]);
    }
}
