//! Handles broker heartbeats: the requested state, the granted state, and permission to shut down.

use tidemark_protocol::{
    BrokerId, Failure,
    messages::{HeartbeatRequest, HeartbeatResponse, WantedState},
};

use super::{
    ControllerMachine,
    event::{ConnectionId, ControllerEffect, Token},
    levels,
    pending::PendingAnswer,
    refusal::not_controller,
};
use crate::{
    command::{BrokerRun, Command},
    feature_level::FeatureLevel,
    image::Broker,
    quorum::Quorum,
};

impl<Q: Quorum> ControllerMachine<Q> {
    /// `has_decided` is the result of [`Self::process_heartbeat`].
    pub(super) fn answer_heartbeat(
        &mut self,
        token: Token,
        broker_id: BrokerId,
        has_decided: Result<bool, Failure>,
        effects: &mut Vec<ControllerEffect>,
    ) {
        match has_decided {
            // Answered when the change is committed.
            Ok(true) => {
                self.answer_when_committed(PendingAnswer::Heartbeat { token, broker_id }, effects);
            }
            Ok(false) => {
                let outcome = self.heartbeat_outcome(broker_id);
                effects.push(ControllerEffect::HeartbeatAnswer { token, outcome });
            }
            Err(failure) => {
                effects.push(ControllerEffect::HeartbeatAnswer { token, outcome: Err(failure) });
            }
        }
    }

    /// Whether the heartbeat led to a decision.
    pub(super) fn process_heartbeat(
        &mut self,
        now_ms: u64,
        connection: ConnectionId,
        request: &HeartbeatRequest,
        sender: FeatureLevel,
    ) -> Result<bool, Failure> {
        let HeartbeatRequest { broker_id, broker_epoch, metadata_index, wanted, .. } = *request;
        levels::admit_broker(self.require_level(now_ms)?, broker_id, sender)?;
        let active = self.active.as_mut().expect("just required");
        let broker = active.image.require_run(broker_id, broker_epoch)?;
        let command = change(broker, metadata_index, wanted);
        let next_index = active.image.metadata_index();
        let run = BrokerRun { broker_id, broker_epoch };
        let session = active.sessions.heartbeat(run, now_ms, connection, metadata_index);
        session.supported_level = Some(sender);
        session.is_full = wanted == WantedState::Full;
        if wanted == WantedState::ShutDown && command.is_none() {
            // An earlier controller has decided it, or the broker was fenced before.
            session.shutdown_index.get_or_insert(next_index);
        }
        let Some(command) = command else { return Ok(false) };
        self.decide(&command)?;
        let active = self.active.as_mut().expect("`decide` required it");
        let next_index = active.image.metadata_index();
        if wanted == WantedState::ShutDown {
            let session = active.sessions.renew(broker_id, broker_epoch, now_ms);
            session.shutdown_index = Some(next_index);
        }
        Ok(true)
    }

    /// The answer to a heartbeat, according to the committed image.
    pub(super) fn heartbeat_outcome(&self, id: BrokerId) -> Result<HeartbeatResponse, Failure> {
        let active = self.active.as_ref().ok_or_else(|| not_controller(self.leader))?;
        let image = &self.committed;
        let broker = image.require_broker(id)?;
        let shutdown_index = active.sessions.get(id).and_then(|session| session.shutdown_index);
        let may_shut_down = shutdown_index.is_some_and(|index| {
            !broker.is_eligible()
                && image.metadata_index() >= index
                && active.sessions.all_have_applied(image, index)
                && !image
                    .topics_by_id()
                    .flat_map(|it| &it.partitions)
                    .any(|it| it.leader == Some(id))
        });
        Ok(HeartbeatResponse { fenced: broker.fenced, may_shut_down })
    }
}

/// The command that brings the broker into the state it asks for. It is unfenced only after it has
/// applied its own registration: before that it does not know its replicas.
fn change(broker: &Broker, metadata_index: u64, wanted: WantedState) -> Option<Command> {
    let run = BrokerRun { broker_id: broker.id, broker_epoch: broker.epoch };
    let has_applied = metadata_index > broker.epoch;
    match wanted {
        WantedState::Fenced if !broker.fenced => Some(Command::FenceBroker(run)),
        WantedState::ReadOnly if !broker.read_only => Some(Command::MakeReadOnly(run)),
        WantedState::Active | WantedState::ReadOnly | WantedState::Full
            if broker.fenced && has_applied && !broker.in_controlled_shutdown =>
        {
            Some(Command::UnfenceBroker(run))
        }
        WantedState::ShutDown if !broker.in_controlled_shutdown => {
            Some(Command::BeginControlledShutdown(run))
        }
        _ => None,
    }
}
