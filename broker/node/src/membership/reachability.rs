//! Keeps a starting broker fenced until another node has reached it at its advertised address.
//! Otherwise it would lead partitions that no client can use, for example while DNS still has the
//! address of its previous container.

use std::time::Duration;

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tidemark_protocol::{NodeId, messages::ProbeAddressRequest};
use tidemark_runtime::config::listeners::join_address;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use crate::Node;

/// Most nodes that are asked, and most brokers that are tried in comparison.
const WITNESSES_MAX: usize = 4;
/// Longer than a connection attempt of the witness.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// A Kubernetes Service takes a second or two to reach a new pod.
const WARN_AFTER: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reachability {
    Unknown,
    /// With the reason and the cure.
    Unreachable(String),
    /// Or no other node can tell.
    Reachable,
}

/// Returns when `verdict` is [`Reachability::Reachable`].
pub(crate) async fn check(node: &Node, address: &str, verdict: watch::Sender<Reachability>) {
    let mut warn_at = Some(Instant::now() + WARN_AFTER);
    while let Some(problem) = problem(node, address).await {
        let problem = format!(
            "this broker stays fenced until it can be reached at {address}; check \
             `advertised_address`, DNS and firewalls: {problem}"
        );
        if warn_at.take_if(|at| *at <= Instant::now()).is_some() {
            tracing::warn!("{problem}");
        }
        verdict.send_replace(Reachability::Unreachable(problem));
        sleep(RETRY_PAUSE).await;
    }
    verdict.send_replace(Reachability::Reachable);
}

/// Why no other node reaches this one at `address`, if that shows a fault.
async fn problem(node: &Node, address: &str) -> Option<String> {
    let image = node.image();
    let live = || image.eligible_brokers().filter(|broker| broker.id != node.id);
    let mut witnesses: Vec<_> = live().map(|broker| broker.id).collect();
    let controllers = node.config.controllers.keys().filter(|id| **id != node.id);
    let controllers: Vec<_> = controllers.filter(|id| !witnesses.contains(id)).collect();
    witnesses.extend(controllers);
    let asked = witnesses.into_iter().take(WITNESSES_MAX).map(|id| ask(node, id, address));
    let (mut asked, mut problem) = (asked.collect::<FuturesUnordered<_>>(), None);
    while let Some(answer) = asked.next().await {
        match answer {
            Some(Ok(())) => return None,
            Some(Err(reason)) => problem = Some(reason),
            None => {}
        }
    }
    let problem = problem?;
    if node.config.controllers.get(&node.id).is_none_or(|configured| configured == address) {
        // The nodes need this address themselves.
        return Some(problem);
    }
    // Advertised addresses may be meant only for clients, as behind NAT. Then none works from here.
    let addresses = node.control.peers().addresses();
    for other in live().take(WITNESSES_MAX) {
        let advertised = join_address(&other.host, other.port);
        let is_for_nodes = node.config.controllers.get(&other.id) == Some(&advertised);
        if is_for_nodes
            || addresses.connect_verified(&node.tasks, other.id, &advertised).await.is_ok()
        {
            return Some(problem);
        }
    }
    None
}

/// `None`: the witness is down, starting, or too old to know the question.
async fn ask(node: &Node, witness: NodeId, address: &str) -> Option<Result<(), String>> {
    let (peer, _pushes) = node.connect_to(witness).await.ok()?;
    let request = ProbeAddressRequest::new(node.id, address.to_owned());
    let response = peer.call(&request, PROBE_TIMEOUT).await.ok()?;
    Some(
        response
            .problem
            .map_or(Ok(()), |problem| Err(format!("node {witness} cannot connect: {problem}"))),
    )
}
