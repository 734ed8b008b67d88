//! This node's controller: a thread that owns the state machine, and a handle for other threads.
//!
//! The thread drains its queue into the state machine, has the quorum persist and send the result
//! with one fsync, and executes the effects. It makes no decisions itself.

mod keepalive;
mod runner;
pub mod voter;

use std::{
    fmt,
    sync::{
        Arc,
        mpsc::{SyncSender, TrySendError},
    },
};

use bytes::Bytes;
use tidemark_controller::{
    Answer, Command, FeatureLevel, Image, NodeSupport, QuorumStatus, Submission, Succession,
    VoterChange,
};
use tidemark_protocol::{
    ErrorCode, Failure, NodeId,
    messages::{HeartbeatRequest, HeartbeatResponse, VoterId},
};
use tidemark_runtime::tasks::Shutdown;
use tokio::sync::{oneshot, watch};

pub use self::runner::{Outlets, Runner, RunnerConfig};
use crate::metadata_exchange::MetadataUpdate;

/// Most waiting messages. Beyond it commands are refused as overloaded, and quorum messages are
/// dropped.
const INBOX_MAX: usize = 4_096;
/// Connection number of the broker in the same process. It never closes.
pub const LOCAL_CONNECTION: u64 = 0;

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    pub answer: Answer,
    /// A node that has applied the metadata up to this index (exclusive) sees the effect of the
    /// command.
    pub metadata_index: u64,
}

/// Publishes an image unless a newer one is published already. Metadata only moves forward,
/// whatever its source.
pub(crate) fn publish(images: &watch::Sender<Arc<Image>>, image: Arc<Image>) {
    images.send_if_modified(|shown| {
        let is_newer = image.metadata_index() > shown.metadata_index();
        if is_newer {
            *shown = image;
        }
        is_newer
    });
}

/// A message for the thread. `sender` is the highest feature level that the sending node supports.
pub(super) enum Message {
    Command {
        sender: FeatureLevel,
        command: Command,
        reply: oneshot::Sender<Result<Committed, Failure>>,
    },
    Propose {
        submission: Submission,
        reply: oneshot::Sender<Result<(), Failure>>,
    },
    Heartbeat {
        sender: FeatureLevel,
        connection: u64,
        request: HeartbeatRequest,
        reply: oneshot::Sender<Result<HeartbeatResponse, Failure>>,
    },
    ConnectionClosed {
        connection: u64,
    },
    FromPeer {
        sender: FeatureLevel,
        from: VoterId,
        message: Bytes,
    },
    PeerLost {
        node: NodeId,
    },
    Followed {
        from_index: u64,
        previous_term: u64,
        reply: oneshot::Sender<MetadataUpdate>,
    },
    Status {
        reply: oneshot::Sender<QuorumStatus>,
    },
    FeatureSupport {
        reply: oneshot::Sender<Result<Vec<NodeSupport>, Failure>>,
    },
    ChangeVoters {
        change: VoterChange,
        reply: oneshot::Sender<()>,
    },
    TransferLeadership {
        to: Option<NodeId>,
        reply: oneshot::Sender<()>,
    },
    Close,
}

/// Sends messages to the controller of this node. Cheap to clone.
#[derive(Clone)]
pub struct ControllerHandle {
    /// The messages are boxed, because the channel allocates the memory for all its slots at once.
    inbox: SyncSender<Box<Message>>,
    images: watch::Receiver<Arc<Image>>,
    leader: watch::Receiver<Option<NodeId>>,
    voter: watch::Receiver<VoterId>,
    successions: watch::Receiver<Vec<Succession>>,
    /// The highest feature level that this node supports.
    pub level: FeatureLevel,
    /// Started when the controller learns that a forced recovery has replaced its quorum.
    pub superseded: Shutdown,
    /// Started when the controller learns that its quorum has lost committed entries.
    pub diverged: Shutdown,
}

impl fmt::Debug for ControllerHandle {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ControllerHandle")
            .field("leader", &*self.leader.borrow())
            .finish_non_exhaustive()
    }
}

impl ControllerHandle {
    /// The committed metadata, as it changes.
    pub fn images(&self) -> watch::Receiver<Arc<Image>> {
        self.images.clone()
    }

    /// The active controller, as far as this node knows.
    pub fn leader(&self) -> watch::Receiver<Option<NodeId>> {
        self.leader.clone()
    }

    /// Each batch of handovers that the active controller wants. It repeats those that are not made.
    pub fn successions(&self) -> watch::Receiver<Vec<Succession>> {
        self.successions.clone()
    }

    /// This node's id in the quorum. It changes when the node loses its metadata.
    pub fn voter(&self) -> VoterId {
        *self.voter.borrow()
    }

    /// Executes a command, if this is the active controller.
    pub async fn command(
        &self,
        sender: FeatureLevel,
        command: Command,
    ) -> Result<Committed, Failure> {
        let decision = self.submit(|reply| Message::Command { sender, command, reply })?;
        // The command may be in the log.
        decision.await.map_err(|_dropped| Failure { code: ErrorCode::Timeout, ..closed() })?
    }

    /// Proposes a submission that is not a command, if this is the active controller. Does not wait
    /// for the commit.
    pub async fn propose(&self, submission: Submission) -> Result<(), Failure> {
        self.ask(|reply| Message::Propose { submission, reply }).await?
    }

    /// Handles a broker's heartbeat, which arrived on `connection`.
    pub async fn heartbeat(
        &self,
        sender: FeatureLevel,
        connection: u64,
        request: HeartbeatRequest,
    ) -> Result<HeartbeatResponse, Failure> {
        self.ask(|reply| Message::Heartbeat { sender, connection, request, reply }).await?
    }

    /// Reports that a connection with heartbeats has closed.
    pub fn connection_closed(&self, connection: u64) {
        self.tell(Message::ConnectionClosed { connection });
    }

    /// Handles a message from another controller.
    pub fn quorum_message(&self, sender: FeatureLevel, from: VoterId, message: Bytes) {
        self.tell(Message::FromPeer { sender, from, message });
    }

    /// Reports that the connection to a node was lost.
    pub fn peer_lost(&self, node: NodeId) {
        self.tell(Message::PeerLost { node });
    }

    /// Committed entries from an index on, or the newest snapshot.
    pub async fn followed(
        &self,
        from_index: u64,
        previous_term: u64,
    ) -> Result<MetadataUpdate, Failure> {
        self.ask(|reply| Message::Followed { from_index, previous_term, reply }).await
    }

    pub async fn status(&self) -> Result<QuorumStatus, Failure> {
        self.ask(|reply| Message::Status { reply }).await
    }

    /// The feature level that each node supports, if this is the active controller.
    pub async fn feature_support(&self) -> Result<Vec<NodeSupport>, Failure> {
        self.ask(|reply| Message::FeatureSupport { reply }).await?
    }

    /// Begins a change of the quorum. [`ControllerHandle::status`] shows its progress.
    pub async fn change_voters(&self, change: VoterChange) -> Result<(), Failure> {
        self.ask(|reply| Message::ChangeVoters { change, reply }).await
    }

    /// Asks that controller, or else any other, to take over. Answers when the request was sent.
    pub async fn transfer_leadership(&self, to: Option<NodeId>) -> Result<(), Failure> {
        self.ask(|reply| Message::TransferLeadership { to, reply }).await
    }

    /// Ends the thread after all earlier messages. May wait for room in the inbox.
    pub fn close(&self) {
        // An error means that the thread has ended already.
        drop(self.inbox.send(Box::new(Message::Close)));
    }

    async fn ask<T>(
        &self,
        message: impl FnOnce(oneshot::Sender<T>) -> Message,
    ) -> Result<T, Failure> {
        self.submit(message)?.await.map_err(|_dropped| closed())
    }

    fn submit<T>(
        &self,
        message: impl FnOnce(oneshot::Sender<T>) -> Message,
    ) -> Result<oneshot::Receiver<T>, Failure> {
        let (reply, answer) = oneshot::channel();
        match self.inbox.try_send(Box::new(message(reply))) {
            Ok(()) => Ok(answer),
            Err(TrySendError::Full(_)) => {
                let text = format!("the controller's queue is full ({INBOX_MAX} messages)");
                Err(Failure::new(ErrorCode::Overloaded, text))
            }
            Err(TrySendError::Disconnected(_)) => Err(closed()),
        }
    }

    fn tell(&self, message: Message) {
        if let Err(TrySendError::Full(_)) = self.inbox.try_send(Box::new(message)) {
            tracing::warn!("dropped a message to the controller: its queue is full");
        }
    }
}

fn closed() -> Failure {
    Failure::new(ErrorCode::NotReady, "the controller is closed: the node is stopping")
}

/// A controller without a thread: the test answers its commands.
#[cfg(test)]
pub(crate) mod testing {
    use std::sync::mpsc::{Receiver, sync_channel};

    use super::*;

    /// Commands, with the channels for their answers.
    pub(crate) struct Inbox(Receiver<Box<Message>>);

    impl Inbox {
        pub(crate) fn next(&self) -> (Command, oneshot::Sender<Result<Committed, Failure>>) {
            match *self.0.recv().unwrap() {
                Message::Command { command, reply, .. } => (command, reply),
                _ => panic!("not a command"),
            }
        }
    }

    pub(crate) fn controller(leader: watch::Receiver<Option<NodeId>>) -> (ControllerHandle, Inbox) {
        let (inbox, taken) = sync_channel(1);
        let images = watch::channel(Arc::default()).1;
        let (level, superseded, diverged) =
            (FeatureLevel::LATEST, Shutdown::new(), Shutdown::new());
        let directory = tidemark_protocol::DirectoryId([1; 16]);
        let voter = watch::channel(VoterId { node: 1, directory }).1;
        (
            ControllerHandle {
                inbox,
                images,
                leader,
                voter,
                successions: watch::channel(Vec::new()).1,
                level,
                superseded,
                diverged,
            },
            Inbox(taken),
        )
    }
}
