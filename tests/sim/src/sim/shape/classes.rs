//! The classes of random faults.

/// A class of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultClass {
    /// The process is killed, and the page cache survives.
    Crash,
    /// The process is killed in the middle of a disk operation.
    CrashMidway,
    PowerLoss,
    /// Several nodes lose power at once.
    PowerLossOfMany,
    CleanRestart,
    FsyncError,
    BitRot,
    FullDisk,
    SlowDisk,
    BrokenConnection,
    /// Links cut between groups of nodes, in both directions.
    Partition,
    /// Links cut in one direction.
    OneWayCut,
    Pause,
    MetadataLag,
    Reassignment,
    WipedDisk,
    RecreatedTopic,
    Settings,
    Leadership,
    /// A leader is replaced and leads again, so quickly that nothing is written meanwhile.
    LeadershipReturns,
    /// Bits of record batches flip in transit, and TCP does not notice.
    Corruption,
    /// A leader's ISR change reaches the controller long after its retry.
    LateChange,
    /// A leader's response to a follower arrives only after that follower has led in between, and
    /// the leader leads again.
    LateResponse,
    /// ACLs change, often together with a leader.
    Rules,
    /// A node is upgraded or downgraded, and a broker asks for a higher feature level.
    Release,
    /// A controller loses power just after it has voted.
    PowerLossAtVote,
    /// All controllers lose power just after a commit.
    PowerLossAtCommit,
    /// Two replicas alternate as leader, and neither receives the other's records.
    AlternatingLeaders,
    /// A follower is fenced and comes back while its leader gets no metadata.
    UnseenAbsence,
    /// A coordinator is killed, and its markers arrive after those of its successor.
    LateMarker,
    /// A transactional producer is paused until its id has been taken over and has expired.
    ForgottenId,
    /// The page cache is evicted under a running broker, often with corruption on a leader's disk.
    Eviction,
    /// Nodes restart with other IP addresses, and DNS lags behind.
    AddressChange,
    /// A node is killed in the middle of its next journal commit or segment fsync.
    TornFlush,
    /// The cluster-wide topic defaults change, and nodes restart with other `topic_defaults`.
    TopicDefaults,
    /// Continuous balancing runs, topics prefer racks, and whole racks fail.
    Placement,
    /// For a few seconds, a disk fails renames, deletions or directory fsyncs.
    RefusedOperations,
    /// A topic gets another `cleanup_policy`.
    CleanupPolicy,
}

impl FaultClass {
    /// The basic classes, each of which is enabled in half of all seeds. The others are drawn from
    /// a separate random source, so that adding one does not change existing seeds.
    pub const ALL: &[Self] = &[
        Self::Crash,
        Self::CrashMidway,
        Self::PowerLoss,
        Self::PowerLossOfMany,
        Self::CleanRestart,
        Self::FsyncError,
        Self::BitRot,
        Self::FullDisk,
        Self::SlowDisk,
        Self::BrokenConnection,
        Self::Partition,
        Self::OneWayCut,
        Self::Pause,
        Self::MetadataLag,
        Self::Reassignment,
        Self::WipedDisk,
        Self::RecreatedTopic,
        Self::Settings,
        Self::Leadership,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Crash => "crash",
            Self::CrashMidway => "crash midway",
            Self::PowerLoss => "power loss",
            Self::PowerLossOfMany => "power loss of many",
            Self::CleanRestart => "clean restart",
            Self::FsyncError => "fsync error",
            Self::BitRot => "bit rot",
            Self::FullDisk => "full disk",
            Self::SlowDisk => "slow disk",
            Self::BrokenConnection => "broken connection",
            Self::Partition => "partition",
            Self::OneWayCut => "one-way cut",
            Self::Pause => "pause",
            Self::MetadataLag => "metadata lag",
            Self::Reassignment => "reassignment",
            Self::WipedDisk => "wiped disk",
            Self::RecreatedTopic => "recreated topic",
            Self::Settings => "settings changed",
            Self::Leadership => "leadership moved",
            Self::LeadershipReturns => "leadership there and back",
            Self::Corruption => "corruption in transit",
            Self::LateChange => "late ISR change",
            Self::LateResponse => "late response of a leader",
            Self::Release => "release changed",
            Self::Rules => "ACLs changed",
            Self::TopicDefaults => "topic defaults",
            Self::Placement => "placement",
            Self::RefusedOperations => "disk refuses operations",
            Self::CleanupPolicy => "cleanup policy changed",
            Self::PowerLossAtVote => "power loss at a vote",
            Self::PowerLossAtCommit => "power loss at a commit",
            Self::AlternatingLeaders => "leaders in turns",
            Self::UnseenAbsence => "absence that the leader does not see",
            Self::LateMarker => "late marker",
            Self::ForgottenId => "forgotten id",
            Self::AddressChange => "address change",
            Self::TornFlush => "torn flush",
            Self::Eviction => "page cache evicted",
        }
    }
}
