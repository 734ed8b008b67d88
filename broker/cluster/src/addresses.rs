//! Finds nodes by id.
//!
//! An address is only a hint. A node may be at its configured address, at its registered one, or
//! where it was last seen, so a failed attempt tries the next of these. Every connection verifies the
//! peer's node id and cluster id. See `docs/design/controller.md`.

mod checks;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    io,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use tidemark_controller::{FeatureLevel, Image};
use tidemark_protocol::{
    ErrorCode, Failure, NodeId,
    frame::Frame,
    messages::{IntroduceRequest, MetadataRequest},
};
use tidemark_runtime::{
    config::listeners::{REPLICATION_LISTENER, join_address, split_address},
    tasks::Tasks,
};
use tidemark_security::tls::Tls;
use tokio::{
    net::lookup_host,
    sync::{mpsc, watch},
};

use crate::{copies::Copies, dial::Protection, peer::Peer};

/// How long a node may take to say who it is.
const IDENTITY_TIMEOUT: Duration = Duration::from_secs(1);
/// The kind of the error if another node of the cluster answers at an address.
const OTHER_NODE: io::ErrorKind = io::ErrorKind::AddrInUse;

/// A connection to a node, and the pushes that come over it.
pub(crate) type Connected = (Peer, mpsc::Receiver<Frame>);

/// Where the other nodes are. Cheap to clone.
#[derive(Clone)]
pub struct Addresses {
    /// The controllers. These work before there is any metadata.
    configured: BTreeMap<NodeId, String>,
    pub(super) images: watch::Receiver<Arc<Image>>,
    /// Only of nodes that are configured or registered.
    hints: Arc<Mutex<HashMap<NodeId, Hints>>>,
    /// `None`: connections are plain.
    tls: Option<Arc<Tls>>,
    /// Who this node is, for those that it connects to.
    introduction: Option<IntroduceRequest>,
    /// `None` in the simulator and in offline commands.
    copies: Option<Arc<Copies>>,
}

/// What connections have shown about a node.
#[derive(Default)]
struct Hints {
    /// Where it has connected from, or has answered in place of another node.
    seen_at: Option<String>,
    /// The address to try next, once the first has failed.
    next: Option<String>,
    is_failing: bool,
    /// Another node has answered in its place, so it may have that node's address in turn.
    is_displaced: bool,
}

impl Addresses {
    pub fn new(configured: BTreeMap<NodeId, String>, images: watch::Receiver<Arc<Image>>) -> Self {
        Self {
            configured,
            images,
            hints: Arc::default(),
            tls: None,
            introduction: None,
            copies: None,
        }
    }

    /// Protects connections with the certificates of this node, if it has any.
    #[must_use]
    pub fn protected(self, tls: Option<Arc<Tls>>) -> Self {
        Self { tls, ..self }
    }

    /// Has this node introduce itself on each connection.
    #[must_use]
    pub fn introducing(self, node: NodeId, cluster_id: &str, level: FeatureLevel) -> Self {
        let introduction = IntroduceRequest::new(node, cluster_id.to_owned(), level.number());
        Self { introduction: Some(introduction), ..self }
    }

    /// The configured controllers.
    pub fn controllers(&self) -> impl Iterator<Item = NodeId> {
        self.configured.keys().copied()
    }

    /// `host:port` where a node is to be tried next.
    pub fn of(&self, node: NodeId) -> Option<String> {
        let mut candidates = self.candidates(node);
        let next = self.hints().get(&node).and_then(|hints| hints.next.clone());
        next.filter(|next| candidates.contains(next)).or_else(|| candidates.drain(..).next())
    }

    /// The configured and the registered address of a node.
    fn known(&self, node: NodeId) -> Vec<String> {
        let registered =
            self.images.borrow().broker(node).map(|it| join_address(&it.host, it.port));
        let mut known: Vec<_> = self.configured.get(&node).cloned().into_iter().collect();
        known.extend(registered);
        known.dedup();
        known
    }

    fn candidates(&self, node: NodeId) -> Vec<String> {
        let mut candidates = self.known(node);
        if let Some(Hints { seen_at, is_displaced, .. }) = self.hints().get(&node) {
            for address in seen_at.iter().chain(self.configured.values().filter(|_| *is_displaced))
            {
                if !candidates.contains(address) {
                    candidates.push(address.clone());
                }
            }
        }
        candidates
    }

    /// A node has connected from `ip`. It probably listens there too, on its usual port, which finds
    /// a restarted container while DNS still has its old address.
    pub(crate) fn connected_from(&self, node: NodeId, ip: IpAddr) {
        if let Some((_, port)) = self.known(node).first().and_then(|it| split_address(it)) {
            self.seen(node, join_address(&ip.to_canonical().to_string(), port));
        }
    }

    fn seen(&self, node: NodeId, address: String) {
        let known = self.known(node);
        if known.is_empty() || known.contains(&address) {
            return;
        }
        let mut all = self.hints();
        let hints = all.entry(node).or_default();
        if hints.is_failing && hints.seen_at.as_ref() != Some(&address) {
            hints.next = Some(address.clone());
        }
        hints.seen_at = Some(address);
    }

    /// Where all nodes but `me` are in the network, as far as their names can be looked up.
    pub async fn of_others(&self, me: NodeId) -> HashSet<IpAddr> {
        let mut nodes: HashSet<_> = self.controllers().collect();
        nodes.extend(self.images.borrow().brokers().map(|broker| broker.id));
        nodes.remove(&me);
        let known = nodes.into_iter().flat_map(|node| {
            let image = self.images.borrow().clone();
            let replication = image.listener(node, REPLICATION_LISTENER).map(str::to_owned);
            self.candidates(node).into_iter().chain(replication)
        });
        let found = join_all(known.map(lookup_host).collect::<Vec<_>>()).await;
        found.into_iter().flatten().flatten().map(|address| address.ip().to_canonical()).collect()
    }

    /// A new connection to a node. Where another node answers, it goes on to the next address at once, since
    /// the caller may not try again for minutes.
    pub async fn connect(&self, tasks: &Tasks, node: NodeId) -> Result<Connected, Failure> {
        let mut why = "its address is not in the metadata".to_owned();
        let mut tried = Vec::new();
        while let Some(address) = self.of(node).filter(|address| !tried.contains(address)) {
            let outcome = match Box::pin(self.check_controllers(tasks, node, &address)).await {
                Ok(()) => self.connect_verified(tasks, node, &address).await,
                Err(error) => Err(error),
            };
            self.attempted(node, &address, outcome.is_ok());
            let error = match outcome {
                Ok(connected) => return Ok(connected),
                Err(error) => error,
            };
            if tried.is_empty() {
                why = format!("{address}: {error}");
            }
            if error.kind() != OTHER_NODE {
                break;
            }
            tried.push(address);
        }
        Err(Failure::new(ErrorCode::NotReady, format!("node {node} cannot be reached: {why}")))
    }

    fn attempted(&self, node: NodeId, address: &str, has_connected: bool) {
        let (candidates, current) = (self.candidates(node), self.of(node));
        let is_known = self.known(node).iter().any(|known| known == address);
        let mut all = self.hints();
        let hints = all.entry(node).or_default();
        hints.is_failing = !has_connected;
        if has_connected {
            hints.next = Some(address.to_owned());
            hints.is_displaced &= !is_known;
        } else if current.as_deref() == Some(address) {
            // Otherwise a concurrent attempt has moved on already.
            hints.next = candidates.into_iter().skip_while(|it| it != address).nth(1);
        }
    }

    /// A new connection to a leader: through its replication listener, if it has one that works.
    pub async fn connect_to_leader(
        &self,
        tasks: &Tasks,
        node: NodeId,
    ) -> Result<Connected, Failure> {
        let address = self.images.borrow().listener(node, REPLICATION_LISTENER).map(str::to_owned);
        let Some(address) = address else { return self.connect(tasks, node).await };
        let error = match self.connect_verified(tasks, node, &address).await {
            Ok(connected) => return Ok(connected),
            Err(error) => error,
        };
        let connected = self.connect(tasks, node).await?;
        tracing::warn!(
            node, address, %error,
            "cannot reach a leader's replication listener; replicating through its main address"
        );
        Ok(connected)
    }

    /// A new connection to `address`, unless another node answers there.
    pub async fn connect_verified(
        &self,
        tasks: &Tasks,
        node: NodeId,
        address: &str,
    ) -> io::Result<Connected> {
        let (peer, pushes) = self.connect_at(tasks, node, address).await?;
        let found = match peer.ask(&MetadataRequest::NO_TOPICS, IDENTITY_TIMEOUT).await {
            Ok((found, _payload)) => found,
            Err(failure) if failure.code == ErrorCode::Timeout || peer.is_closed() => {
                return Err(io::Error::other(failure.message));
            }
            // It belongs to no cluster yet, and closes the connection once it does. Or it demands a
            // certificate, and refuses every request with that reason.
            Err(_refused) => return Ok((peer, pushes)),
        };
        if self.introduction.as_ref().is_some_and(|own| own.cluster_id != found.cluster_id) {
            let cluster = found.cluster_id;
            return Err(io::Error::other(format!("it belongs to cluster {cluster}")));
        }
        if found.broker_id != node {
            let other = found.broker_id;
            tracing::debug!(node, address, other, "another node answers at a node's address");
            self.seen(other, address.to_owned());
            if let Some(hints) = self.hints().get_mut(&node) {
                hints.is_displaced = true;
            }
            return Err(io::Error::new(OTHER_NODE, format!("node {other} answers there")));
        }
        Ok((peer, pushes))
    }

    /// A new connection to `address`, where `node` is expected.
    pub async fn connect_at(
        &self,
        tasks: &Tasks,
        node: NodeId,
        address: &str,
    ) -> io::Result<Connected> {
        let (peer, pushes) = match &tasks.sandbox {
            None => Peer::connect(tasks, address, self.protection(node)).await?,
            Some(sandbox) => Peer::connect_in(&**sandbox, tasks, address).await?,
        };
        if let Some(introduction) = &self.introduction {
            // Nothing is in front of it, so there is room.
            peer.post(introduction, Bytes::new());
        }
        Ok((peer, pushes))
    }

    /// Whether a node is up, and has a certificate of this cluster.
    pub async fn has_certificate(&self, tasks: &Tasks, tls: &Tls, node: NodeId) -> bool {
        let Some(address) = self.of(node) else { return false };
        let protection = Protection::Tls { tls, node, or_plain: false };
        Peer::connect(tasks, &address, protection).await.is_ok()
    }

    pub fn protection(&self, node: NodeId) -> Protection<'_> {
        match &self.tls {
            None => Protection::Plain,
            Some(tls) => Protection::Tls { tls, node, or_plain: !tls.is_enforced() },
        }
    }

    fn hints(&self) -> MutexGuard<'_, HashMap<NodeId, Hints>> {
        self.hints.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_dns_has_lost_is_tried_where_it_connects_from() {
        let (_images, images) = watch::channel(Arc::default());
        let addresses = Addresses::new([(2, "pod-2:9092".to_owned())].into(), images);
        let fail = || addresses.attempted(2, &addresses.of(2).unwrap(), false);
        addresses.connected_from(2, [10, 0, 0, 1].into());
        assert_eq!(addresses.of(2).unwrap(), "pod-2:9092", "its name comes first");
        fail();
        assert_eq!(addresses.of(2).unwrap(), "10.0.0.1:9092");
        fail();
        assert_eq!(addresses.of(2).unwrap(), "pod-2:9092");
        addresses.connected_from(2, [10, 0, 0, 2].into());
        assert_eq!(addresses.of(2).unwrap(), "10.0.0.2:9092");

        addresses.connected_from(7, [10, 0, 0, 7].into());
        assert_eq!(addresses.of(7), None, "a node that is neither configured nor registered");
    }
}
