//! Events and effects of the controller's state machine.

use std::sync::Arc;

use bytes::Bytes;
use tidemark_protocol::{
    BrokerId, Failure, LeaderEpoch, NodeId, TopicPartition,
    messages::{HeartbeatRequest, HeartbeatResponse, VoterId},
};

use crate::{
    command::{Answer, Command},
    image::Image,
    quorum::{Committed, QuorumEvent},
};

/// Identifies a request until it is answered; chosen by the sender of the event.
pub type Token = u64;
/// Identifies a connection; never reused.
pub type ConnectionId = u64;

/// Times that an operator can set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ControllerConfig {
    /// A broker without a heartbeat for this long is fenced.
    pub broker_session_timeout_ms: u64,
    /// How often leadership returns to preferred leaders.
    pub leader_balance_interval_ms: u64,
}

impl Default for ControllerConfig {
    fn default() -> Self {
        Self { broker_session_timeout_ms: 9_000, leader_balance_interval_ms: 30_000 }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ControllerEvent {
    /// For the quorum. [`QuorumEvent::Flush`] sends and persists all earlier decisions. Send it if
    /// [`super::ControllerMachine::wants_flush`] says so and no other event is waiting.
    Quorum(QuorumEvent),
    /// Leads to one [`ControllerEffect::Answer`].
    Command { token: Token, command: Command },
    /// Leads to one [`ControllerEffect::HeartbeatAnswer`].
    Heartbeat { token: Token, connection: ConnectionId, request: HeartbeatRequest },
    /// Fences brokers whose last heartbeat came over this connection.
    ConnectionClosed { connection: ConnectionId },
    /// Time has passed, for the quorum as well. Send it after the events that are waiting, because
    /// heartbeats among them extend sessions.
    Tick,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ControllerEffect {
    /// A message of the quorum.
    Send {
        to: VoterId,
        message: Bytes,
        /// See [`QuorumAction::Send`](crate::quorum::QuorumAction::Send).
        is_sign_of_life: bool,
    },
    /// The metadata has advanced to `image`. `entries` lead to it from the last published image;
    /// they are empty after a snapshot. Comes before the answers that depend on it.
    Published {
        image: Arc<Image>,
        entries: Vec<Committed>,
    },
    Answer {
        token: Token,
        outcome: Result<CommittedAnswer, Failure>,
    },
    HeartbeatAnswer {
        token: Token,
        outcome: Result<HeartbeatResponse, Failure>,
    },
    /// The leader of the quorum has changed, or this node has become the active controller.
    Role {
        term: u64,
        leader: Option<NodeId>,
        is_active: bool,
    },
    /// These partitions have a better leader than their present one, which is to hand over.
    HandOver(Vec<Succession>),
    /// An election for the operator's log.
    Audit(UncleanElection),
    /// The metadata log accepts no more entries. Final; the image can still be read.
    Failed {
        message: String,
    },
}

impl ControllerEffect {
    /// Turns an answer into a refusal; `None` for other effects.
    pub(super) fn into_refusal(self, failure: &Failure) -> Option<Self> {
        match self {
            Self::Answer { token, .. } => {
                Some(Self::Answer { token, outcome: Err(failure.clone()) })
            }
            Self::HeartbeatAnswer { token, .. } => {
                Some(Self::HeartbeatAnswer { token, outcome: Err(failure.clone()) })
            }
            _ => None,
        }
    }
}

/// A planned change of leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Succession {
    pub partition: TopicPartition,
    pub successor: BrokerId,
}

/// The answer to a command that was committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedAnswer {
    pub answer: Answer,
    /// Images with at least this metadata index contain the effect of the command.
    pub metadata_index: u64,
}

/// A partition was given a leader that may lack committed records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UncleanElection {
    pub topic: Arc<str>,
    pub id: TopicPartition,
    pub leader: BrokerId,
    pub leader_epoch: LeaderEpoch,
    /// The leader also was the last one, and the controller knows no replica with more records.
    pub is_last_leader: bool,
    /// Replicas that had every committed record, as far as the controller knew, but were not
    /// available.
    pub passed_over: Vec<BrokerId>,
}
