//! Released items that only other programs use. Each is re-exported at its released path.

pub(crate) mod config;

use tidemark_console::Console;
use tidemark_protocol::message::Api;

use self::config::Config;
pub use crate::process::clock::ManualClock as ClockHands;
use crate::{
    metrics::{ApiMetrics, Metrics, RequestMetrics},
    process::{health::Health, tasks::Shutdown},
    server::{self, ServerError, http::Gate},
};

/// Runs a broker until `shutdown`, and returns when it has stopped.
pub async fn run(
    config: Config,
    metrics: Metrics,
    health: Health,
    shutdown: Shutdown,
) -> Result<(), ServerError> {
    run_with_gate(config, metrics, health, Gate::default(), shutdown).await
}

/// Like [`run`], and also connects `gate`, which authorizes requests on the HTTP port, to the broker.
pub async fn run_with_gate(
    config: Config,
    metrics: Metrics,
    health: Health,
    gate: Gate,
    shutdown: Shutdown,
) -> Result<(), ServerError> {
    server::run_node(config.to_node_config(), metrics, health, gate, shutdown).await
}

/// A console that asks this broker, once it listens.
pub fn console(config: &Config, health: &Health) -> Console {
    server::console::embedded(&config.to_node_config(), health)
}

impl Metrics {
    /// Does nothing: histograms need no periodic maintenance.
    #[doc(hidden)]
    #[expect(clippy::unused_self, reason = "the signature stays")]
    pub fn upkeep(&self) {}
}

impl RequestMetrics {
    /// The handles of one API.
    pub fn api(&self, api: Api) -> &ApiMetrics {
        self.of(api.into())
    }
}
