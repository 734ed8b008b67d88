//! Internode requests: quorum messages, heartbeats, commands for the active controller, and
//! committed metadata. `sender` is the highest feature level that the sending node supports.

use std::sync::Arc;

use bytes::Bytes;
use tidemark_cluster::{controller::ControllerHandle, controller_client::UNDECODABLE};
use tidemark_controller::{Command, FeatureLevel, Submission};
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{
        ControllerCommandRequest, ControllerCommandResponse, FetchMetadataRequest,
        FetchMetadataResponse, HeartbeatRequest, HeartbeatResponse, ProbeAddressRequest,
        ProbeAddressResponse, QuorumHelloRequest, QuorumHelloResponse, QuorumMessageRequest,
        VoterId,
    },
};
use tokio::time::{Instant, timeout_at};

use crate::{broker::Broker, timeout};

/// Passes a quorum message to the controller of this node, or drops it.
pub fn quorum_message(
    broker: &Broker,
    sender: FeatureLevel,
    request: &QuorumMessageRequest,
    message: Bytes,
) {
    let me = voter(broker);
    if request.cluster_id != broker.cluster_id || request.to != me {
        tracing::debug!(from = ?request.from, to = ?request.to, "dropped a quorum message for another node");
        return;
    }
    if let Some(local) = broker.control.local() {
        local.quorum_message(sender, request.from, message);
    }
}

fn voter(broker: &Broker) -> VoterId {
    let of_broker = VoterId { node: broker.id, directory: broker.directory };
    broker.control.local().map_or(of_broker, ControllerHandle::voter)
}

/// Tells a node that starts for the first time who this node is.
pub async fn quorum_hello(
    broker: Arc<Broker>,
    request: QuorumHelloRequest,
) -> Result<QuorumHelloResponse, Failure> {
    tracing::debug!(node = request.node, "a new node asks which cluster this is");
    let voters = match broker.control.local() {
        Some(local) => {
            let status = local.status().await?;
            Some(status.voters.iter().map(|voter| voter.id).collect())
        }
        None => None,
    };
    Ok(QuorumHelloResponse {
        node: broker.id,
        directory: voter(&broker).directory,
        cluster_id: broker.cluster_id.clone(),
        controllers: broker.config.controllers.keys().copied().collect(),
        voters,
        is_controller: broker.config.roles.is_controller(),
    })
}

/// Tells a starting broker whether it is reachable from here.
pub async fn probe_address(broker: &Broker, request: &ProbeAddressRequest) -> ProbeAddressResponse {
    let addresses = broker.control.peers().addresses();
    let connected = addresses.connect_verified(&broker.tasks, request.node, &request.address).await;
    ProbeAddressResponse::new(connected.err().map(|error| error.to_string()))
}

pub async fn heartbeat(
    broker: &Broker,
    sender: FeatureLevel,
    connection: u64,
    request: HeartbeatRequest,
) -> Result<HeartbeatResponse, Failure> {
    local(broker)?.heartbeat(sender, connection, request).await
}

/// Executes a submission if the active controller is on this node.
pub async fn controller_command(
    broker: Arc<Broker>,
    sender: FeatureLevel,
    request: ControllerCommandRequest,
) -> Result<ControllerCommandResponse, Failure> {
    let submission = Submission::decode(&request.command).map_err(|error| {
        Failure::new(ErrorCode::InvalidRequest, format!("{UNDECODABLE}: {error}"))
    })?;
    let deciding = async {
        match submission {
            Submission::Command(command) => execute(&broker, sender, command).await,
            other => {
                local(&broker)?.propose(other).await?;
                let metadata_index = broker.image().metadata_index();
                Ok(ControllerCommandResponse { answer: Vec::new(), metadata_index })
            }
        }
    };
    let deadline = Instant::now() + timeout(request.timeout_ms);
    timeout_at(deadline, deciding).await.map_err(|_elapsed| {
        Failure::new(ErrorCode::Timeout, "timed out waiting for the controller")
    })?
}

async fn execute(
    broker: &Broker,
    sender: FeatureLevel,
    command: Command,
) -> Result<ControllerCommandResponse, Failure> {
    if command.is_internal() {
        let message = "this command is internal to the controller";
        return Err(Failure::new(ErrorCode::InvalidRequest, message));
    }
    let is_registration = matches!(command, Command::RegisterBroker(_));
    let committed = local(broker)?.command(sender, command).await.inspect_err(|failure| {
        // The refused broker may be too old to log the reason itself.
        if is_registration && failure.code == ErrorCode::InvalidRequest {
            tracing::warn!(reason = failure.message, "refused to register a broker");
        }
    })?;
    Ok(ControllerCommandResponse {
        answer: committed.answer.encode(),
        metadata_index: committed.metadata_index,
    })
}

/// Returns committed metadata from an index on, and waits for it if there is none yet. At the
/// deadline, and when the broker stops, it returns what there is.
pub async fn fetch_metadata(
    broker: &Broker,
    request: &FetchMetadataRequest,
) -> Result<(FetchMetadataResponse, Bytes), Failure> {
    let local = local(broker)?;
    let deadline = Instant::now() + timeout(request.max_wait_ms);
    let (mut images, mut leader) = (local.images(), local.leader());
    loop {
        images.mark_unchanged();
        leader.mark_unchanged();
        let followed = local.followed(request.from_index, request.previous_term).await?;
        let is_late = Instant::now() >= deadline || broker.tasks.shutdown().has_started();
        if !followed.is_empty() || is_late {
            return Ok(followed.into_response(broker.cluster_id.clone()));
        }
        // At the deadline, too, the request returns what there is.
        let changed = async {
            tokio::select! {
                biased;
                changed = images.changed() => changed,
                changed = leader.changed() => changed,
                () = broker.tasks.shutdown().started() => Ok(()),
            }
        };
        if let Ok(Ok(())) = timeout_at(deadline, changed).await {
            // A change of leader also ends the wait.
            if leader.has_changed().unwrap_or(false) {
                let followed = local.followed(request.from_index, request.previous_term).await?;
                return Ok(followed.into_response(broker.cluster_id.clone()));
            }
        }
    }
}

fn local(broker: &Broker) -> Result<&ControllerHandle, Failure> {
    broker
        .control
        .local()
        .ok_or_else(|| Failure::new(ErrorCode::NotController, "this node is not a controller"))
}
