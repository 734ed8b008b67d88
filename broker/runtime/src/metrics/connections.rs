//! Connections on the data port: how many are open, were refused, and why they ended.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use metrics::Counter;

use super::{histogram::Histogram, registry::Registry, scrape::Scrape, table};

/// Why a connection was closed before it was served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// `max_connections` are open.
    Limit,
    /// The first bytes belong to no known protocol.
    Preface,
    /// There is no common version.
    Version,
}

impl Rejection {
    const ALL: [Self; 3] = [Self::Limit, Self::Preface, Self::Version];

    const fn name(self) -> &'static str {
        match self {
            Self::Limit => "limit",
            Self::Preface => "preface",
            Self::Version => "version",
        }
    }
}

/// Why a served connection ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The client closed it.
    Client,
    /// No traffic for `idle_timeout`.
    Idle,
    /// The client accepted none of the data sent to it for too long.
    Stalled,
    /// A malformed frame.
    ProtocolError,
    /// The operating system reported an error.
    IoError,
    /// The broker is stopping.
    Shutdown,
    /// The client did not log in, and could do nothing else or had to make room. Or it came before the node knew its users.
    Stranger,
    /// The password of the client's user has changed.
    Lapsed,
}

impl Ending {
    /// The standard name of [`Self::Stranger`].
    pub const UNAUTHENTICATED: Self = Self::Stranger;

    const ALL: [Self; 8] = [
        Self::Client,
        Self::Idle,
        Self::Stalled,
        Self::ProtocolError,
        Self::IoError,
        Self::Shutdown,
        Self::Stranger,
        Self::Lapsed,
    ];

    const fn name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Idle => "idle",
            Self::Stalled => "stalled",
            Self::ProtocolError => "protocol_error",
            Self::IoError => "io_error",
            Self::Shutdown => "shutdown",
            Self::Stranger => "stranger",
            Self::Lapsed => "lapsed",
        }
    }
}

/// What a client has a quota for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Traffic {
    /// Bytes of produce requests.
    Produced,
    /// Bytes of records read.
    Consumed,
    /// New connections.
    Connections,
}

impl Traffic {
    const ALL: [Self; 3] = [Self::Produced, Self::Consumed, Self::Connections];

    const fn name(self) -> &'static str {
        match self {
            Self::Produced => "produced",
            Self::Consumed => "consumed",
            Self::Connections => "connections",
        }
    }
}

/// Handles of the metrics on connections.
#[derive(Debug)]
pub struct ConnectionMetrics {
    open: Arc<AtomicU64>,
    opened: Counter,
    rejected: [Counter; Rejection::ALL.len()],
    over_quota: Counter,
    evicted: Counter,
    ended: [Counter; Ending::ALL.len()],
    throttled: [Arc<Histogram>; Traffic::ALL.len()],
}

impl ConnectionMetrics {
    pub(super) fn new(registry: &Registry) -> Self {
        Self {
            open: Arc::default(),
            opened: registry.counter(&table::CONNECTIONS_OPENED, &[]),
            rejected: Rejection::ALL
                .map(|reason| registry.counter(&table::CONNECTIONS_REJECTED, &[reason.name()])),
            over_quota: registry.counter(&table::CONNECTIONS_REJECTED, &["quota"]),
            evicted: registry.counter(&table::MEMORY_EVICTIONS, &[]),
            ended: Ending::ALL
                .map(|reason| registry.counter(&table::CONNECTIONS_ENDED, &[reason.name()])),
            throttled: Traffic::ALL
                .map(|traffic| registry.histogram(&table::THROTTLE_SECONDS, &[traffic.name()])),
        }
    }

    /// Counts an open connection until the value is dropped.
    pub fn opened(&self) -> OpenConnection {
        self.opened.increment(1);
        self.open.fetch_add(1, Ordering::Relaxed);
        OpenConnection { open: Arc::clone(&self.open) }
    }

    /// Connections that are open now.
    pub fn open_count(&self) -> u64 {
        self.open.load(Ordering::Relaxed)
    }

    pub fn rejected(&self, reason: Rejection) {
        self.rejected[reason as usize].increment(1);
    }

    /// A connection was refused because of its address's `connection_creation_rate`.
    pub fn over_quota(&self) {
        self.over_quota.increment(1);
    }

    /// A connection was closed to free memory.
    pub fn evicted(&self) {
        self.evicted.increment(1);
    }

    pub fn ended(&self, reason: Ending) {
        self.ended[reason as usize].increment(1);
    }

    /// A client over its quota has to wait for so long.
    pub fn throttled(&self, traffic: Traffic, pause: Duration) {
        self.throttled[traffic as usize].record(pause.as_secs_f64());
    }

    pub(super) fn scrape(&self, scrape: &Scrape) {
        scrape.gauge(&table::CONNECTIONS, &[], self.open_count());
    }
}

/// An open connection. Dropping the value counts it as closed.
#[derive(Debug)]
pub struct OpenConnection {
    open: Arc<AtomicU64>,
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.open.fetch_sub(1, Ordering::Relaxed);
    }
}
