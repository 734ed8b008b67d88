//! Sends commands to the active controller, on this node or another.
//!
//! A failed command is retried against the current active controller until its deadline. An earlier
//! attempt may have succeeded, so every command is idempotent.

use std::{fmt, sync::Arc, time::Duration};

use tidemark_controller::{Answer, Command, FeatureLevel, Image, Submission};
use tidemark_protocol::{
    ErrorCode, Failure, NodeId,
    api::Request,
    messages::{ControllerCommandRequest, ControllerCommandResponse},
    quantity::millis,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout, timeout_at},
};

use crate::{
    attempts::Attempts,
    controller::{Committed, ControllerHandle},
    peer::Peer,
    peers::Peers,
};

/// How a controller of any version begins its error for a submission that it does not know.
pub const UNDECODABLE: &str = "the command cannot be decoded";

/// The client of the active controller. Cheap to clone.
#[derive(Clone)]
pub struct ControllerClient {
    pub(super) me: NodeId,
    local: Option<ControllerHandle>,
    peers: Peers,
    leader: watch::Receiver<Option<NodeId>>,
}

impl fmt::Debug for ControllerClient {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ControllerClient").field("leader", &self.leader()).finish_non_exhaustive()
    }
}

impl ControllerClient {
    /// `leader`: the active controller, as far as this node knows.
    pub fn new(
        me: NodeId,
        local: Option<ControllerHandle>,
        peers: Peers,
        leader: watch::Receiver<Option<NodeId>>,
    ) -> Self {
        Self { me, local, peers, leader }
    }

    /// The active controller, if it is known.
    pub fn leader(&self) -> Option<NodeId> {
        *self.leader.borrow()
    }

    pub fn leader_changes(&self) -> watch::Receiver<Option<NodeId>> {
        self.leader.clone()
    }

    /// The controller of this node, if it has one.
    pub fn local(&self) -> Option<&ControllerHandle> {
        self.local.as_ref()
    }

    pub fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Executes a command within `wait`.
    pub async fn command(
        &self,
        mut command: Command,
        wait: Duration,
    ) -> Result<Committed, Failure> {
        let began = Instant::now();
        let mut attempts = Attempts::new(millis(wait));
        loop {
            let known = self.known_leader(began + wait).await;
            let leader = known.map_err(|failure| attempts.outcome(failure))?;
            let timeout_ms = attempts.timeout_ms(millis(began.elapsed()));
            let failure = match self.attempt(leader, &command, timeout_ms).await {
                Ok(committed) => return Ok(committed),
                Err(failure) => failure,
            };
            let Some(pause_ms) = attempts.retry_in_ms(self.me, millis(began.elapsed()), &failure)
            else {
                return Err(attempts.outcome(failure));
            };
            command.mark_repeated();
            tracing::debug!(leader, %failure, "a command is tried again");
            let mut leader_changes = self.leader_changes();
            leader_changes.mark_unchanged();
            tokio::select! {
                biased;
                () = sleep(Duration::from_millis(pause_ms)) => {}
                Ok(()) = leader_changes.changed() => {}
            }
        }
    }

    /// Submits a request that is not a [`Command`], and waits until `images` shows its effect.
    pub async fn submit_until(
        &self,
        submission: &Submission,
        mut images: watch::Receiver<Arc<Image>>,
        is_done: impl Fn(&Image) -> bool,
        wait: Duration,
    ) -> Result<(), Failure> {
        let began = Instant::now();
        let mut attempts = Attempts::new(millis(wait));
        while !is_done(&images.borrow()) {
            let known = self.known_leader(began + wait).await;
            let leader = known.map_err(|failure| attempts.outcome(failure))?;
            let attempt = async {
                match self.local.as_ref().filter(|_| leader == self.me) {
                    Some(local) => local.propose(submission.clone()).await?,
                    None => drop(self.submit(leader, submission, wait).await?),
                }
                let done = images.wait_for(|image| is_done(image)).await;
                done.map(drop).map_err(|_closed| Failure { code: ErrorCode::Timeout, ..stopping() })
            };
            let limit = Duration::from_millis(attempts.timeout_ms(millis(began.elapsed())));
            let outcome = timeout(limit, attempt).await.unwrap_or_else(|_| Err(undecided()));
            if let Err(failure) = outcome {
                match attempts.retry_in_ms(self.me, millis(began.elapsed()), &failure) {
                    Some(pause_ms) => sleep(Duration::from_millis(pause_ms)).await,
                    None => return Err(attempts.outcome(failure)),
                }
            }
        }
        Ok(())
    }

    async fn known_leader(&self, deadline: Instant) -> Result<NodeId, Failure> {
        let mut leader = self.leader_changes();
        let known = timeout_at(deadline, leader.wait_for(Option::is_some)).await;
        match known {
            Ok(Ok(leader)) => Ok(leader.expect("waited for")),
            Ok(Err(_closed)) => Err(stopping()),
            Err(_elapsed) => {
                let message = "no active controller: no majority of controllers is reachable";
                Err(Failure::new(ErrorCode::NotController, message))
            }
        }
    }

    async fn attempt(
        &self,
        leader: NodeId,
        command: &Command,
        timeout_ms: u64,
    ) -> Result<Committed, Failure> {
        let wait = Duration::from_millis(timeout_ms);
        if leader == self.me
            && let Some(local) = &self.local
        {
            let deciding = local.command(local.level, command.clone());
            return timeout(wait, deciding).await.unwrap_or_else(|_elapsed| Err(undecided()));
        }
        let response = self.submit(leader, &Submission::Command(command.clone()), wait).await?;
        let ControllerCommandResponse { answer, metadata_index } = response;
        let answer = Answer::decode(&answer).map_err(|error| {
            let message = format!("cannot decode the controller's response: {error}");
            Failure::new(ErrorCode::Internal, message)
        })?;
        Ok(Committed { answer, metadata_index })
    }

    /// Sends a submission to the active controller on another node.
    async fn submit(
        &self,
        leader: NodeId,
        submission: &Submission,
        wait: Duration,
    ) -> Result<ControllerCommandResponse, Failure> {
        let timeout_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
        let request = ControllerCommandRequest { command: submission.encode(), timeout_ms };
        let api = ControllerCommandRequest::API.number();
        let peer = self.peers.connection_for(leader, api).await?;
        match peer.ask(&request, wait).await {
            Ok((response, _payload)) => Ok(response),
            Err(failure) if failure.message.contains(UNDECODABLE) => {
                let level = submission.controller_level();
                let message = format!(
                    "the active controller, node {leader}, does not support feature level {level}; upgrade all nodes first"
                );
                Err(Failure::new(ErrorCode::InvalidRequest, message))
            }
            Err(failure) if self.may_be_abandoned(&failure, &peer) => {
                Err(Failure { code: ErrorCode::Timeout, ..failure })
            }
            Err(failure) => Err(failure),
        }
    }

    /// Whether the controller may have accepted a submission, although the error says otherwise.
    fn may_be_abandoned(&self, failure: &Failure, peer: &Peer) -> bool {
        match failure.code {
            ErrorCode::NotReady => peer.is_closed(),
            // A controller of 0.5.0 says this too when it is deposed with the command in its log.
            ErrorCode::NotController => {
                self.peers.addresses().images.borrow().feature_level() < FeatureLevel::V6
            }
            _ => false,
        }
    }
}

fn stopping() -> Failure {
    Failure::new(ErrorCode::NotReady, "the broker is stopping")
}

fn undecided() -> Failure {
    Failure::new(ErrorCode::Timeout, "timed out waiting for the controller")
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, thread};

    use tidemark_controller::DeleteTopic;
    use tidemark_protocol::{TopicId, messages::DeleteTopicResponse};
    use tidemark_runtime::tasks::{Shutdown, Tasks};

    use super::*;
    use crate::{addresses::Addresses, controller::testing};

    /// The former controller may have decided, and lost its leadership before it could answer.
    #[tokio::test]
    async fn what_may_have_been_done_is_tried_again_and_says_so() {
        let (_leader, leader) = watch::channel(Some(1));
        let (local, inbox) = testing::controller(leader.clone());
        let addresses = Addresses::new(BTreeMap::<NodeId, String>::new(), local.images());
        let (peers, _losses) = Peers::new(Tasks::new(Shutdown::new()), addresses);
        let answers = thread::spawn(move || {
            let deletion = DeleteTopic::by_name("orders");
            let (command, reply) = inbox.next();
            assert_eq!(command, Command::DeleteTopic(deletion.clone()));
            reply.send(Err(Failure::new(ErrorCode::NotController, "not any more"))).unwrap();
            let (command, reply) = inbox.next();
            assert_eq!(
                command,
                Command::DeleteTopic(DeleteTopic { is_repeated: true, ..deletion })
            );
            let answer = Answer::TopicDeleted(DeleteTopicResponse::new(TopicId::ZERO));
            reply.send(Ok(Committed { answer, metadata_index: 7 })).unwrap();
        });
        let command = Command::DeleteTopic(DeleteTopic::by_name("orders"));
        let control = ControllerClient::new(1, Some(local), peers, leader);
        let committed = control.command(command, Duration::from_mins(1)).await.unwrap();
        assert_eq!(committed.metadata_index, 7);
        answers.join().unwrap();
    }

    /// The error of a deletion whose controller ends it in this way, and then has no successor.
    async fn error_without_a_quorum(answer: Option<Failure>) -> ErrorCode {
        let (elect, leader) = watch::channel(Some(1));
        let (local, inbox) = testing::controller(leader.clone());
        let addresses = Addresses::new(BTreeMap::<NodeId, String>::new(), local.images());
        let (peers, _losses) = Peers::new(Tasks::new(Shutdown::new()), addresses);
        let controller = thread::spawn(move || {
            let (_command, reply) = inbox.next();
            // The end of the channel ends the wait for a successor.
            elect.send_replace(None);
            drop(elect);
            if let Some(failure) = answer {
                reply.send(Err(failure)).unwrap();
            }
        });
        let command = Command::DeleteTopic(DeleteTopic::by_name("orders"));
        let control = ControllerClient::new(1, Some(local), peers, leader);
        let outcome = control.command(command, Duration::from_mins(1)).await;
        controller.join().unwrap();
        outcome.unwrap_err().code
    }

    #[tokio::test]
    async fn a_lost_quorum_is_a_refusal_only_if_no_controller_has_accepted_the_command() {
        assert_eq!(error_without_a_quorum(Some(undecided())).await, ErrorCode::Timeout);
        assert_eq!(error_without_a_quorum(None).await, ErrorCode::Timeout);
        let refusal = Failure::new(ErrorCode::NotController, "another node leads");
        assert_eq!(error_without_a_quorum(Some(refusal)).await, ErrorCode::NotReady);
    }
}
