//! A node's first start: determines its cluster and its controllers.
//!
//! A node without other controllers creates its own cluster. Any other node queries the configured
//! controllers, and joins their cluster if one exists. Otherwise it creates one with exactly those
//! controllers, once all of them have responded with the same list. A controller whose disk was
//! wiped therefore finds the existing cluster instead of creating a second one.
//!
//! Meanwhile the node responds to the same query from other nodes, and serves nothing else.

use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc, time::Duration};

use bytes::BytesMut;
use futures_util::{
    FutureExt as _,
    future::{join_all, select_all},
};
use tidemark_cluster::{dial::Protection, peer::Peer};
use tidemark_connection::{
    BufferPool, Closed, Connection, FramingError, Limits, Order, PUSHES_QUEUED_MAX, Pending,
    ProtocolHandler, Reply, Started,
};
use tidemark_protocol::{
    DirectoryId, ErrorCode, Failure, NodeId,
    api::Api,
    backoff::Schedule,
    frame::{FRAME_BYTES_MIN, Frame, FrameDecoder, FrameKind, encode_head},
    limits::FRAME_BYTES_MAX,
    messages::{QuorumHelloRequest, QuorumHelloResponse, VoterId},
};
use tidemark_runtime::{
    config::NodeConfig,
    health::{Health, Reason},
    memory::Memory,
    tasks::{Shutdown, Tasks},
};
use tidemark_security::{
    access::{AnonymousAccess, ConnectionSlot, Identity},
    tls::Tls,
};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::mpsc,
    time::sleep,
};

use crate::server::greeting::{Greeted, Opened, Protocol, begin};

/// The pauses between rounds of `QuorumHello` requests. The first are short, because nodes that are
/// started together miss each other by milliseconds.
const ROUND_PAUSES: Schedule =
    Schedule::gradual(Duration::from_millis(5), Duration::from_millis(100));
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The timeout for a controller's response.
const HELLO_TIMEOUT: Duration = Duration::from_secs(1);

/// The outcome of the first start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Membership {
    pub(crate) cluster_id: String,
    /// The initial voters, or `None` if the cluster exists and this node is not one of them.
    pub(crate) voters: Option<Vec<VoterId>>,
}

/// This node, before it belongs to a cluster.
#[derive(Clone, Debug)]
pub(crate) struct JoiningNode {
    pub(crate) me: VoterId,
    /// The id that this node would give a new cluster.
    pub(crate) cluster_id: String,
    pub(crate) controllers: BTreeMap<NodeId, String>,
    /// Whether it has the controller role.
    pub(crate) is_controller: bool,
}

impl JoiningNode {
    /// Whether there are no other nodes to ask.
    pub(crate) fn is_alone(&self) -> bool {
        self.controllers.keys().all(|node| *node == self.me.node)
    }

    fn response(&self) -> QuorumHelloResponse {
        QuorumHelloResponse {
            node: self.me.node,
            directory: self.me.directory,
            cluster_id: self.cluster_id.clone(),
            controllers: self.controllers.keys().copied().collect(),
            voters: None,
            is_controller: self.is_controller,
        }
    }

    fn request(&self) -> QuorumHelloRequest {
        QuorumHelloRequest {
            node: self.me.node,
            directory: self.me.directory,
            cluster_id: self.cluster_id.clone(),
            controllers: self.controllers.keys().copied().collect(),
        }
    }
}

/// Determines this node's cluster, and meanwhile responds to other nodes on `listeners`. Returns
/// `None` on shutdown.
pub(crate) async fn join(
    joiner: &JoiningNode,
    listeners: &[TcpListener],
    config: &NodeConfig,
    tls: Option<&Arc<Tls>>,
    health: &Health,
    shutdown: &Shutdown,
) -> Option<Membership> {
    if joiner.is_alone() {
        let voters = Some(vec![joiner.me]);
        return Some(Membership { cluster_id: joiner.cluster_id.clone(), voters });
    }
    // The connections of this stage must not outlive it.
    let tasks = Tasks::new(shutdown.child());
    if let Some(tls) = tls {
        // The certificate may need renewal while this node waits for the controllers.
        let keeping = Arc::clone(tls).keep(health.clone(), tasks.shutdown().clone());
        tasks.spawn("certificates", keeping);
    }
    let joining = async {
        tokio::select! {
            membership = poll_controllers(joiner, &tasks, tls, health) => membership,
            never = accept_all(joiner, listeners, config, tls, health, &tasks) => never,
        }
    };
    let membership = shutdown.or_stop(joining).await;
    tasks.shutdown().start();
    if let Err(error) = tasks.finished(config.shutdown_timeout).await {
        tracing::warn!(%error, "some connections did not close in time; continuing");
    }
    membership
}

async fn poll_controllers(
    joiner: &JoiningNode,
    tasks: &Tasks,
    tls: Option<&Arc<Tls>>,
    health: &Health,
) -> Membership {
    let mut logged = String::new();
    let mut rounds = 0_u32;
    loop {
        let others = joiner.controllers.iter().filter(|(node, _)| **node != joiner.me.node);
        let requests = others.map(|(node, address)| async move {
            (*node, ask(joiner, tasks, tls, *node, address).await)
        });
        let responses = join_all(requests).await;
        match decide_membership(joiner, &responses) {
            Ok(membership) => return membership,
            Err(why) => {
                // A reason is logged only when it changes, not in every round.
                if why != logged {
                    tracing::info!("this node has not joined a cluster yet: {why}");
                    logged.clone_from(&why);
                }
                health.raise(Reason::Joining, why);
            }
        }
        rounds = rounds.saturating_add(1);
        sleep(ROUND_PAUSES.step(rounds)).await;
    }
}

async fn ask(
    joiner: &JoiningNode,
    tasks: &Tasks,
    tls: Option<&Arc<Tls>>,
    node: NodeId,
    address: &str,
) -> Result<QuorumHelloResponse, String> {
    let unreachable = |why: String| format!("node {node} at {address}: {why}");
    // Never fall back to plaintext here: an impostor could make this node join another cluster.
    let protection =
        tls.map_or(Protection::Plain, |tls| Protection::Tls { tls, node, or_plain: false });
    let connected = Peer::connect(tasks, address, protection).await;
    let (peer, _pushes) = connected.map_err(|error| unreachable(error.to_string()))?;
    let outcome = peer.ask(&joiner.request(), HELLO_TIMEOUT).await;
    let (response, _payload) = outcome.map_err(|failure| unreachable(failure.message))?;
    if response.node != node {
        return Err(unreachable(format!("it is node {}", response.node)));
    }
    Ok(response)
}

/// Decides the membership from the controllers' responses, or explains why it cannot yet.
fn decide_membership(
    joiner: &JoiningNode,
    responses: &[(NodeId, Result<QuorumHelloResponse, String>)],
) -> Result<Membership, String> {
    let received = responses.iter().filter_map(|(_, response)| response.as_ref().ok());
    if let Some((cluster_id, voters)) = received
        .clone()
        .find_map(|response| Some((&response.cluster_id, response.voters.as_ref()?)))
    {
        let voters = voters.contains(&joiner.me).then(|| voters.clone());
        return Ok(Membership { cluster_id: cluster_id.clone(), voters });
    }
    if let Some(problem) = responses.iter().find_map(|(_, response)| response.as_ref().err()) {
        return Err(format!("waiting for all controllers: {problem}"));
    }
    let ours: Vec<NodeId> = joiner.controllers.keys().copied().collect();
    if let Some(other) = received.clone().find(|response| response.controllers != ours) {
        return Err(format!(
            "node {} is configured with controllers {:?}, this node with {ours:?}",
            other.node, other.controllers
        ));
    }
    if !joiner.controllers.contains_key(&joiner.me.node) {
        return Err("waiting for the controllers to form a quorum".to_owned());
    }
    let mut members: BTreeMap<NodeId, (DirectoryId, &str)> = received
        .map(|response| (response.node, (response.directory, response.cluster_id.as_str())))
        .collect();
    members.insert(joiner.me.node, (joiner.me.directory, &joiner.cluster_id));
    let (_, (_, cluster_id)) = members.first_key_value().expect("this node is among them");
    let cluster_id = (*cluster_id).to_owned();
    let voters =
        members.into_iter().map(|(node, (directory, _))| VoterId { node, directory }).collect();
    Ok(Membership { cluster_id, voters: Some(voters) })
}

async fn accept_all<T>(
    joiner: &JoiningNode,
    listeners: &[TcpListener],
    config: &NodeConfig,
    tls: Option<&Arc<Tls>>,
    health: &Health,
    tasks: &Tasks,
) -> T {
    let waiting = Arc::new(WaitingNode { joiner: joiner.clone(), health: health.clone() });
    let limits = Limits::of(config);
    let pool = BufferPool::new(Memory::of(config));
    loop {
        let (accepted, ..) = select_all(listeners.iter().map(|it| Box::pin(it.accept()))).await;
        match accepted {
            Ok((stream, _peer)) => {
                let serve = serve(
                    stream,
                    Arc::clone(&waiting),
                    tls.cloned(),
                    limits,
                    pool.clone(),
                    tasks.shutdown().clone(),
                );
                tasks.spawn("hello", serve);
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept connections");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn serve(
    stream: TcpStream,
    waiting: Arc<WaitingNode>,
    tls: Option<Arc<Tls>>,
    limits: Limits,
    pool: BufferPool,
    shutdown: Shutdown,
) {
    let Ok(reached) = stream.local_addr() else { return };
    let greeting = begin(stream, tls.as_deref(), false, reached, |_| None);
    let Greeted { stream, protocol, received, identity } = match shutdown.or_stop(greeting).await {
        Some(Ok(Ok(Opened::Framed(greeted)))) => greeted,
        Some(Ok(Err(error))) => {
            tracing::debug!(%error, "connection refused before this node belonged to a cluster");
            return;
        }
        _ => return,
    };
    // Kafka clients reconnect after the connection is closed.
    let Protocol::Native = protocol else { return };
    let (_pushes_in, pushes_out) = mpsc::channel(PUSHES_QUEUED_MAX);
    let is_asked_by_node = tls.is_none() || matches!(identity, Identity::Node(_));
    let decoder = FrameDecoder::new(FRAME_BYTES_MAX);
    let handler = HelloHandler { waiting, decoder, is_asked_by_node };
    let connection = Connection::new(stream, received, handler, pushes_out, limits, pool);
    let closed = connection.run(shutdown.started().map(|()| Closed::Stopping)).await;
    tracing::debug!(reason = %closed, "connection closed before this node belonged to a cluster");
}

/// The protocol handler of a node that belongs to no cluster yet.
struct HelloHandler {
    waiting: Arc<WaitingNode>,
    decoder: FrameDecoder,
    /// Only nodes get a response to `QuorumHello`. Without TLS, every peer counts as a node.
    is_asked_by_node: bool,
}

/// A joining node, and its progress.
struct WaitingNode {
    joiner: JoiningNode,
    health: Health,
}

impl WaitingNode {
    /// Says what this node waits for. `/health/ready` tells anybody the same.
    fn refusal(&self) -> Failure {
        let waiting = self.health.state().reasons.remove(&Reason::Joining);
        let why = waiting.map_or_else(String::new, |why| format!(": {why}"));
        let message = format!("node {} does not belong to a cluster yet{why}", self.joiner.me.node);
        Failure::new(ErrorCode::NotReady, message)
    }
}

impl ProtocolHandler for HelloHandler {
    type Request = Frame;

    fn frame_lengths(&self) -> RangeInclusive<usize> {
        FRAME_BYTES_MIN..=FRAME_BYTES_MAX
    }

    fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Frame>, FramingError> {
        self.decoder.decode(buffer).map_err(|error| FramingError(error.to_string()))
    }

    fn order(&self, _request: &Self::Request) -> Order {
        Order::Beside
    }

    async fn begin(&mut self, request: Frame) -> Started {
        let api = Api::from_number(request.api);
        let is_one_way =
            matches!(api, Some(Api::QuorumMessage | Api::ReplicaPositions | Api::Introduce));
        if is_one_way || request.kind != FrameKind::Request {
            return Started::Silent;
        }
        let outcome = if api == Some(Api::QuorumHello) && self.is_asked_by_node {
            Ok(self.waiting.joiner.response())
        } else {
            Err(self.waiting.refusal())
        };
        let head = encode_head(FrameKind::Response, request.api, request.correlation, &outcome, 0);
        let head = head.expect("a handful of nodes is far below every limit");
        Started::Reply { held_bytes: 0, pending: Pending::Ready(Reply::new(head, Vec::new())) }
    }

    fn knows_peer(&mut self) -> bool {
        true
    }

    fn anonymous_access(&self) -> AnonymousAccess {
        AnonymousAccess::Write
    }

    fn mark_authenticated(&self, _slot: &ConnectionSlot) {}

    fn has_subscriptions(&self) -> bool {
        false
    }

    fn owes_last_pushes(&self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voter(node: NodeId, directory: u8) -> VoterId {
        VoterId { node, directory: DirectoryId([directory; 16]) }
    }

    fn joiner(node: NodeId) -> JoiningNode {
        let directory = u8::try_from(node).unwrap();
        JoiningNode {
            me: voter(node, directory),
            cluster_id: format!("cluster-of-{node}"),
            controllers: [1, 2, 3].map(|node| (node, format!("host-{node}:9092"))).into(),
            is_controller: true,
        }
    }

    type Responses = Vec<(NodeId, Result<QuorumHelloResponse, String>)>;

    fn fresh(nodes: &[NodeId]) -> Responses {
        nodes.iter().map(|node| (*node, Ok(joiner(*node).response()))).collect()
    }

    #[test]
    fn nodes_with_all_responses_create_the_same_cluster() {
        let one = decide_membership(&joiner(1), &fresh(&[2, 3])).unwrap();
        let three = decide_membership(&joiner(3), &fresh(&[1, 2])).unwrap();
        assert_eq!(one, three);
        assert_eq!(one.cluster_id, "cluster-of-1");
        assert_eq!(one.voters, Some(vec![voter(1, 1), voter(2, 2), voter(3, 3)]));
    }

    #[test]
    fn a_node_waits_for_an_unreachable_controller() {
        let mut responses = fresh(&[2]);
        responses.push((3, Err("node 3 at host-3:9092: connection refused".to_owned())));
        let why = decide_membership(&joiner(1), &responses).unwrap_err();
        assert!(why.contains("node 3"), "{why}");
    }

    #[test]
    fn nodes_with_different_controller_lists_create_no_cluster() {
        let mut responses = fresh(&[2, 3]);
        responses[1].1.as_mut().unwrap().controllers = vec![1, 3];
        let why = decide_membership(&joiner(1), &responses).unwrap_err();
        assert!(why.contains("[1, 3]"), "{why}");
    }

    #[test]
    fn a_wiped_controller_joins_the_existing_cluster() {
        let mut responses = fresh(&[2]);
        let member = responses[0].1.as_mut().unwrap();
        member.cluster_id = "ours".to_owned();
        member.voters = Some(vec![voter(1, 99), voter(2, 2), voter(3, 3)]);
        responses.push((3, Err("down".to_owned())));
        let joined = decide_membership(&joiner(1), &responses).unwrap();
        assert_eq!(joined, Membership { cluster_id: "ours".to_owned(), voters: None });
    }

    #[test]
    fn an_initial_voter_that_joins_late_is_still_a_voter() {
        let mut responses = fresh(&[2, 3]);
        let member = responses[1].1.as_mut().unwrap();
        member.cluster_id = "ours".to_owned();
        member.voters = Some(vec![voter(1, 1), voter(2, 2), voter(3, 3)]);
        let voters = member.voters.clone();
        let joined = decide_membership(&joiner(1), &responses).unwrap();
        assert_eq!(joined, Membership { cluster_id: "ours".to_owned(), voters });
    }
}
