//! The task that keeps this broker registered.
//!
//! Heartbeats use a dedicated connection to the active controller. It closes when this process
//! exits, so the controller notices without waiting for a timeout.

use std::{sync::Arc, time::Duration};

use futures_util::future::join;
use tidemark_cluster::{controller::LOCAL_CONNECTION, peer::Peer};
use tidemark_controller::{Answer, Command, RegisterBroker};
use tidemark_protocol::{
    ErrorCode, Failure, NodeId,
    messages::{HeartbeatRequest, HeartbeatResponse, WantedState},
};
use tidemark_runtime::{config::listeners::join_address, health::Reason, tasks::Shutdown};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::{ControllerRequest, Registration};
use crate::{
    Node, RegistrationState,
    membership::{
        minimum_level,
        reachability::{self, Reachability},
    },
    monitor::task::judge_standing,
};

/// How long one attempt to register may take.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);

/// Drives [`Registration`] in a broker.
pub struct RegistrationTask {
    node: Arc<Node>,
    registration: Registration,
    state: watch::Sender<RegistrationState>,
    wanted: watch::Receiver<WantedState>,
    link: Option<(NodeId, Peer)>,
    /// `host:port`, as registered.
    address: String,
    reachability: watch::Sender<Reachability>,
    /// Why the registration was last refused, so that each reason is logged once.
    refusal: Option<String>,
}

impl RegistrationTask {
    /// `state` gets what the controller answers.
    pub fn new(
        node: Arc<Node>,
        register: RegisterBroker,
        state: watch::Sender<RegistrationState>,
        wanted: watch::Receiver<WantedState>,
    ) -> Self {
        let session_ms = node.config.broker_session_timeout.as_millis();
        let session_ms = u64::try_from(session_ms).unwrap_or(u64::MAX);
        let address = join_address(&register.host, register.port);
        let reachability = watch::Sender::new(Reachability::Unknown);
        let registration = Registration::new(register, session_ms, node.clock.monotonic_ms());
        Self { node, registration, state, wanted, link: None, address, reachability, refusal: None }
    }

    /// Registers and sends heartbeats until `shutdown`.
    pub async fn run(mut self, shutdown: Shutdown) {
        let (node, address) = (Arc::clone(&self.node), self.address.clone());
        let checking = reachability::check(&node, &address, self.reachability.clone());
        shutdown.or_stop(join(checking, self.take_part())).await;
    }

    async fn take_part(&mut self) {
        let mut assigned = self.node.assigned.clone();
        let mut leader = self.node.control.leader_changes();
        let mut reachability = self.reachability.subscribe();
        let mut withdrawal = self.node.monitor.withdrawal.subscribe();
        loop {
            let is_reachable = *reachability.borrow() == Reachability::Reachable;
            let (now_ms, index) = (self.now_ms(), *assigned.borrow());
            let has_level = minimum_level::is_reached(&self.node.image());
            let wanted = match *self.wanted.borrow() {
                WantedState::ShutDown => WantedState::ShutDown,
                _ if !has_level => WantedState::Fenced,
                WantedState::Active if !is_reachable => WantedState::Fenced,
                WantedState::Active => self.able_state(),
                wanted => wanted,
            };
            match self.registration.next_request(now_ms, index, wanted) {
                Some(ControllerRequest::Register(register)) => self.register(register).await,
                Some(ControllerRequest::Heartbeat { request, timeout_ms, over_new_connection }) => {
                    if over_new_connection {
                        self.link = None;
                    }
                    let wait = Duration::from_millis(timeout_ms);
                    let outcome = self.heartbeat(request, wait).await;
                    self.registration.answered(self.now_ms(), &outcome);
                    if let Ok(HeartbeatResponse { fenced, .. }) = outcome {
                        let Node { monitor, control, .. } = &*self.node;
                        monitor.evidence().lease.renew(
                            now_ms,
                            fenced,
                            control.leader(),
                            monitor.timing,
                        );
                        judge_standing(&self.node, &self.node.image());
                        self.heard(fenced);
                    }
                    self.publish(outcome.err());
                }
                None => {}
            }
            let now_ms = self.now_ms();
            let due_ms = self.registration.wake_at_ms(now_ms).unwrap_or(now_ms);
            tokio::select! {
                biased;
                Ok(()) = leader.changed() => self.registration.hurry(),
                Ok(()) = self.wanted.changed() => self.registration.hurry(),
                Ok(()) = reachability.changed() => self.registration.hurry(),
                Ok(()) = withdrawal.changed() => self.registration.hurry(),
                Ok(()) = assigned.changed() => self.registration.followed(),
                () = sleep(Duration::from_millis(due_ms.saturating_sub(now_ms))) => {}
            }
        }
    }

    /// The part that this broker can take, given its disk and its connections to the others.
    fn able_state(&self) -> WantedState {
        let is_withdrawn = self.node.monitor.withdrawal.borrow().is_some();
        match self.node.disk_watch.wanted() {
            _ if is_withdrawn => WantedState::Fenced,
            // As with a full disk, leadership must not return, because it could not stay.
            WantedState::Active if self.node.is_cut() => WantedState::Full,
            wanted => wanted,
        }
    }

    async fn register(&mut self, register: RegisterBroker) {
        let command = Command::RegisterBroker(register);
        let outcome = self.node.control.command(command, REGISTER_TIMEOUT).await;
        let outcome = outcome.and_then(|committed| match committed.answer {
            Answer::BrokerRegistered { broker_epoch } => Ok(broker_epoch),
            other => {
                tracing::error!(answer = ?other, "the controller did not return a broker epoch");
                Err(Failure::new(
                    ErrorCode::Internal,
                    "the controller's response has no broker epoch",
                ))
            }
        });
        if let Ok(broker_epoch) = &outcome {
            tracing::info!(broker_epoch, "registered");
        }
        self.registration.registered(self.now_ms(), &outcome);
        let refusal = outcome.as_ref().err().and_then(|failure| self.refusal_in(failure));
        self.publish(outcome.err().filter(|_| refusal.is_none()));
        self.show_refusal(refusal);
    }

    /// Why this broker may not register, unless the controller was merely unavailable.
    fn refusal_in(&self, failure: &Failure) -> Option<String> {
        if let ErrorCode::DuplicateBroker | ErrorCode::InvalidRequest = failure.code {
            return Some(failure.message.clone());
        }
        // With the id of the active controller, this node asks itself and is never refused.
        let Node { id, directory, control, .. } = &*self.node;
        let image = self.node.image();
        let other = image.broker(*id).filter(|it| it.directory != *directory && !it.fenced)?;
        (control.leader() == Some(*id)).then(|| {
            format!(
                "broker {id} is alive at {}:{} with another data directory; stop it, or choose \
                 another node id",
                other.host, other.port
            )
        })
    }

    fn show_refusal(&mut self, refusal: Option<String>) {
        if let Some(reason) = &refusal {
            if self.refusal != refusal {
                tracing::warn!("cannot register this broker; retrying: {reason}");
            }
            self.node.health.raise(Reason::Controller, format!("cannot register: {reason}"));
        }
        self.refusal = refusal;
    }

    /// Shows the rest of the broker what came of a request.
    fn publish(&self, failure: Option<Failure>) {
        let state = self.registration.state();
        self.state.send_if_modified(|known| std::mem::replace(known, state) != state);
        if let Some(Failure { message, .. }) = failure
            && self.registration.is_cut_off(self.now_ms())
        {
            let message = format!("the active controller cannot be reached: {message}");
            self.node.health.raise(Reason::Controller, message);
        }
    }

    fn heard(&self, is_fenced: bool) {
        let health = &self.node.health;
        health.clear(Reason::Controller);
        if let Reachability::Unreachable(problem) = &*self.reachability.borrow() {
            health.raise(Reason::Fenced, problem.clone());
        } else if let Some(withdrawal) = *self.node.monitor.withdrawal.borrow() {
            health.raise(Reason::Fenced, withdrawal.reason());
        } else if is_fenced {
            health.raise(Reason::Fenced, "the controller has not unfenced this broker");
        } else {
            health.clear(Reason::Fenced);
        }
    }

    async fn heartbeat(
        &mut self,
        request: HeartbeatRequest,
        wait: Duration,
    ) -> Result<HeartbeatResponse, Failure> {
        let node = Arc::clone(&self.node);
        let Some(leader) = node.control.leader() else {
            return Err(Failure::new(ErrorCode::NotController, "there is no active controller"));
        };
        if leader == node.id {
            self.link = None;
            let local = node.control.local().ok_or_else(|| {
                Failure::new(ErrorCode::NotController, "this node is not the active controller")
            })?;
            let answer = local.heartbeat(local.level, LOCAL_CONNECTION, request);
            return timeout(wait, answer).await.unwrap_or_else(|_elapsed| {
                Err(Failure::new(ErrorCode::Timeout, "the local controller is not responding"))
            });
        }
        // The next controller starts a session at once, which a wait for a silent one would use up.
        let mut leaders = node.control.leader_changes();
        let replaced =
            async { leaders.wait_for(|it| it.is_some_and(|it| it != leader)).await.is_ok() };
        tokio::select! {
            biased;
            outcome = self.remote_heartbeat(leader, request, wait) => outcome,
            true = replaced => Err(Failure::new(ErrorCode::NotController, "the active controller has changed")),
        }
    }

    async fn remote_heartbeat(
        &mut self,
        leader: NodeId,
        request: HeartbeatRequest,
        wait: Duration,
    ) -> Result<HeartbeatResponse, Failure> {
        let peer = match &self.link {
            Some((node, peer)) if *node == leader && !peer.is_closed() => peer.clone(),
            _ => {
                self.link = None;
                let (peer, _pushes) = self.node.connect_to(leader).await?;
                self.link = Some((leader, peer.clone()));
                peer
            }
        };
        peer.ask(&request, wait).await.map(|(response, _payload)| response)
    }

    fn now_ms(&self) -> u64 {
        self.node.clock.monotonic_ms()
    }
}
