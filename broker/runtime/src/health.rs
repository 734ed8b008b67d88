//! The broker's readiness, its current problems, and the addresses it listens on.
//!
//! Components raise and clear named reasons; `/health/ready`, the metrics, `DescribeBroker` and the
//! banner read them. Liveness is not tracked here: a process that responds to `/health/live` is
//! alive.

use std::{collections::BTreeMap, net::SocketAddr};

use tokio::sync::watch;

/// A reason why a broker is not ready. Its name is stable enough to alert on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// The broker recovers logs, or does not listen yet.
    Starting,
    /// The broker was told to stop and closes connections.
    Stopping,
    /// A data directory failed, and accepts no writes until an operator acts, or it does not respond.
    DiskFailed,
    /// A data directory is full. The broker refuses records until space returns. Reads and
    /// administration work, so this alone does not take the broker out of service.
    DiskFull,
    /// There is no active controller, or this broker cannot reach it.
    Controller,
    /// The active controller receives this broker's heartbeats, but new metadata does not arrive
    /// here or cannot be applied.
    Metadata,
    /// The broker does not belong to the cluster yet: it waits for its controllers, or for their
    /// permission to join.
    Joining,
    /// The controller has fenced this broker. It leads no partition until it is readmitted.
    Fenced,
    /// Replicas on this broker still copy what they missed before this start, or its controller has
    /// no vote yet. The broker serves traffic, but no other broker should be stopped meanwhile.
    CatchingUp,
    /// A file in `security_dir` cannot be used. The broker goes on with what it read before.
    SecurityFiles,
}

impl Reason {
    /// Every reason, for metrics and documents.
    pub const ALL: &[Self] = &[
        Self::Starting,
        Self::Stopping,
        Self::DiskFailed,
        Self::DiskFull,
        Self::Controller,
        Self::Metadata,
        Self::Joining,
        Self::Fenced,
        Self::CatchingUp,
        Self::SecurityFiles,
    ];

    /// Name for metric labels, JSON and documents.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Stopping => "stopping",
            Self::DiskFailed => "disk_failed",
            Self::DiskFull => "disk_full",
            Self::Controller => "controller",
            Self::Metadata => "metadata",
            Self::Joining => "joining",
            Self::Fenced => "fenced",
            Self::CatchingUp => "catching_up",
            Self::SecurityFiles => "security_files",
        }
    }

    /// Whether the broker should get no traffic for this reason.
    pub const fn blocks_readiness(self) -> bool {
        !matches!(self, Self::DiskFull | Self::CatchingUp | Self::SecurityFiles)
    }
}

/// The broker's health at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HealthState {
    /// What is wrong, each with a sentence for the operator.
    pub reasons: BTreeMap<Reason, String>,
    /// The actual address of the data port (the setting may say port 0), once it listens.
    pub data_address: Option<SocketAddr>,
    /// The actual address of the HTTP port, once it listens.
    pub http_address: Option<SocketAddr>,
}

impl HealthState {
    /// Whether no reason blocks traffic.
    pub fn is_ready(&self) -> bool {
        !self.reasons.keys().any(|reason| reason.blocks_readiness())
    }

    /// Whether the broker is ready and its replicas have caught up since its start.
    pub fn has_caught_up(&self) -> bool {
        self.is_ready() && !self.reasons.contains_key(&Reason::CatchingUp)
    }

    /// Why the broker is not ready: `starting: recovering logs 3 of 10`, one line for each blocking
    /// reason.
    pub fn blocking(&self) -> Vec<String> {
        let blocking = self.reasons.iter().filter(|(reason, _)| reason.blocks_readiness());
        blocking.map(|(reason, detail)| format!("{}: {detail}", reason.name())).collect()
    }
}

/// The shared state. Cheap to clone. Updates are rare, so each may wake every reader.
#[derive(Clone, Debug)]
pub struct Health {
    state: watch::Sender<HealthState>,
    /// A summary of unrepaired damage. It does not affect readiness.
    damage: watch::Sender<Option<String>>,
}

impl Health {
    /// A broker that starts, and is not ready.
    pub fn starting() -> Self {
        let health = Self { state: watch::Sender::default(), damage: watch::Sender::default() };
        health.raise(Reason::Starting, "opening the data directory");
        health
    }

    /// Raises a reason, or updates its detail (`recovering logs 3 of 10`).
    pub fn raise(&self, reason: Reason, detail: impl Into<String>) {
        let detail = detail.into();
        self.state.send_if_modified(|state| {
            state.reasons.insert(reason, detail.clone()).as_deref() != Some(detail.as_str())
        });
    }

    /// Clears a reason. Clearing [`Reason::Starting`] last makes a broker ready.
    pub fn clear(&self, reason: Reason) {
        self.state.send_if_modified(|state| state.reasons.remove(&reason).is_some());
    }

    pub fn set_damage(&self, summary: Option<String>) {
        self.damage.send_replace(summary);
    }

    pub fn damage(&self) -> Option<String> {
        self.damage.borrow().clone()
    }

    /// Sets the address of the data port.
    pub fn set_data_address(&self, address: SocketAddr) {
        self.state.send_modify(|state| state.data_address = Some(address));
    }

    /// Sets the address of the HTTP port.
    pub fn set_http_address(&self, address: SocketAddr) {
        self.state.send_modify(|state| state.http_address = Some(address));
    }

    pub fn state(&self) -> HealthState {
        self.state.borrow().clone()
    }

    pub fn is_ready(&self) -> bool {
        self.state.borrow().is_ready()
    }

    /// Every later state, and the present one.
    pub fn changes(&self) -> watch::Receiver<HealthState> {
        self.state.subscribe()
    }

    /// Completes when no reason blocks traffic any more, with the state at that moment.
    pub async fn ready(&self) -> HealthState {
        let mut states = self.state.subscribe();
        let ready = states.wait_for(HealthState::is_ready).await;
        ready.expect("`self` keeps the sender alive").clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_broker_is_ready_when_no_blocking_reason_stands() {
        let health = Health::starting();
        health.raise(Reason::DiskFull, "/data has 1MiB free");
        health.raise(Reason::Starting, "recovering logs 3 of 10");
        assert_eq!(health.state().blocking(), ["starting: recovering logs 3 of 10"]);
        assert!(!health.is_ready());

        let waiting = health.clone();
        let (state, ()) = tokio::join!(waiting.ready(), async { health.clear(Reason::Starting) });
        let known: Vec<_> = state.reasons.into_keys().collect();
        assert_eq!(known, [Reason::DiskFull], "and it does not block");
    }
}
