//! Requests by API: their number, the time they spend in each stage, and their errors.
//!
//! Handles are registered at the start or at their first use, so that counting a request or timing
//! a stage takes no lock and formats no label. Only errors, which are rare, look up their series.

use std::{
    collections::BTreeSet,
    fmt,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::{Duration, Instant},
};

use metrics::Counter;
use tidemark_protocol::{ErrorCode, api::Api};

use super::{histogram::Histogram, registry::Registry, table};

/// Unknown API numbers with a series of their own. Peers choose these numbers, so there is a bound.
const UNSUPPORTED_SERIES_MAX: usize = 32;

/// A stage in the life of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// From decoding until the shard takes it up, with the check of its batches.
    Queue,
    /// The check of its sequence numbers, and the write.
    Append,
    /// From the append until it is as durable as requested, and committed with acks=all.
    Flush,
    /// From the answer until its connection has queued it for the socket.
    Send,
    /// From decoding until the end of `Send`.
    Total,
}

impl Stage {
    const COUNT: usize = 5;

    /// The label's value.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Append => "append",
            Self::Flush => "flush",
            Self::Send => "send",
            Self::Total => "total",
        }
    }
}

/// A part of [`Stage::Flush`].
#[derive(Clone, Copy, Debug)]
pub enum FlushStage {
    /// From the append until the leader's own fsync has ended.
    Fsync,
    /// From then until the followers have reported their copies.
    Replicate,
}

/// When a request came, and when its answer was ready.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    pub api: Api,
    pub received_at: Instant,
    pub answered_at: Instant,
}

/// Handles of one API.
pub struct ApiMetrics {
    api: Api,
    registry: Arc<Registry>,
    requests: Counter,
    // Most APIs never reach most stages, so a histogram is registered by its first value.
    stages: [OnceLock<Arc<Histogram>>; Stage::COUNT],
    flush_stages: [OnceLock<Arc<Histogram>>; 2],
}

impl fmt::Debug for ApiMetrics {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ApiMetrics").field("api", &self.api).finish_non_exhaustive()
    }
}

impl ApiMetrics {
    fn new(registry: &Arc<Registry>, api: Api) -> Self {
        Self {
            api,
            registry: Arc::clone(registry),
            requests: registry.counter(&table::REQUESTS, &[api.name()]),
            stages: Default::default(),
            flush_stages: Default::default(),
        }
    }

    /// Counts a request that was received.
    pub fn received(&self) {
        self.requests.increment(1);
    }

    /// Records how long a stage took.
    pub fn took(&self, stage: Stage, elapsed: Duration) {
        self.stages[stage as usize].get_or_init(|| self.register(stage.name())).record(elapsed);
    }

    /// Records how long a part of [`Stage::Flush`] took.
    pub fn flush_took(&self, stage: FlushStage, elapsed: Duration) {
        let name = match stage {
            FlushStage::Fsync => "fsync",
            FlushStage::Replicate => "replicate",
        };
        self.flush_stages[stage as usize].get_or_init(|| self.register(name)).record(elapsed);
    }

    fn register(&self, stage: &str) -> Arc<Histogram> {
        self.registry.histogram(&table::REQUEST_SECONDS, &[self.api.name(), stage])
    }

    /// Records the stages `Send` and `Total` of an answer that is on its way.
    pub fn sent(&self, received_at: Instant, answered_at: Instant, sent_at: Instant) {
        self.took(Stage::Send, sent_at.duration_since(answered_at));
        self.took(Stage::Total, sent_at.duration_since(received_at));
    }

    /// Requests answered, and the microseconds that they took together.
    pub(super) fn total(&self) -> (u64, u64) {
        let histogram = self.stages[Stage::Total as usize].get();
        let (count, seconds) = histogram.map_or((0, 0.0), |histogram| histogram.total());
        (count, u64::try_from(Duration::from_secs_f64(seconds).as_micros()).unwrap_or(u64::MAX))
    }

    /// Counts an error that was sent to the client.
    pub fn failed(&self, error: ErrorCode) {
        self.registry.counter(&table::ERROR_RESPONSES, &[error.name()]).increment(1);
        self.registry
            .counter(&table::REQUEST_ERRORS, &[self.api.name(), error.name()])
            .increment(1);
    }
}

/// Handles of all APIs, and of requests that could not be decoded.
#[derive(Debug)]
pub struct RequestMetrics {
    registry: Arc<Registry>,
    apis: Vec<ApiMetrics>,
    unsupported: Mutex<BTreeSet<String>>,
}

impl RequestMetrics {
    pub(super) fn new(registry: &Arc<Registry>) -> Self {
        // `rate` misses the first increment of a series that does not start at zero. Errors by API
        // would take thousands of series, so only their sums by code start there.
        for error in ErrorCode::ALL {
            registry.counter(&table::ERROR_RESPONSES, &[error.name()]).increment(0);
            registry.counter(&table::RECORDS_REJECTED, &[error.name()]).increment(0);
        }
        for enforced in ["true", "false"] {
            registry.counter(&table::ACCESS_REFUSALS, &[enforced]).increment(0);
        }
        Self {
            registry: Arc::clone(registry),
            apis: Api::ALL.iter().map(|api| ApiMetrics::new(registry, *api)).collect(),
            unsupported: Mutex::default(),
        }
    }

    /// The handles of one API.
    pub fn of(&self, api: Api) -> &ApiMetrics {
        &self.apis[api as usize]
    }

    /// Records the last stages of answers that leave together.
    pub fn sent(&self, timings: &[Timing], sent_at: Instant) {
        for timing in timings {
            self.of(timing.api).sent(timing.received_at, timing.answered_at, sent_at);
        }
    }

    /// Counts something that no rule allows.
    pub fn access_refused(&self, enforced: bool) {
        let labels = [if enforced { "true" } else { "false" }];
        self.registry.counter(&table::ACCESS_REFUSALS, &labels).increment(1);
    }

    /// Counts records refused by a produce request.
    pub fn records_rejected(&self, reason: ErrorCode, records: u64) {
        let labels = [reason.name()];
        self.registry.counter(&table::RECORDS_REJECTED, &labels).increment(records);
    }

    /// Counts a request for an unknown API: its number, with `kafka` in front if it is one of
    /// Kafka's.
    pub fn unsupported(&self, api: String) {
        let mut seen = self.unsupported.lock().unwrap_or_else(PoisonError::into_inner);
        let has_series = seen.contains(&api)
            || (seen.len() < UNSUPPORTED_SERIES_MAX && seen.insert(api.clone()));
        drop(seen);
        let label = if has_series { api } else { "other".to_owned() };
        self.registry.counter(&table::API_UNSUPPORTED, &[&label]).increment(1);
    }
}
