//! The table of all native APIs. Each has a number, a request type and a response type.

use serde::{Serialize, de::DeserializeOwned};

/// A request header and the response header that answers it.
pub trait Request: Serialize + DeserializeOwned + Send + 'static {
    /// Number of the API in the frame.
    const API: Api;
    /// What a successful response carries.
    type Response: Serialize + DeserializeOwned + Send + 'static;
}

/// Like [`Request`], for an [`AddedApi`].
pub trait AddedRequest: Serialize + DeserializeOwned + Send + 'static {
    /// Number of the API in the frame.
    const API: AddedApi;
    /// What a successful response carries.
    type Response: Serialize + DeserializeOwned + Send + 'static;
}

macro_rules! apis {
    (
        $(#[$attribute:meta])+ pub enum $table:ident;
        $($(#[doc = $doc:literal])+ $name:ident = $number:literal, $label:literal;)+
    ) => {
        $(#[$attribute])+
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $table { $($(#[doc = $doc])+ $name,)+ }

        impl $table {
            /// Every API, in numeric order.
            pub const ALL: &[Self] = &[$(Self::$name,)+];

            /// The number in the frame.
            pub const fn number(self) -> u16 { match self { $(Self::$name => $number,)+ } }

            /// The API of that number, if there is one.
            pub const fn from_number(number: u16) -> Option<Self> {
                match number { $($number => Some(Self::$name),)+ _ => None }
            }

            /// Name for logs, metrics labels and documents.
            pub const fn name(self) -> &'static str { match self { $(Self::$name => $label,)+ } }
        }
    };
}

apis! {
    /// The APIs of the native protocol. Numbers never change their meaning. The enum is exhaustive and
    /// released, so new APIs go into [`AddedApi`].
    pub enum Api;

    /// Append record batches: [`crate::messages::ProduceRequest`].
    Produce = 1, "produce";
    /// Read record batches, waiting if asked: [`crate::messages::FetchRequest`].
    Fetch = 2, "fetch";
    /// Be sent record batches as they become readable: [`crate::messages::SubscribeRequest`].
    Subscribe = 3, "subscribe";
    /// Find offsets by position or time: [`crate::messages::ListOffsetsRequest`].
    ListOffsets = 4, "list_offsets";
    /// Delete records below an offset: [`crate::messages::DeleteRecordsRequest`].
    DeleteRecords = 5, "delete_records";
    /// Brokers, topics, partitions and their leaders: [`crate::messages::MetadataRequest`].
    Metadata = 20, "metadata";
    /// Create one topic: [`crate::messages::CreateTopicRequest`].
    CreateTopic = 21, "create_topic";
    /// Delete one topic: [`crate::messages::DeleteTopicRequest`].
    DeleteTopic = 22, "delete_topic";
    /// Change a topic's settings: [`crate::messages::AlterTopicRequest`].
    AlterTopic = 23, "alter_topic";
    /// Raise a topic's partition count: [`crate::messages::AddPartitionsRequest`].
    AddPartitions = 24, "add_partitions";
    /// One topic in full, with offsets, sizes and settings:
    /// [`crate::messages::DescribeTopicRequest`].
    DescribeTopic = 25, "describe_topic";
    /// Find the coordinator of a group or transactional id:
    /// [`crate::messages::FindCoordinatorRequest`].
    FindCoordinator = 26, "find_coordinator";
    /// Join a group, stay, leave: [`crate::messages::GroupHeartbeatRequest`].
    GroupHeartbeat = 27, "group_heartbeat";
    /// Commit a group's offsets: [`crate::messages::CommitOffsetsRequest`].
    CommitOffsets = 28, "commit_offsets";
    /// Read a group's committed offsets: [`crate::messages::FetchOffsetsRequest`].
    FetchOffsets = 29, "fetch_offsets";
    /// Remove committed offsets: [`crate::messages::DeleteOffsetsRequest`].
    DeleteOffsets = 30, "delete_offsets";
    /// Set a group's offsets from outside: [`crate::messages::SeekGroupRequest`].
    SeekGroup = 31, "seek_group";
    /// Undo such a change: [`crate::messages::UndoSeekRequest`].
    UndoSeek = 32, "undo_seek";
    /// List the changes that can be undone: [`crate::messages::SeekHistoryRequest`].
    SeekHistory = 33, "seek_history";
    /// The groups that a broker coordinates: [`crate::messages::ListGroupsRequest`].
    ListGroups = 34, "list_groups";
    /// One group in full: [`crate::messages::DescribeGroupRequest`].
    DescribeGroup = 35, "describe_group";
    /// Delete a group: [`crate::messages::DeleteGroupRequest`].
    DeleteGroup = 36, "delete_group";
    /// Remove a member from its group: [`crate::messages::RemoveMemberRequest`].
    RemoveMember = 37, "remove_member";
    /// How far a group is behind: [`crate::messages::DescribeLagRequest`].
    DescribeLag = 38, "describe_lag";
    /// The broker that answers: identity, build, settings in force, state, data directories:
    /// [`crate::messages::DescribeBrokerRequest`].
    DescribeBroker = 40, "describe_broker";
    /// Sizes of the logs in each data directory: [`crate::messages::DescribeLogDirsRequest`].
    DescribeLogDirs = 41, "describe_log_dirs";
    /// The quorum of controllers: [`crate::messages::DescribeQuorumRequest`].
    DescribeQuorum = 42, "describe_quorum";
    /// Add a controller to the quorum, or remove one: [`crate::messages::ChangeQuorumRequest`].
    ChangeQuorum = 43, "change_quorum";
    /// Drain a broker, undo that, or unregister it: [`crate::messages::ChangeBrokerRequest`].
    ChangeBroker = 44, "change_broker";
    /// Move replicas: [`crate::messages::ReassignPartitionsRequest`].
    ReassignPartitions = 45, "reassign_partitions";
    /// What would have to move: [`crate::messages::PlanMovesRequest`].
    PlanMoves = 46, "plan_moves";
    /// Elect leaders: [`crate::messages::ElectLeadersRequest`].
    ElectLeaders = 47, "elect_leaders";
    /// How far the replicas of partitions are: [`crate::messages::DescribeReplicasRequest`].
    DescribeReplicas = 48, "describe_replicas";
    /// The identity of a producer: [`crate::messages::InitProducerIdRequest`].
    InitProducerId = 50, "init_producer_id";
    /// Commit or abort a transaction: [`crate::messages::EndTransactionRequest`].
    EndTransaction = 51, "end_transaction";
    /// Commit offsets as part of a transaction:
    /// [`crate::messages::CommitTransactionalOffsetsRequest`].
    CommitTransactionalOffsets = 52, "commit_transactional_offsets";
    /// The transactional ids that a broker coordinates:
    /// [`crate::messages::ListTransactionsRequest`].
    ListTransactions = 53, "list_transactions";
    /// One transactional id in full: [`crate::messages::DescribeTransactionRequest`].
    DescribeTransaction = 54, "describe_transaction";
    /// Abort a transaction as an operator: [`crate::messages::AbortTransactionRequest`].
    AbortTransaction = 55, "abort_transaction";
    /// The transactions that are open in the partitions that a broker leads:
    /// [`crate::messages::ListOpenTransactionsRequest`].
    ListOpenTransactions = 56, "list_open_transactions";
    /// Change users and rules: [`crate::messages::ChangeAccessRequest`].
    ChangeAccess = 57, "change_access";
    /// Users and rules: [`crate::messages::DescribeAccessRequest`].
    DescribeAccess = 58, "describe_access";
    /// Log in: [`crate::messages::AuthenticateRequest`].
    Authenticate = 59, "authenticate";
    /// A message of the controllers' quorum: [`crate::messages::QuorumMessageRequest`].
    QuorumMessage = 60, "quorum_message";
    /// The identity of a controller, before the cluster is formed:
    /// [`crate::messages::QuorumHelloRequest`].
    QuorumHello = 61, "quorum_hello";
    /// A command for the active controller: [`crate::messages::ControllerCommandRequest`].
    ControllerCommand = 62, "controller_command";
    /// A broker is alive: [`crate::messages::HeartbeatRequest`].
    Heartbeat = 63, "heartbeat";
    /// Committed metadata, as it is committed: [`crate::messages::FetchMetadataRequest`].
    FetchMetadata = 64, "fetch_metadata";
    /// The client is a node of the cluster: [`crate::messages::IntroduceRequest`].
    Introduce = 65, "introduce";
    /// Opens a follower's stream: [`crate::messages::ReplicateRequest`].
    Replicate = 80, "replicate";
    /// Report a follower's positions: [`crate::messages::ReplicaPositionsRequest`].
    ReplicaPositions = 81, "replica_positions";
    /// How far offsets are behind, asked of their leader: [`crate::messages::MeasureLagRequest`].
    MeasureLag = 82, "measure_lag";
    /// Make partitions part of a transaction: [`crate::messages::JoinTransactionRequest`].
    JoinTransaction = 83, "join_transaction";
    /// Write the end of a transaction into partitions: [`crate::messages::WriteMarkersRequest`].
    WriteMarkers = 84, "write_markers";
}

apis! {
    /// Further APIs, which share the number space of [`Api`]. A node that predates one answers
    /// [`crate::ErrorCode::UnsupportedApi`].
    #[non_exhaustive]
    pub enum AddedApi;

    /// Make the connection that of a user: [`crate::messages::ActForRequest`].
    ActFor = 90, "act_for";
    /// Forward the connection to another broker: [`crate::messages::RelayRequest`].
    Relay = 91, "relay";
    /// Check that a node is reachable: [`crate::messages::ProbeAddressRequest`].
    ProbeAddress = 92, "probe_address";
    /// A broker's recent traffic, or a group's lag: [`crate::messages::DescribeHistoryRequest`].
    DescribeHistory = 93, "describe_history";
    /// The status of a broker's backup: [`crate::messages::DescribeBucketRequest`].
    DescribeBucket = 94, "describe_bucket";
    /// Restore from the bucket: [`crate::messages::RestoreRequest`].
    Restore = 95, "restore";
    /// Check, start, promote or delete a mirror: [`crate::messages::ChangeMirrorRequest`].
    ChangeMirror = 96, "change_mirror";
    /// The status of all mirrors: [`crate::messages::DescribeMirrorsRequest`].
    DescribeMirrors = 97, "describe_mirrors";
    /// Compare a partition with its source: [`crate::messages::VerifyMirrorRequest`].
    VerifyMirror = 98, "verify_mirror";
    /// How far a broker has copied: [`crate::messages::MirrorProgressRequest`].
    MirrorProgress = 99, "mirror_progress";
    /// Store a source's group offsets: [`crate::messages::MirrorOffsetsRequest`].
    MirrorOffsets = 100, "mirror_offsets";
    /// Read or change the schema registry: [`crate::messages::RegistryRequest`].
    Registry = 101, "registry";
    /// The same, asked of its coordinator: [`crate::messages::RegistryStoreRequest`].
    RegistryStore = 102, "registry_store";
    /// Start, join or leave a share group: [`crate::messages::QueueHeartbeatRequest`].
    QueueHeartbeat = 110, "queue_heartbeat";
    /// Acquire records of a share group: [`crate::messages::QueueFetchRequest`].
    QueueFetch = 111, "queue_fetch";
    /// Accept, release, reject or renew them: [`crate::messages::QueueAcknowledgeRequest`].
    QueueAcknowledge = 112, "queue_acknowledge";
    /// Read or change a share group's settings: [`crate::messages::QueueSettingsRequest`].
    QueueSettings = 113, "queue_settings";
    /// A share group's records by state: [`crate::messages::DescribeQueueRequest`].
    DescribeQueue = 114, "describe_queue";
    /// Its unfinished records: [`crate::messages::ListQueueRecordsRequest`].
    ListQueueRecords = 115, "list_queue_records";
    /// Requeue or skip records: [`crate::messages::ChangeQueueRecordsRequest`].
    ChangeQueueRecords = 116, "change_queue_records";
    /// Store how far dead letters were redriven: [`crate::messages::CommitRedriveRequest`].
    CommitRedrive = 117, "commit_redrive";
    /// Take over a share group's progress: [`crate::messages::OpenQueueRequest`].
    OpenQueue = 118, "open_queue";
    /// Store it: [`crate::messages::WriteQueuesRequest`].
    WriteQueues = 119, "write_queues";
    /// Its state at a leader: [`crate::messages::MeasureQueuesRequest`].
    MeasureQueues = 120, "measure_queues";
    /// The state of a broker's own replicas: [`crate::messages::DescribeLogsRequest`].
    DescribeLogs = 121, "describe_logs";
    /// Apply a deletion before an election: [`crate::messages::RaiseLogStartsRequest`].
    RaiseLogStarts = 122, "raise_log_starts";
    /// Compare the logs of replicas: [`crate::messages::PlanElectionsRequest`].
    PlanElections = 123, "plan_elections";
    /// Raise the cluster's feature level: [`crate::messages::RaiseLevelRequest`].
    RaiseLevel = 124, "raise_level";
    /// Unrepaired damage on a broker: [`crate::messages::DescribeDamageRequest`].
    DescribeDamage = 126, "describe_damage";
    /// Read or verify a range of any replica: [`crate::messages::ReadReplicaRequest`].
    ReadReplica = 128, "read_replica";
    /// Tell a node from copies of it: [`crate::messages::DescribeNodeRequest`].
    DescribeNode = 130, "describe_node";
    /// How far a broker's partitions are backed up: [`crate::messages::BackupProgressRequest`].
    BackupProgress = 131, "backup_progress";
    /// Store trims in the bucket: [`crate::messages::RecordTrimsRequest`].
    RecordTrims = 132, "record_trims";
    /// Store a share group's restored progress: [`crate::messages::RestoreQueueRequest`].
    RestoreQueue = 133, "restore_queue";
    /// The group offsets in a mirror's topics: [`crate::messages::ListMirrorOffsetsRequest`].
    ListMirrorOffsets = 134, "list_mirror_offsets";
    /// The stored progress of share groups: [`crate::messages::ExportQueuesRequest`].
    ExportQueues = 137, "export_queues";
    /// Store a source's progress of a share group: [`crate::messages::MirrorQueuesRequest`].
    MirrorQueues = 138, "mirror_queues";
    /// Name the client behind a gateway: [`crate::messages::DeclareActorRequest`].
    DeclareActor = 139, "declare_actor";
    /// Search the audit log: [`crate::messages::SearchAuditRequest`].
    SearchAudit = 140, "search_audit";
    /// Flush, append or read audit events: [`crate::messages::AuditStoreRequest`].
    AuditStore = 141, "audit_store";
    /// Read or change the defaults of topic settings: [`crate::messages::TopicDefaultsRequest`].
    TopicDefaults = 142, "topic_defaults";
    /// Store which dead letters were redriven: [`crate::messages::MarkRedrivenRequest`].
    MarkRedriven = 144, "mark_redriven";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_two_tables_share_no_number() {
        for added in AddedApi::ALL {
            assert_eq!(Api::from_number(added.number()), None, "{added:?}");
        }
    }
}
