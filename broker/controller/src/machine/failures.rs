//! The active controller's response to brokers that fail: it fences them, and admits their next run.
//!
//! Brokers that fail together must be fenced in one entry. If one were fenced first, the others could
//! have committed records without it, and it would no longer be a candidate for elections.
//!
//! A controller that loses most brokers may be the one that is cut off, so it hands over to another
//! voter. If the brokers have failed, they never report to that one, which therefore stays and fences them.

use tidemark_protocol::{ErrorCode, Failure};

use super::{Active, ControllerMachine};
use crate::{
    command::{Answer, RegisterBroker},
    decide::{broker_state, register_broker},
    feature_level::FeatureLevel,
    image::Broker,
    quorum::{Quorum, VoterStatus},
    upgrade::UpgradeSchedule,
};

impl<Q: Quorum> ControllerMachine<Q> {
    /// Whether this controller is to hand over before it fences more brokers. It says so only once
    /// for each loss, so that a handover that fails delays the fencing only by an election timeout.
    pub(super) fn take_due_handover(&mut self, now_ms: u64) -> bool {
        let Some(active) = &mut self.active else { return false };
        let has_lost_most = active.sessions.has_lost_most(&active.image, self.leader, now_ms);
        let had_lost_most = std::mem::replace(&mut active.maintenance.has_lost_most, has_lost_most);
        let can_take_over =
            |voter: &VoterStatus| voter.is_alive && Some(voter.id.node) != self.leader;
        has_lost_most && !had_lost_most && self.quorum.status().voters.iter().any(can_take_over)
    }

    /// Fences the brokers whose session has ended.
    pub(super) fn fence_expired(&mut self, now_ms: u64) {
        let Some(active) = &mut self.active else { return };
        active.sessions.retain_registered(&active.image);
        let is_broker = |me| active.image.broker(me).is_some();
        if active.image.brokers().len() == 1 && self.leader.is_some_and(is_broker) {
            // This node is the whole cluster. Its heartbeats are late because it is overloaded, and
            // no other broker could lead in its place.
            return;
        }
        if active.sessions.is_fencing_due(&active.image, now_ms)
            && let Err(error) = self.fence_failed(now_ms)
        {
            tracing::warn!(%error, "cannot fence brokers; retrying");
        }
    }

    /// Registers a run of a broker that supports feature levels up to `level`.
    pub(super) fn register(
        &mut self,
        now_ms: u64,
        command: &RegisterBroker,
        level: FeatureLevel,
    ) -> Result<Answer, Failure> {
        let active = self.active.as_mut().expect("the command was checked");
        let is_replaced = |it: &&Broker| it.is_readable() && it.incarnation != command.incarnation;
        if let Some(previous) = active.image.broker(command.broker_id).filter(is_replaced) {
            active.sessions.replace(previous.id);
            require_all_known(active, now_ms)?;
            if failed(active, now_ms).len() > 1 {
                self.fence_failed(now_ms)?;
            }
        }
        let image = &self.require_active()?.image;
        let (mut records, answer) = register_broker::decide(image, command)?;
        // The countdown ends in the entry of the registration, so that no failover can keep both.
        if !records.is_empty()
            && image.upgrade_schedule().countdown().is_some_and(|countdown| level < countdown.level)
        {
            records.push(UpgradeSchedule::Idle.to_record());
        }
        self.propose_decision(records, answer)
    }

    fn fence_failed(&mut self, now_ms: u64) -> Result<(), Failure> {
        let active = self.require_active()?;
        let records = broker_state::fence_all(&active.image, failed(active, now_ms));
        self.propose(records).map(drop)
    }
}

/// The brokers that are not fenced although their run has ended or their session has expired.
fn failed(Active { image, sessions, .. }: &Active, now_ms: u64) -> Vec<Broker> {
    let has_failed = |it: &&Broker| !it.fenced && sessions.has_failed(it, now_ms);
    image.brokers().filter(has_failed).cloned().collect()
}

/// Refuses while a broker has neither reported to this controller nor failed. After a power failure
/// of all nodes, that tells whether the brokers have failed together.
fn require_all_known(Active { image, sessions, .. }: &Active, now_ms: u64) -> Result<(), Failure> {
    let is_unknown = |broker: &&Broker| {
        broker.is_readable()
            && !sessions.has_reported(broker.id)
            && !sessions.has_failed(broker, now_ms)
    };
    let Some(unknown) = image.brokers().find(is_unknown) else { return Ok(()) };
    let message =
        format!("the controller does not know yet whether broker {} is alive; retry", unknown.id);
    Err(Failure::new(ErrorCode::NotReady, message))
}

/// Refuses to register a broker while another run of it is alive with another directory. With the
/// same directory the earlier run must have ended, since two processes cannot share one.
pub(super) fn check_other_run(
    active: &Active,
    now_ms: u64,
    command: &RegisterBroker,
) -> Result<(), Failure> {
    let other = active.image.broker(command.broker_id).filter(|broker| {
        !broker.fenced
            && broker.incarnation != command.incarnation
            && broker.directory != command.directory
            && !active.sessions.has_expired(broker.id, broker.epoch, now_ms)
    });
    match other {
        None => Ok(()),
        Some(other) => {
            let message = format!(
                "broker {} is alive at {}:{} with another data directory; stop it, or choose \
                 another node id",
                other.id, other.host, other.port
            );
            Err(Failure::new(ErrorCode::DuplicateBroker, message))
        }
    }
}
