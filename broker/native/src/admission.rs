//! Decides whether a request may run: who may send it, and how much of the cluster's metadata a
//! starting node must have first. ACLs on the resources that it names are checked in `service`.
//!
//! Without the metadata a node would enforce no ACLs, and would report that topics, groups and
//! users do not exist. It refuses such requests with an error that clients retry.

use tidemark_protocol::{Failure, api::Api, frame::Frame};

use crate::{NativeHandler, members, metadata};

/// What happens to a request that may not run.
pub(super) enum Refusal {
    /// The request fails with this error.
    Fail(Failure),
    /// The connection is closed for this reason.
    Close(&'static str),
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        Self::Fail(failure)
    }
}

/// Who may send a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Senders {
    Anyone,
    /// Only the nodes of this cluster may send it.
    Nodes,
}

/// What a starting node must know before it serves a request.
enum Needs {
    Nothing,
    /// A secured node must know the current ACLs, unless the client has the cluster's certificate.
    Acls,
    /// In addition to that, every node must have metadata, although it may be outdated.
    Metadata,
    /// The node must have caught up with the active controller.
    CurrentMetadata,
}

pub(super) fn check(handler: &NativeHandler, api: Api, frame: &Frame) -> Result<(), Refusal> {
    let (broker, (senders, needs)) = (&handler.broker, requirements(api, frame));
    if senders == Senders::Nodes {
        members::require_node(handler, api, frame)?;
    }
    if awaits_commit(api) {
        broker.activity().needs_leaders();
    }
    let require_acls = || broker.require_rules(&broker.caller().identity);
    match needs {
        Needs::Nothing => {}
        Needs::Acls => require_acls()?,
        Needs::Metadata => require_acls().and_then(|()| broker.require_metadata())?,
        Needs::CurrentMetadata => broker.require_current()?,
    }
    Ok(())
}

/// Whether an application waits in this request for a coordinator's log.
const fn awaits_commit(api: Api) -> bool {
    matches!(
        api,
        Api::GroupHeartbeat
            | Api::CommitOffsets
            | Api::QueueHeartbeat
            | Api::QueueFetch
            | Api::QueueAcknowledge
            | Api::InitProducerId
            | Api::EndTransaction
            | Api::CommitTransactionalOffsets
    )
}

#[expect(clippy::too_many_lines, reason = "a line for each API, and no wildcard")]
#[expect(clippy::match_same_arms, reason = "the arms have different reasons")]
fn requirements(api: Api, frame: &Frame) -> (Senders, Needs) {
    match api {
        // These set up a connection. Their handlers check the client's identity.
        Api::Introduce | Api::ActFor | Api::DeclareActor | Api::Relay => {
            (Senders::Anyone, Needs::Nothing)
        }
        // A client does not retry a login that was refused because its user is not known yet.
        Api::Authenticate | Api::AuthenticateToken => (Senders::Anyone, Needs::CurrentMetadata),
        // Their handlers require current metadata, or wait for it, before they check any ACL.
        Api::Registry
        | Api::SearchAudit
        | Api::ChangeMirror
        | Api::DescribeMirrors
        | Api::VerifyMirror => (Senders::Anyone, Needs::Nothing),
        // For these, an unknown partition makes every client look for the leader. Not every producer
        // does that after `NotReady`.
        Api::Produce | Api::Fetch | Api::Subscribe => (Senders::Anyone, Needs::Acls),
        // Their handlers wait for the metadata.
        Api::CreateTopic | Api::FindCoordinator | Api::Restore => (Senders::Anyone, Needs::Acls),
        // An operator needs these to find out why a node does not start, and to repair the cluster.
        Api::DescribeBroker
        | Api::CheckRight
        | Api::DescribeLogDirs
        | Api::DescribeNode
        | Api::DescribeHistory
        | Api::DescribeDamage
        | Api::DescribeHealth
        | Api::DescribeBucket
        | Api::DescribeQuorum
        | Api::ChangeQuorum
        | Api::PinLevel
        | Api::RotatePassword
        | Api::CheckDefinitions
        | Api::RaiseLevel => (Senders::Anyone, Needs::Acls),
        // A client that connects asks for the metadata of no topic.
        Api::Metadata if !asks_for_topics(frame) => (Senders::Anyone, Needs::Acls),
        Api::Metadata
        | Api::ListOffsets
        | Api::DeleteRecords
        | Api::DeleteTopic
        | Api::AlterTopic
        | Api::AddPartitions
        | Api::DescribeTopic
        | Api::TopicDefaults
        | Api::GroupHeartbeat
        | Api::CommitOffsets
        | Api::FetchOffsets
        | Api::DeleteOffsets
        | Api::SeekGroup
        | Api::UndoSeek
        | Api::SeekHistory
        | Api::ListGroups
        | Api::DescribeGroup
        | Api::DeleteGroup
        | Api::RemoveMember
        | Api::DescribeLag
        | Api::SummarizeGroups
        | Api::DescribeTasks
        | Api::DescribeThrottling
        | Api::ListSettings
        | Api::QueueHeartbeat
        | Api::QueueFetch
        | Api::QueueAcknowledge
        | Api::QueueSettings
        | Api::DescribeQueue
        | Api::ListQueueRecords
        | Api::ChangeQueueRecords
        | Api::CommitRedrive
        | Api::MarkRedriven
        | Api::InitProducerId
        | Api::EndTransaction
        | Api::CommitTransactionalOffsets
        | Api::ListTransactions
        | Api::DescribeTransaction
        | Api::AbortTransaction
        | Api::ListOpenTransactions
        | Api::ChangeAccess
        | Api::DescribeAccess
        | Api::ChangeBroker
        | Api::ReassignPartitions
        | Api::PlanMoves
        | Api::PlanBalance
        | Api::Balancer
        | Api::ElectLeaders
        | Api::PlanElections
        | Api::DescribeReplicas => (Senders::Anyone, Needs::Metadata),

        Api::QuorumMessage
        | Api::QuorumHello
        | Api::ControllerCommand
        | Api::Heartbeat
        | Api::FetchMetadata
        | Api::Replicate
        | Api::ReplicaPositions
        | Api::MeasureLag
        | Api::JoinTransaction
        | Api::WriteMarkers
        | Api::ProbeAddress
        | Api::NodeStatus
        | Api::DescribeLogs
        | Api::RaiseLogStarts
        | Api::RegistryStore
        | Api::MirrorProgress
        | Api::MirrorOffsets
        | Api::ListMirrorOffsets => (Senders::Nodes, Needs::Nothing),
        // Without the ACLs, a starting node cannot tell whether other nodes need a certificate.
        Api::ReadReplica
        | Api::AuditStore
        | Api::ReportLoad
        | Api::BackupProgress
        | Api::ConsistentCut
        | Api::RestoreQueue
        | Api::ExportQueues
        | Api::MirrorQueues => (Senders::Nodes, Needs::Acls),
        Api::OpenQueue | Api::WriteQueues | Api::MeasureQueues => (Senders::Nodes, Needs::Metadata),
    }
}

fn asks_for_topics(frame: &Frame) -> bool {
    metadata::decode_request(frame)
        .is_ok_and(|request| request.topics != Some(Vec::new()) || !request.topic_ids.is_empty())
}
