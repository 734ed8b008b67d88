//! Asks the other nodes for their status. Each has its own connection, so a silent one delays no other.
//!
//! A link with a wrong MTU passes these small requests, and drops records. So a node also sends padded
//! requests. They have a second connection, because a lost packet holds up all that follow it.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tidemark_cluster::peer::Peer;
use tidemark_protocol::{Failure, NodeId, messages::NodeStatusRequest};
use tidemark_runtime::tasks::Shutdown;
use tokio::time::{sleep, timeout};

use crate::{
    Node,
    monitor::{clocks::agreed_time, peers::Report},
};

/// The payload of a padded request, which the receiver ignores. It fills a packet even with jumbo frames.
static PADDING: [u8; 10 << 10] = [0; _];

/// Runs until `shutdown`.
pub async fn run(node: Arc<Node>, shutdown: Shutdown) {
    let interval = Duration::from_millis(node.monitor.timing.poll_ms());
    let (mut images, mut rounds) = (node.images.clone(), node.monitor.round.subscribe());
    let (mut polled, mut polls) = (BTreeSet::new(), FuturesUnordered::new());
    loop {
        let brokers: Vec<_> = node.image().brokers().map(|it| it.id).collect();
        for id in brokers.into_iter().chain(node.config.controllers.keys().copied()) {
            if !polled.contains(&id) && is_wanted(&node, id) {
                polled.insert(id);
                polls.push(poll(&node, id));
            }
        }
        tokio::select! {
            biased;
            () = shutdown.started() => return,
            Some(id) = polls.next() => {
                polled.remove(&id);
            }
            Ok(()) = images.changed() => {}
            Ok(()) = rounds.changed() => {}
            () = sleep(interval) => {}
        }
    }
}

/// A fenced broker may be gone for good, so it is asked only while it asks this node. A copy of a node
/// leaves the original cluster alone.
fn is_wanted(node: &Node, id: NodeId) -> bool {
    let is_live = match node.image().broker(id) {
        Some(broker) => !broker.fenced || node.monitor.evidence().peers.is_calling(id),
        None => false,
    };
    id != node.id && (is_live || node.config.controllers.contains_key(&id)) && !node.may_be_copy()
}

/// Returns `id` when that node is no longer wanted.
async fn poll(node: &Node, id: NodeId) -> NodeId {
    tokio::select! {
        biased;
        () = poll_status(node, id) => {}
        () = poll_padded(node, id) => {}
    }
    node.monitor.evidence().peers.forget(id);
    id
}

async fn poll_status(node: &Node, id: NodeId) {
    let Node { monitor, clock, .. } = node;
    let (mut rounds, mut link, mut last_round) = (monitor.round.subscribe(), None, 0);
    while is_wanted(node, id) {
        let round = *rounds.borrow_and_update();
        let mut request = status_request(node);
        request.checks_now = std::mem::replace(&mut last_round, round) != round;
        monitor.evidence().peers.asked(id, clock.monotonic_ms());
        let report = Box::pin(ask(node, id, &mut link, &request, Bytes::new())).await;
        record(node, id, round, report.ok());
        // The next request is due either way.
        drop(timeout(Duration::from_millis(monitor.timing.poll_ms()), rounds.changed()).await);
    }
}

/// Sends a padded request once in `stall_timeout`, and repeats one that fails. It never returns.
async fn poll_padded(node: &Node, id: NodeId) {
    let Node { monitor, clock, .. } = node;
    let mut link = None;
    loop {
        sleep(Duration::from_millis(monitor.timing.stall_ms)).await;
        loop {
            let request = status_request(node);
            monitor.evidence().peers.asked_padded(id, clock.monotonic_ms());
            if Box::pin(ask(node, id, &mut link, &request, Bytes::from_static(&PADDING)))
                .await
                .is_ok()
            {
                break;
            }
            sleep(Duration::from_millis(monitor.timing.poll_ms())).await;
        }
        monitor.evidence().peers.answered_padded(id);
    }
}

fn status_request(node: &Node) -> NodeStatusRequest {
    let mut request = NodeStatusRequest::default();
    request.node = node.id;
    request.unreachable = node.monitor.evidence().peers.unreachable(node.monitor.timing);
    request
}

fn record(node: &Node, id: NodeId, round: u64, report: Option<Report>) {
    let Node { monitor, clock, .. } = node;
    let (peers, now_ms) = (&mut monitor.evidence().peers, clock.monotonic_ms());
    peers.answered(id, round, report);
    let reports = || peers.reports(now_ms, monitor.timing.stall_ms).map(|(_, report)| report);
    if let agreed @ Some(_) = agreed_time(now_ms, clock.system_ms(), reports()) {
        clock.set_agreed(agreed);
    } else if let Some(latest_ms) = reports().map(|it| it.time_ms(now_ms)).max() {
        clock.set_latest(latest_ms);
    }
    monitor.polled.send_replace(());
}

/// Keeps the connection in `kept` only if the node responds.
async fn ask(
    node: &Node,
    id: NodeId,
    kept: &mut Option<Peer>,
    request: &NodeStatusRequest,
    padding: Bytes,
) -> Result<Report, Failure> {
    let peer = match kept.take().filter(|it| !it.is_closed()) {
        Some(peer) => peer,
        None => node.connect_to(id).await?.0,
    };
    let asked_ms = node.clock.monotonic_ms();
    let wait = Duration::from_millis(node.monitor.timing.silence_ms());
    let status = peer.ask_with(request, padding, wait).await?;
    *kept = Some(peer);
    Ok(Report { status, asked_ms, received_ms: node.clock.monotonic_ms() })
}
