//! The table of all native APIs. Each has a number, a name, and request and response types.
//!
//! [`Api`] gains a variant with each new API. It is exhaustive so that the broker does not compile
//! until it authorizes and dispatches that variant. Other programs should match it with a wildcard.

use serde::{Serialize, de::DeserializeOwned};

use crate::messages;

/// A request header, with its API and the header of its response.
pub trait Request: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The API whose number the frame carries.
    const API: Api;
    /// What a successful response carries.
    type Response: Serialize + DeserializeOwned + Send + 'static;
}

/// Declares [`Api`] and implements [`Request`].
macro_rules! apis {
    ($(
        $(#[doc = $doc:literal])+
        $name:ident = $number:literal, $label:literal: $request:ident => $response:tt;
    )+) => {
        /// An API of the native protocol. Numbers never change their meaning. A node that predates
        /// an API responds with [`crate::ErrorCode::UnsupportedApi`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Api { $($(#[doc = $doc])+ $name,)+ }

        impl Api {
            /// Every API, in numeric order. `api as usize` is an API's index in this list.
            pub const ALL: &[Self] = &[$(Self::$name,)+];

            /// The number in the frame.
            pub const fn number(self) -> u16 { match self { $(Self::$name => $number,)+ } }

            /// The API of that number, if there is one.
            pub const fn from_number(number: u16) -> Option<Self> {
                match number { $($number => Some(Self::$name),)+ _ => None }
            }

            /// The name for logs, metrics labels and documents.
            pub const fn name(self) -> &'static str { match self { $(Self::$name => $label,)+ } }
        }

        $(impl Request for messages::$request {
            const API: Api = Api::$name;
            type Response = apis!(@response $response);
        })+
    };
    (@response ()) => { () };
    (@response $response:ident) => { messages::$response };
}

apis! {
    /// Append record batches.
    Produce = 1, "produce": ProduceRequest => ProduceResponse;
    /// Read record batches, waiting if asked.
    Fetch = 2, "fetch": FetchRequest => FetchResponse;
    /// Be sent record batches as they become readable.
    Subscribe = 3, "subscribe": SubscribeRequest => SubscribeResponse;
    /// Find offsets by position or time.
    ListOffsets = 4, "list_offsets": ListOffsetsRequest => ListOffsetsResponse;
    /// Delete records below an offset.
    DeleteRecords = 5, "delete_records": DeleteRecordsRequest => DeleteRecordsResponse;
    /// Brokers, topics, partitions and their leaders.
    Metadata = 20, "metadata": MetadataRequest => MetadataResponse;
    /// Create one topic.
    CreateTopic = 21, "create_topic": CreateTopicRequest => CreateTopicResponse;
    /// Delete one topic.
    DeleteTopic = 22, "delete_topic": DeleteTopicRequest => DeleteTopicResponse;
    /// Change a topic's settings.
    AlterTopic = 23, "alter_topic": AlterTopicRequest => AlterTopicResponse;
    /// Raise a topic's partition count.
    AddPartitions = 24, "add_partitions": AddPartitionsRequest => AddPartitionsResponse;
    /// One topic in full, with offsets, sizes and settings.
    DescribeTopic = 25, "describe_topic": DescribeTopicRequest => DescribeTopicResponse;
    /// Find the coordinator of a group or transactional id.
    FindCoordinator = 26, "find_coordinator": FindCoordinatorRequest => FindCoordinatorResponse;
    /// Join a group, stay, leave.
    GroupHeartbeat = 27, "group_heartbeat": GroupHeartbeatRequest => GroupHeartbeatResponse;
    /// Commit a group's offsets.
    CommitOffsets = 28, "commit_offsets": CommitOffsetsRequest => CommitOffsetsResponse;
    /// Read a group's committed offsets.
    FetchOffsets = 29, "fetch_offsets": FetchOffsetsRequest => FetchOffsetsResponse;
    /// Remove committed offsets.
    DeleteOffsets = 30, "delete_offsets": DeleteOffsetsRequest => DeleteOffsetsResponse;
    /// Set a group's offsets from outside.
    SeekGroup = 31, "seek_group": SeekGroupRequest => SeekGroupResponse;
    /// Undo a seek of a group.
    UndoSeek = 32, "undo_seek": UndoSeekRequest => UndoSeekResponse;
    /// List the seeks that can be undone.
    SeekHistory = 33, "seek_history": SeekHistoryRequest => SeekHistoryResponse;
    /// The groups that a broker coordinates.
    ListGroups = 34, "list_groups": ListGroupsRequest => ListGroupsResponse;
    /// One group in full.
    DescribeGroup = 35, "describe_group": DescribeGroupRequest => DescribeGroupResponse;
    /// Delete a group.
    DeleteGroup = 36, "delete_group": DeleteGroupRequest => DeleteGroupResponse;
    /// Remove a member from its group.
    RemoveMember = 37, "remove_member": RemoveMemberRequest => RemoveMemberResponse;
    /// How far a group is behind.
    DescribeLag = 38, "describe_lag": DescribeLagRequest => DescribeLagResponse;
    /// The identity, build, settings, state and data directories of the responding broker.
    DescribeBroker = 40, "describe_broker": DescribeBrokerRequest => DescribeBrokerResponse;
    /// Sizes of the logs in each data directory.
    DescribeLogDirs = 41, "describe_log_dirs": DescribeLogDirsRequest => DescribeLogDirsResponse;
    /// The quorum of controllers.
    DescribeQuorum = 42, "describe_quorum": DescribeQuorumRequest => DescribeQuorumResponse;
    /// Add a controller to the quorum, or remove one.
    ChangeQuorum = 43, "change_quorum": ChangeQuorumRequest => ChangeQuorumResponse;
    /// Drain a broker, undo that, or unregister it.
    ChangeBroker = 44, "change_broker": ChangeBrokerRequest => ChangeBrokerResponse;
    /// Move replicas.
    ReassignPartitions = 45, "reassign_partitions":
        ReassignPartitionsRequest => ReassignPartitionsResponse;
    /// What would have to move.
    PlanMoves = 46, "plan_moves": PlanMovesRequest => PlanMovesResponse;
    /// Elect leaders.
    ElectLeaders = 47, "elect_leaders": ElectLeadersRequest => ElectLeadersResponse;
    /// How far the replicas of partitions are.
    DescribeReplicas = 48, "describe_replicas": DescribeReplicasRequest => DescribeReplicasResponse;
    /// The identity of a producer.
    InitProducerId = 50, "init_producer_id": InitProducerIdRequest => InitProducerIdResponse;
    /// Commit or abort a transaction.
    EndTransaction = 51, "end_transaction": EndTransactionRequest => EndTransactionResponse;
    /// Commit offsets as part of a transaction.
    CommitTransactionalOffsets = 52, "commit_transactional_offsets":
        CommitTransactionalOffsetsRequest => CommitTransactionalOffsetsResponse;
    /// The transactional ids that a broker coordinates.
    ListTransactions = 53, "list_transactions": ListTransactionsRequest => ListTransactionsResponse;
    /// One transactional id in full.
    DescribeTransaction = 54, "describe_transaction":
        DescribeTransactionRequest => DescribeTransactionResponse;
    /// Abort a transaction as an operator.
    AbortTransaction = 55, "abort_transaction": AbortTransactionRequest => AbortTransactionResponse;
    /// The transactions that are open in the partitions that a broker leads.
    ListOpenTransactions = 56, "list_open_transactions":
        ListOpenTransactionsRequest => ListOpenTransactionsResponse;
    /// Change users, ACLs and quotas.
    ChangeAccess = 57, "change_access": ChangeAccessRequest => ChangeAccessResponse;
    /// List users, ACLs and quotas.
    DescribeAccess = 58, "describe_access": DescribeAccessRequest => DescribeAccessResponse;
    /// Log in.
    Authenticate = 59, "authenticate": AuthenticateRequest => AuthenticateResponse;
    /// A message of the controllers' quorum.
    QuorumMessage = 60, "quorum_message": QuorumMessageRequest => ();
    /// The identity of a controller, before the cluster is formed.
    QuorumHello = 61, "quorum_hello": QuorumHelloRequest => QuorumHelloResponse;
    /// A command for the active controller.
    ControllerCommand = 62, "controller_command":
        ControllerCommandRequest => ControllerCommandResponse;
    /// A broker is alive.
    Heartbeat = 63, "heartbeat": HeartbeatRequest => HeartbeatResponse;
    /// Committed metadata, as it is committed.
    FetchMetadata = 64, "fetch_metadata": FetchMetadataRequest => FetchMetadataResponse;
    /// The client is a node of the cluster.
    Introduce = 65, "introduce": IntroduceRequest => ();
    /// Opens a follower's stream.
    Replicate = 80, "replicate": ReplicateRequest => ReplicateResponse;
    /// Report a follower's positions.
    ReplicaPositions = 81, "replica_positions": ReplicaPositionsRequest => ();
    /// How far offsets are behind, asked of their leader.
    MeasureLag = 82, "measure_lag": MeasureLagRequest => MeasureLagResponse;
    /// Make partitions part of a transaction.
    JoinTransaction = 83, "join_transaction": JoinTransactionRequest => JoinTransactionResponse;
    /// Write the end of a transaction into partitions.
    WriteMarkers = 84, "write_markers": WriteMarkersRequest => WriteMarkersResponse;
    /// Make the connection that of a user.
    ActFor = 90, "act_for": ActForRequest => ActForResponse;
    /// Forward the connection to another broker.
    Relay = 91, "relay": RelayRequest => RelayResponse;
    /// Check that a node is reachable.
    ProbeAddress = 92, "probe_address": ProbeAddressRequest => ProbeAddressResponse;
    /// A broker's recent traffic, or a group's lag.
    DescribeHistory = 93, "describe_history": DescribeHistoryRequest => DescribeHistoryResponse;
    /// The status of a broker's backup.
    DescribeBucket = 94, "describe_bucket": DescribeBucketRequest => DescribeBucketResponse;
    /// Restore from the bucket.
    Restore = 95, "restore": RestoreRequest => RestoreResponse;
    /// Check, start, promote or delete a mirror.
    ChangeMirror = 96, "change_mirror": ChangeMirrorRequest => ChangeMirrorResponse;
    /// The status of all mirrors.
    DescribeMirrors = 97, "describe_mirrors": DescribeMirrorsRequest => DescribeMirrorsResponse;
    /// Compare a partition with its source.
    VerifyMirror = 98, "verify_mirror": VerifyMirrorRequest => VerifyMirrorResponse;
    /// How far a broker has copied.
    MirrorProgress = 99, "mirror_progress": MirrorProgressRequest => MirrorProgressResponse;
    /// Store a source's group offsets.
    MirrorOffsets = 100, "mirror_offsets": MirrorOffsetsRequest => MirrorOffsetsResponse;
    /// Read or change the schema registry.
    Registry = 101, "registry": RegistryRequest => RegistryResponse;
    /// Read or change the schema registry at its coordinator.
    RegistryStore = 102, "registry_store": RegistryStoreRequest => RegistryResponse;
    /// Start, join or leave a share group.
    QueueHeartbeat = 110, "queue_heartbeat": QueueHeartbeatRequest => QueueHeartbeatResponse;
    /// Acquire records of a share group.
    QueueFetch = 111, "queue_fetch": QueueFetchRequest => QueueFetchResponse;
    /// Accept, release, reject or renew acquired records.
    QueueAcknowledge = 112, "queue_acknowledge":
        QueueAcknowledgeRequest => QueueAcknowledgeResponse;
    /// Read or change a share group's settings.
    QueueSettings = 113, "queue_settings": QueueSettingsRequest => QueueSettingsResponse;
    /// A share group's records by state.
    DescribeQueue = 114, "describe_queue": DescribeQueueRequest => DescribeQueueResponse;
    /// List a share group's unfinished records.
    ListQueueRecords = 115, "list_queue_records":
        ListQueueRecordsRequest => ListQueueRecordsResponse;
    /// Requeue or skip records.
    ChangeQueueRecords = 116, "change_queue_records":
        ChangeQueueRecordsRequest => ChangeQueueRecordsResponse;
    /// Store how far dead letters were redriven.
    CommitRedrive = 117, "commit_redrive": CommitRedriveRequest => CommitRedriveResponse;
    /// Take over a share group's progress.
    OpenQueue = 118, "open_queue": OpenQueueRequest => OpenQueueResponse;
    /// Store the progress of share groups.
    WriteQueues = 119, "write_queues": WriteQueuesRequest => WriteQueuesResponse;
    /// The state of share groups at their partitions' leader.
    MeasureQueues = 120, "measure_queues": MeasureQueuesRequest => MeasureQueuesResponse;
    /// The state of a broker's own replicas.
    DescribeLogs = 121, "describe_logs": DescribeLogsRequest => DescribeLogsResponse;
    /// Apply a deletion before an election.
    RaiseLogStarts = 122, "raise_log_starts": RaiseLogStartsRequest => RaiseLogStartsResponse;
    /// Compare the logs of replicas.
    PlanElections = 123, "plan_elections": PlanElectionsRequest => PlanElectionsResponse;
    /// Raise the cluster's feature level.
    RaiseLevel = 124, "raise_level": RaiseLevelRequest => RaiseLevelResponse;
    /// Unrepaired corruption on a broker.
    DescribeDamage = 126, "describe_damage": DescribeDamageRequest => DescribeDamageResponse;
    /// Read or verify a range of any replica.
    ReadReplica = 128, "read_replica": ReadReplicaRequest => ReadReplicaResponse;
    /// Tell a node from copies of it.
    DescribeNode = 130, "describe_node": DescribeNodeRequest => DescribeNodeResponse;
    /// How far a broker's partitions are backed up.
    BackupProgress = 131, "backup_progress": BackupProgressRequest => BackupProgressResponse;
    // 132 must stay unknown: a leader of 0.5.0 sends it, and falls back when it is refused.
    /// Store a share group's restored progress.
    RestoreQueue = 133, "restore_queue": RestoreQueueRequest => RestoreQueueResponse;
    /// The group offsets in a mirror's topics.
    ListMirrorOffsets = 134, "list_mirror_offsets":
        ListMirrorOffsetsRequest => ListMirrorOffsetsResponse;
    /// The stored progress of share groups.
    ExportQueues = 137, "export_queues": ExportQueuesRequest => ExportQueuesResponse;
    /// Store a source's progress of a share group.
    MirrorQueues = 138, "mirror_queues": MirrorQueuesRequest => MirrorQueuesResponse;
    /// Name the client behind a gateway.
    DeclareActor = 139, "declare_actor": DeclareActorRequest => DeclareActorResponse;
    /// Search the audit log.
    SearchAudit = 140, "search_audit": SearchAuditRequest => SearchAuditResponse;
    /// Flush, append or read audit events.
    AuditStore = 141, "audit_store": AuditStoreRequest => AuditStoreResponse;
    /// Read or change the defaults of topic settings.
    TopicDefaults = 142, "topic_defaults": TopicDefaultsRequest => TopicDefaultsResponse;
    /// Store which dead letters were redriven.
    MarkRedriven = 144, "mark_redriven": MarkRedrivenRequest => MarkRedrivenResponse;
    /// The disk space of a broker, and the size and traffic of its replicas.
    ReportLoad = 150, "report_load": ReportLoadRequest => ReportLoadResponse;
    /// The moves that would balance the cluster, with their reasons.
    PlanBalance = 151, "plan_balance": PlanBalanceRequest => PlanBalanceResponse;
    /// Configure or describe the continuous balancer.
    Balancer = 152, "balancer": BalancerRequest => BalancerResponse;
    /// The verdict on the whole cluster, with its reasons.
    DescribeHealth = 153, "describe_health": DescribeHealthRequest => DescribeHealthResponse;
    /// A node's disk, clock and findings about itself.
    NodeStatus = 154, "node_status": NodeStatusRequest => NodeStatusResponse;
    /// Note the ends of all logs at one moment.
    ConsistentCut = 155, "consistent_cut": ConsistentCutRequest => ConsistentCutResponse;
    /// The total lag of many groups.
    SummarizeGroups = 156, "summarize_groups": SummarizeGroupsRequest => SummarizeGroupsResponse;
    /// The tasks of a Streams group, and why it is not ready.
    DescribeTasks = 157, "describe_tasks": DescribeTasksRequest => DescribeTasksResponse;
    /// Whether the caller has a right.
    CheckRight = 158, "check_right": CheckRightRequest => CheckRightResponse;
    /// Keep the feature level from rising by itself.
    PinLevel = 159, "pin_level": PinLevelRequest => PinLevelResponse;
    /// Log in with an OAuth token.
    AuthenticateToken = 160, "authenticate_token": AuthenticateTokenRequest => AuthenticateTokenResponse;
    /// The settings that topics or groups set themselves.
    ListSettings = 161, "list_settings": ListSettingsRequest => ListSettingsResponse;
    /// Whether settings, users, ACLs and quotas are valid.
    CheckDefinitions = 162, "check_definitions": CheckDefinitionsRequest => CheckDefinitionsResponse;
    /// Whether a quota has recently slowed some consumers down.
    DescribeThrottling = 163, "describe_throttling":
        DescribeThrottlingRequest => DescribeThrottlingResponse;
    /// Change a password, and keep the old one for a while.
    RotatePassword = 164, "rotate_password": RotatePasswordRequest => RotatePasswordResponse;
}
