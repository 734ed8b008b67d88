//! The interface between the controller, which decides, and the quorum, which replicates decisions.
//!
//! One entry of the quorum's log is one decision: its records are committed together or not at all.
//! Entries have consecutive indexes from 0 on. The first entry of a leader's term and changes of
//! voters have no records; they are delivered as well, so that the index of an image equals the
//! number of applied entries.

mod config;
mod corruption;
mod entry;
mod generation;
mod membership;
mod raft;
mod snapshots;
mod store;
pub mod testing;
mod transfer;
mod vote_file;
mod wal;
mod wire;

use bytes::Bytes;
use tidemark_protocol::{NodeId, messages::VoterId};

pub use self::{
    config::QuorumConfig,
    generation::Superseded,
    membership::CONTROLLERS_MAX,
    raft::{Diverged, RaftQuorum, RecoveryPlan},
    wal::METADATA_TOPIC_ID,
    wire::MESSAGE_BYTES_MAX,
};
use crate::{
    image::Image,
    record::{LogEntry, Record},
};

/// The cause of an error in the layers below.
type Boxed = Box<dyn std::error::Error + Send + Sync>;

/// A replicated log of decisions. One thread owns it, and time and messages are arguments: it has
/// no clock and no sockets. [`Quorum::step`] and [`Quorum::snapshot`] may block on its disk.
pub trait Quorum {
    /// Appends one decision to this leader's log; after an error, none of it. It is neither flushed
    /// nor sent before the next [`QuorumEvent::Flush`], so that several decisions share one flush.
    ///
    /// Returns the entry's id. [`QuorumAction::Committed`] with the same index and term says that
    /// it is committed. An entry with the same index and another term, or
    /// [`QuorumAction::Restored`] beyond the index, means that it is lost.
    fn propose(&mut self, entry: &LogEntry) -> Result<EntryId, ProposeError>;

    /// Handles one event and appends the actions that it requires, in order.
    fn step(&mut self, now_ms: u64, event: QuorumEvent, actions: &mut Vec<QuorumAction>);

    fn status(&self) -> QuorumStatus;

    /// Whether the log has grown so long that a snapshot is due.
    fn wants_snapshot(&self) -> bool;

    /// Stores the image and deletes entries that the snapshot replaces. The image must have applied
    /// exactly the entries delivered so far. An error loses nothing: the log stays.
    fn snapshot(&mut self, image: &Image) -> Result<(), QuorumError>;

    /// The term of the entry before `index`. `None`: a snapshot has replaced it.
    fn term_before(&self, index: u64) -> Option<u64>;

    /// The newest snapshot, if there is one.
    fn latest_snapshot(&self) -> Option<LatestSnapshot>;
}

/// Input of a quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QuorumEvent {
    /// Time has passed. Send it every [`QuorumConfig::tick_ms`].
    Tick,
    /// A message from another controller's [`QuorumAction::Send`]. Invalid bytes are refused.
    Received { from: VoterId, message: Bytes },
    /// The connection to a node closed. Leads to an election sooner than mere silence.
    PeerLost { node: NodeId },
    /// Persists and sends all proposed entries.
    Flush,
    /// Adds or removes a controller. [`QuorumStatus::voters`] shows the outcome.
    ChangeVoters(VoterChange),
    /// Hands leadership to the given node or, without one, to any that has caught up.
    TransferLeadership { to: Option<NodeId> },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoterChange {
    /// The controller first catches up as a learner, then votes.
    Add(VoterId),
    Remove(VoterId),
}

/// Output of a quorum.
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "a restored image is rare, and actions are not stored"
)]
pub enum QuorumAction {
    Send {
        to: VoterId,
        message: Bytes,
        /// Whether the message only shows that this node is alive. Repeating it while this thread
        /// waits for its disk prevents needless elections.
        is_sign_of_life: bool,
    },
    /// An entry is committed. After a start, delivery continues after the recovered image.
    Committed(Committed),
    /// A leader's snapshot replaces everything applied so far. The image contains its metadata
    /// index.
    Restored { image: Image },
    /// The leader changed, as far as this node knows. A new leader gets this before its first
    /// entry, which it writes with the next event: send a [`QuorumEvent::Flush`] at once.
    Role { term: u64, leader: Option<NodeId>, is_leader: bool },
    /// The disk failed. Final until a restart; later proposals are refused with
    /// [`ProposeError::Failed`].
    Failed { error: QuorumError },
}

/// A committed entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    pub index: u64,
    pub term: u64,
    /// Empty for the first entry of a term and for changes of voters.
    pub records: Vec<Record>,
}

/// Identifies an entry: no two have the same index and term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId {
    pub index: u64,
    pub term: u64,
}

/// A snapshot for followers of the metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LatestSnapshot {
    /// Metadata index of the image: the exclusive end of the entries that the snapshot replaces.
    pub index: u64,
    /// Term of the last of these entries.
    pub term: u64,
    /// See [`Image::from_snapshot`].
    pub bytes: Bytes,
}

/// State of a quorum, for operators and for heartbeats.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumStatus {
    pub me: VoterId,
    pub term: u64,
    /// As far as this node knows; `None` after a failure.
    pub leader: Option<NodeId>,
    pub is_leader: bool,
    /// The disk failed, so that this node takes no part in the quorum.
    pub has_failed: bool,
    /// Exclusive end of the committed entries.
    pub committed_index: u64,
    /// Exclusive end of this node's log.
    pub log_end_index: u64,
    pub voters: Vec<VoterStatus>,
    /// Controllers that are catching up and will vote then.
    pub learners: Vec<VoterStatus>,
}

/// One controller, as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoterStatus {
    pub id: VoterId,
    /// Exclusive end of its log; `None` if this node does not lead and cannot know.
    pub log_end_index: Option<u64>,
    /// Whether the leader is this controller, or has heard from it within an election timeout;
    /// `false` if this node does not lead.
    pub is_alive: bool,
}

/// Why an entry was not proposed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    #[error("this controller does not lead the quorum")]
    NotLeader,
    #[error(
        "the change takes {bytes} bytes in the metadata log, but the limit is {bytes_max}; split \
         the request"
    )]
    TooLarge { bytes: usize, bytes_max: usize },
    /// Retry when there is space.
    #[error("the controller's disk is full, so nothing was changed; free space and retry")]
    Full,
    /// Final until a restart.
    #[error("the metadata log failed, restart the controller: {0}")]
    Failed(String),
}

/// A failed operation of the quorum.
#[derive(Debug, thiserror::Error)]
#[error("cannot {attempt}: {source}")]
pub struct QuorumError {
    /// The operation, as an infinitive: "open the metadata in /data".
    pub attempt: String,
    pub source: Box<dyn std::error::Error + Send + Sync>,
}

impl QuorumError {
    pub fn new(
        attempt: impl Into<String>,
        source: impl Into<Box<dyn std::error::Error + Send + Sync>>,
    ) -> Self {
        Self { attempt: attempt.into(), source: source.into() }
    }
}
