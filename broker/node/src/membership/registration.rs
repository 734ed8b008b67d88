//! Keeps this broker registered with the active controller: decides when to register and when to
//! send a heartbeat, and interprets the responses. It makes no decisions about partitions.
//!
//! [`Registration`] is a state machine without tasks, timers, clocks or channels. `task.rs` drives
//! it.

mod task;

use tidemark_cluster::peers::pause;
use tidemark_controller::RegisterBroker;
use tidemark_protocol::{
    BrokerEpoch, ErrorCode, Failure,
    messages::{HeartbeatRequest, HeartbeatResponse, WantedState},
    quantity::millis,
};

pub use self::task::RegistrationTask;
use crate::RegistrationState;

/// Heartbeats in one session timeout.
const HEARTBEATS_PER_SESSION: u32 = 4;

/// The registration of this broker process. At most one request is in flight.
#[derive(Debug)]
pub(crate) struct Registration {
    register: RegisterBroker,
    session_timeout_ms: u64,
    state: RegistrationState,
    /// When the next request is due; `None` while an answer is awaited.
    next_ms: Option<u64>,
    unreported: Unreported,
    /// The last answer did not let this broker take part.
    is_fenced: bool,
    failures: u32,
    /// Timeouts in a row.
    timeouts: u32,
    /// When the controller last answered a heartbeat.
    heard_ms: u64,
}

/// The most urgent change that has not been reported to the controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Unreported {
    None,
    /// Newer metadata was applied. Only a fenced broker reports that at once, because it is waiting
    /// to be unfenced.
    Followed,
    /// A change that must be reported at once.
    Urgent,
}

/// What the broker is to ask the active controller.
#[derive(Debug)]
pub(crate) enum ControllerRequest {
    /// [`Registration::registered`] takes the outcome.
    Register(RegisterBroker),
    /// [`Registration::answered`] takes the outcome.
    Heartbeat {
        request: HeartbeatRequest,
        timeout_ms: u64,
        /// Whether to reconnect, because requests on the current connection keep timing out.
        over_new_connection: bool,
    },
}

impl Registration {
    pub(crate) fn new(register: RegisterBroker, session_timeout_ms: u64, now_ms: u64) -> Self {
        Self {
            register,
            session_timeout_ms,
            state: RegistrationState::default(),
            next_ms: Some(now_ms),
            unreported: Unreported::None,
            is_fenced: true,
            failures: 0,
            timeouts: 0,
            heard_ms: now_ms,
        }
    }

    /// The next request, if it is due. `metadata_index`: up to which the partitions here are as the
    /// metadata says.
    pub(crate) fn next_request(
        &mut self,
        now_ms: u64,
        metadata_index: u64,
        wanted: WantedState,
    ) -> Option<ControllerRequest> {
        if self.wake_at_ms(now_ms).is_none_or(|at_ms| now_ms < at_ms) {
            return None;
        }
        (self.next_ms, self.unreported) = (None, Unreported::None);
        let Some(broker_epoch) = self.state.epoch else {
            return Some(ControllerRequest::Register(self.register.clone()));
        };
        let broker_id = self.register.broker_id;
        Some(ControllerRequest::Heartbeat {
            request: HeartbeatRequest {
                broker_id,
                broker_epoch,
                metadata_index,
                wanted,
                supports_access: self.register.supports_access,
            },
            timeout_ms: self.session_timeout_ms / 2,
            over_new_connection: self.timeouts > 0 && self.failures >= HEARTBEATS_PER_SESSION,
        })
    }

    /// When the next request is due; `None` while the answer to the last one is awaited.
    pub(crate) fn wake_at_ms(&self, now_ms: u64) -> Option<u64> {
        let is_urgent = match self.unreported {
            Unreported::None => false,
            Unreported::Followed => self.is_fenced,
            Unreported::Urgent => true,
        };
        self.next_ms.map(|next_ms| if is_urgent { now_ms } else { next_ms })
    }

    /// Makes the next request due at once, after an urgent change or when the active controller
    /// changes.
    pub(crate) fn hurry(&mut self) {
        self.unreported = Unreported::Urgent;
    }

    /// Records that newer metadata has been applied to the local partitions.
    pub(crate) fn followed(&mut self) {
        self.unreported = self.unreported.max(Unreported::Followed);
    }

    /// The controller has registered this broker, or has not.
    pub(crate) fn registered(&mut self, now_ms: u64, outcome: &Result<BrokerEpoch, Failure>) {
        match outcome {
            Ok(broker_epoch) => {
                self.state.epoch = Some(*broker_epoch);
                self.next_ms = Some(now_ms);
            }
            Err(failure) => self.failed(now_ms, failure),
        }
    }

    /// The controller has answered a heartbeat, or has not.
    pub(crate) fn answered(&mut self, now_ms: u64, outcome: &Result<HeartbeatResponse, Failure>) {
        match outcome {
            Ok(HeartbeatResponse { fenced, may_shut_down }) => {
                (self.failures, self.timeouts, self.heard_ms) = (0, 0, now_ms);
                self.is_fenced = *fenced;
                self.state.active = !fenced;
                self.state.may_shut_down = *may_shut_down;
                self.next_ms = Some(now_ms + self.heartbeat_interval_ms());
            }
            Err(failure) => {
                if let ErrorCode::StaleBrokerEpoch | ErrorCode::UnknownBroker = failure.code {
                    // The registration was replaced or removed, so the broker must register again before it may lead.
                    tracing::warn!(%failure, "registering again");
                    self.state = RegistrationState::default();
                }
                self.is_fenced = true;
                self.failed(now_ms, failure);
            }
        }
    }

    fn failed(&mut self, now_ms: u64, failure: &Failure) {
        self.failures = self.failures.saturating_add(1);
        self.timeouts = if failure.code == ErrorCode::Timeout { self.timeouts + 1 } else { 0 };
        let pause_ms = millis(pause(self.failures, self.register.broker_id));
        self.next_ms = Some(now_ms + pause_ms.min(self.heartbeat_interval_ms()));
        tracing::debug!(%failure, "the controller did not respond");
    }

    fn heartbeat_interval_ms(&self) -> u64 {
        self.session_timeout_ms / u64::from(HEARTBEATS_PER_SESSION)
    }

    /// Whether the controller has not answered for a whole session timeout.
    pub(crate) fn is_cut_off(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.heard_ms) > self.session_timeout_ms
    }

    pub(crate) fn state(&self) -> RegistrationState {
        self.state
    }
}

#[cfg(test)]
mod tests;
