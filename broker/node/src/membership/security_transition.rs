//! Starts a node with `security_dir` in a cluster that was created without it.
//!
//! Invariants:
//!
//! - A node that gains `security_dir` serves no client until ACLs are enforced, unless the operator has
//!   chosen the open transition.
//! - ACLs begin to apply to a cluster with topics only by the operator's choice.
//! - No node is cut off because the rolling restart has not reached it yet.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use tidemark_controller::{AccessChange, Command, Image};
use tidemark_protocol::{
    ids::is_internal_topic,
    messages::{AuditChange, AuditEvent, AuditOutcome},
};
use tidemark_runtime::{config::value::SecurityTransition, disk::Disk};
use tidemark_security::{
    audit::{Action, AuditLog, node_actor},
    tls::{Tls, UNSECURED_FILE},
};
use tidemark_storage::{DataDir, Disk as _};
use tokio::time::{sleep, timeout};

use super::readiness::reach_active_controller;
use crate::Node;

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The node must not start until the operator has set `security_transition`.
#[derive(Debug)]
pub struct ChoiceRequired;

/// What a node with `security_dir` decides from.
#[derive(Clone, Copy, Debug)]
struct Situation {
    choice: SecurityTransition,
    /// Whether the node has run without `security_dir` before. Release 0.5.0 did not record that.
    is_new: bool,
    cluster: Cluster,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cluster {
    Enforcing,
    OpenWithTopics,
    OpenAndEmpty,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Refuse,
    /// Enforce ACLs before any client is served.
    EnforceNow,
    /// Enforce them once that cuts off no node, and interrupts no rolling upgrade.
    EnforceWhenAllCan,
    /// Refuse nodes without a certificate once there are none.
    AwaitCertificates,
    /// Leave the cluster as it is. Health reports one that is open.
    Done,
}

impl Situation {
    fn of(node: &Node, tls: &Tls) -> Self {
        let cluster = Cluster::of(&node.image());
        Self { choice: node.config.security_transition, is_new: tls.is_new(), cluster }
    }

    fn step(self) -> Step {
        use SecurityTransition::{Auto, Enforce, Open};
        match (self.cluster, self.choice, self.is_new) {
            (Cluster::Enforcing, _, true) => Step::AwaitCertificates,
            (Cluster::OpenWithTopics, Auto, true) => Step::Refuse,
            (Cluster::Enforcing, _, false)
            | (Cluster::OpenWithTopics, Auto, false)
            | (_, Open, _) => Step::Done,
            (_, Auto | Enforce, true) => Step::EnforceNow,
            (_, Auto | Enforce, false) => Step::EnforceWhenAllCan,
        }
    }
}

impl Cluster {
    fn of(image: &Image) -> Self {
        if image.access().enforced {
            Self::Enforcing
        } else if image.topics().any(|topic| !is_internal_topic(&topic.name)) {
            Self::OpenWithTopics
        } else {
            Self::OpenAndEmpty
        }
    }
}

/// The part that precedes the node's registration.
pub async fn admit(
    node: &Node,
    data_dir: &Arc<DataDir<Disk>>,
    audit_log: &AuditLog,
) -> Result<(), ChoiceRequired> {
    let Some(tls) = &node.tls else {
        mark_unsecured(node, Arc::clone(data_dir)).await;
        return Ok(());
    };
    if !tls.is_new() {
        return Ok(());
    }
    // Stored metadata suffices for a refusal. If all nodes start at once, they may never have a quorum.
    if Situation::of(node, tls).step() != Step::Refuse {
        reach_active_controller(node).await;
    }
    loop {
        match Situation::of(node, tls).step() {
            Step::Refuse => return Err(ChoiceRequired),
            Step::EnforceNow => enforce(node, audit_log).await,
            _ => return Ok(()),
        }
    }
}

/// Takes the next step if the other nodes allow it. Returns whether none is left. Call it only with
/// current metadata.
pub async fn advance(node: &Node, audit_log: &AuditLog) -> bool {
    let Some(tls) = &node.tls else { return true };
    let situation = Situation::of(node, tls);
    match situation.step() {
        Step::EnforceWhenAllCan => {
            if !node.is_cluster_upgraded() || !all_have_certificates(node, tls).await {
                return false;
            }
            enforce(node, audit_log).await;
            node.image().access().enforced
        }
        Step::AwaitCertificates => {
            if !all_have_certificates(node, tls).await {
                return false;
            }
            tls.enforce().await;
            tls.settle().await;
            true
        }
        // A node that was admitted meets the first two steps only after `enforce-access --off`.
        Step::Refuse | Step::EnforceNow | Step::Done => {
            tls.settle().await;
            true
        }
    }
}

/// Repeats [`advance`] until no step is left.
pub async fn complete(node: Arc<Node>, audit_log: Arc<AuditLog>) {
    let completing = async {
        while !advance(&node, &audit_log).await {
            sleep(RETRY_PAUSE).await;
        }
    };
    node.tasks.shutdown().or_stop(completing).await;
}

async fn mark_unsecured(node: &Node, data_dir: Arc<DataDir<Disk>>) {
    if node.tasks.sandbox.is_some() {
        return;
    }
    let mark = move || {
        let disk = data_dir.disk();
        let marker = data_dir.root().join(UNSECURED_FILE);
        if disk.exists(&marker)? { Ok(()) } else { disk.write_file(&marker, &[]) }
    };
    if let Some(Err(error)) = node.tasks.blocking().run("unsecured", mark).await {
        // The disk may be full, which must not prevent the start.
        tracing::warn!(%error, "cannot store that this node has no `security_dir`");
    }
}

async fn all_have_certificates(node: &Node, tls: &Tls) -> bool {
    let addresses = node.control.peers().addresses();
    let has_certificate = async |id| {
        let probe = timeout(ATTEMPT_TIMEOUT, addresses.has_certificate(&node.tasks, tls, id));
        probe.await.unwrap_or(false)
    };
    join_all(node.others().into_iter().map(has_certificate)).await.into_iter().all(|has| has)
}

/// Makes one attempt, and pauses after a failure.
async fn enforce(node: &Node, audit_log: &AuditLog) {
    let command = Command::ChangeAccess { changes: vec![AccessChange::Enforce(true)] };
    let committed = match node.control.command(command, ATTEMPT_TIMEOUT).await {
        Ok(committed) => committed,
        Err(failure) => {
            tracing::warn!(%failure, "cannot enforce ACLs yet; retrying");
            return sleep(RETRY_PAUSE).await;
        }
    };
    // An error means that the node is stopping.
    drop(node.image_from(committed.metadata_index).await);
    tracing::info!("ACLs are enforced from now on, because this node has a `security_dir`");
    let action = Action::AclEnforce.name();
    let mut event = AuditEvent::new(node_actor(node.id), action, "cluster", AuditOutcome::Success);
    event.reason = Some("the node has a `security_dir`".to_owned());
    let [old, new] = [false, true].map(|enforced| Some(enforced.to_string()));
    event.changes.push(AuditChange::new("enforced".to_owned(), old, new));
    audit_log.record(event);
}

#[cfg(test)]
mod tests {
    use super::{
        Cluster::{Enforcing, OpenAndEmpty, OpenWithTopics},
        SecurityTransition::{Auto, Enforce, Open},
        *,
    };

    #[test]
    fn a_cluster_with_topics_is_closed_or_left_open_only_by_choice() {
        for (cluster, choice, if_new, otherwise) in [
            (OpenAndEmpty, Auto, Step::EnforceNow, Step::EnforceWhenAllCan),
            (OpenAndEmpty, Open, Step::Done, Step::Done),
            (OpenWithTopics, Auto, Step::Refuse, Step::Done),
            (OpenWithTopics, Enforce, Step::EnforceNow, Step::EnforceWhenAllCan),
            (OpenWithTopics, Open, Step::Done, Step::Done),
            (Enforcing, Auto, Step::AwaitCertificates, Step::Done),
            (Enforcing, Open, Step::AwaitCertificates, Step::Done),
        ] {
            let steps = [true, false].map(|is_new| Situation { choice, is_new, cluster }.step());
            assert_eq!(steps, [if_new, otherwise], "{cluster:?}, {choice:?}");
        }
    }
}
