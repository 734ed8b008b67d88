//! The numbers, names and response types of the native APIs. `docs/protocol.md` lists all APIs,
//! including those that are newer than these two tables.

use serde::{Serialize, de::DeserializeOwned};

use crate::{api, messages};

/// Declares a released subset of [`api::Api`], and the trait of its request types.
macro_rules! released_apis {
    ($(#[$attribute:meta])+ $table:ident, $trait:ident; $($name:ident: $($request:ident)+,)+) => {
        $(#[$attribute])+
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $table {
            $($(#[doc = concat!("See [`crate::messages::", stringify!($request), "`].")])+ $name,)+
        }

        impl $table {
            /// Every API, in numeric order.
            pub const ALL: &[Self] = &[$(Self::$name,)+];

            /// The number in the frame.
            pub const fn number(self) -> u16 { self.to_current().number() }

            /// The API of that number, if there is one.
            pub const fn from_number(number: u16) -> Option<Self> {
                match api::Api::from_number(number) {
                    $(Some(api::Api::$name) => Some(Self::$name),)+
                    _ => None,
                }
            }

            /// The name for logs, metrics labels and documents.
            pub const fn name(self) -> &'static str { self.to_current().name() }

            const fn to_current(self) -> api::Api { match self { $(Self::$name => api::Api::$name,)+ } }
        }

        impl From<$table> for api::Api {
            fn from(released: $table) -> Self { released.to_current() }
        }

        /// A request header, with its API and the header of its response.
        pub trait $trait: Serialize + DeserializeOwned + Send + 'static {
            /// The API whose number the frame carries.
            const API: $table;
            /// What a successful response carries.
            type Response: Serialize + DeserializeOwned + Send + 'static;
        }

        $($(impl $trait for messages::$request {
            const API: $table = $table::$name;
            type Response = <Self as api::Request>::Response;
        })+)+
    };
}

released_apis! {
    /// The original APIs of the native protocol. Numbers never change their meaning.
    Api, Request;
    Produce: ProduceRequest,
    Fetch: FetchRequest RackFetchRequest,
    Subscribe: SubscribeRequest RackSubscribeRequest,
    ListOffsets: ListOffsetsRequest,
    DeleteRecords: DeleteRecordsRequest,
    Metadata: MetadataRequest PagedMetadataRequest,
    CreateTopic: CreateTopicRequest,
    DeleteTopic: DeleteTopicRequest,
    AlterTopic: AlterTopicRequest,
    AddPartitions: AddPartitionsRequest,
    DescribeTopic: DescribeTopicRequest PagedDescribeTopicRequest,
    FindCoordinator: FindCoordinatorRequest,
    GroupHeartbeat: GroupHeartbeatRequest,
    CommitOffsets: CommitOffsetsRequest,
    FetchOffsets: FetchOffsetsRequest,
    DeleteOffsets: DeleteOffsetsRequest,
    SeekGroup: SeekGroupRequest,
    UndoSeek: UndoSeekRequest,
    SeekHistory: SeekHistoryRequest,
    ListGroups: ListGroupsRequest,
    DescribeGroup: DescribeGroupRequest,
    DeleteGroup: DeleteGroupRequest,
    RemoveMember: RemoveMemberRequest,
    DescribeLag: DescribeLagRequest,
    DescribeBroker: DescribeBrokerRequest,
    DescribeLogDirs: DescribeLogDirsRequest PagedLogDirsRequest,
    DescribeQuorum: DescribeQuorumRequest QuorumWithLevelsRequest,
    ChangeQuorum: ChangeQuorumRequest,
    ChangeBroker: ChangeBrokerRequest,
    ReassignPartitions: ReassignPartitionsRequest,
    PlanMoves: PlanMovesRequest,
    ElectLeaders: ElectLeadersRequest,
    DescribeReplicas: DescribeReplicasRequest,
    InitProducerId: InitProducerIdRequest,
    EndTransaction: EndTransactionRequest,
    CommitTransactionalOffsets: CommitTransactionalOffsetsRequest,
    ListTransactions: ListTransactionsRequest,
    DescribeTransaction: DescribeTransactionRequest,
    AbortTransaction: AbortTransactionRequest,
    ListOpenTransactions: ListOpenTransactionsRequest,
    ChangeAccess: ChangeAccessRequest,
    DescribeAccess: DescribeAccessRequest,
    Authenticate: AuthenticateRequest,
    QuorumMessage: QuorumMessageRequest,
    QuorumHello: QuorumHelloRequest,
    ControllerCommand: ControllerCommandRequest,
    Heartbeat: HeartbeatRequest,
    FetchMetadata: FetchMetadataRequest PagedFetchMetadataRequest,
    Introduce: IntroduceRequest Introduction,
    Replicate: ReplicateRequest,
    ReplicaPositions: ReplicaPositionsRequest AwaitedPositionsRequest,
    MeasureLag: MeasureLagRequest,
    JoinTransaction: JoinTransactionRequest,
    WriteMarkers: WriteMarkersRequest,
}

released_apis! {
    /// Further APIs, which share the number space of [`Api`]. A node that predates one responds
    /// with [`crate::ErrorCode::UnsupportedApi`].
    #[non_exhaustive]
    AddedApi, AddedRequest;
    ActFor: ActForRequest,
    Relay: RelayRequest,
    ProbeAddress: ProbeAddressRequest,
    DescribeHistory: DescribeHistoryRequest,
    DescribeBucket: DescribeBucketRequest,
    Restore: RestoreRequest,
    ChangeMirror: ChangeMirrorRequest,
    DescribeMirrors: DescribeMirrorsRequest,
    VerifyMirror: VerifyMirrorRequest,
    MirrorProgress: MirrorProgressRequest,
    MirrorOffsets: MirrorOffsetsRequest,
    Registry: RegistryRequest,
    RegistryStore: RegistryStoreRequest,
    QueueHeartbeat: QueueHeartbeatRequest,
    QueueFetch: QueueFetchRequest,
    QueueAcknowledge: QueueAcknowledgeRequest,
    QueueSettings: QueueSettingsRequest,
    DescribeQueue: DescribeQueueRequest,
    ListQueueRecords: ListQueueRecordsRequest,
    ChangeQueueRecords: ChangeQueueRecordsRequest,
    CommitRedrive: CommitRedriveRequest,
    OpenQueue: OpenQueueRequest,
    WriteQueues: WriteQueuesRequest,
    MeasureQueues: MeasureQueuesRequest,
}
