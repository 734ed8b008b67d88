//! The limits of a connection, which are tighter until its peer has authenticated.

use std::time::Duration;

use tidemark_runtime::config::NodeConfig;
use tidemark_security::access::AnonymousAccess;
use tokio::time::Instant;

/// Largest frame from a client that must authenticate first. SASL messages fit, tokens included.
pub(super) const UNAUTHENTICATED_FRAME_BYTES_MAX: usize = 64 << 10;
/// Largest frame from an anonymous client with read-only ACLs: a fetch of some 20,000 partitions.
pub(super) const READER_FRAME_BYTES_MAX: usize = 1 << 20;
/// Maximum in-flight requests from a client that must authenticate first.
const UNAUTHENTICATED_REQUESTS_MAX: usize = 4;
/// How long such a client may take for each step of its login. Java's consumer takes one step in each poll.
pub const LOGIN_STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long such a client may take for all steps of its login.
pub(super) const LOGIN_TIMEOUT: Duration = Duration::from_mins(2);

/// Resource limits of one connection.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The socket is not read while this many requests are in flight.
    pub(crate) requests_max: usize,
    /// The socket is not read while in-flight requests and unsent responses hold this many bytes. A
    /// single request may exceed it.
    pub(crate) memory_bytes_max: usize,
    /// The connection is closed if the peer accepts none of the pending bytes for this long, while others
    /// need its memory.
    pub send_timeout: Duration,
    /// A connection that makes no progress for this long is closed.
    pub idle_timeout: Duration,
}

/// An unauthenticated peer. Tighter limits apply if it is required to authenticate.
pub(super) struct Unauthenticated {
    /// When `access` last changed.
    since: Instant,
    /// When the peer last sent a request, not earlier than `since`.
    pub(super) step_at: Instant,
    pub(super) access: AnonymousAccess,
}

impl Unauthenticated {
    pub(super) fn new(access: AnonymousAccess) -> Self {
        Self { since: Instant::now(), step_at: Instant::now(), access }
    }

    pub(super) fn is_overdue(&self) -> bool {
        self.step_at.elapsed() >= LOGIN_STEP_TIMEOUT || self.since.elapsed() >= LOGIN_TIMEOUT
    }
}

impl Limits {
    pub fn of(config: &NodeConfig) -> Self {
        Self {
            requests_max: config.max_connection_requests as usize,
            memory_bytes_max: usize::try_from(config.connection_memory_bytes).unwrap_or(usize::MAX),
            send_timeout: config.send_timeout,
            idle_timeout: config.idle_timeout,
        }
    }

    /// The tighter limits for a client that must authenticate first.
    pub(super) fn before_authentication(self) -> Self {
        Self {
            requests_max: self.requests_max.min(UNAUTHENTICATED_REQUESTS_MAX),
            memory_bytes_max: self.memory_bytes_max.min(UNAUTHENTICATED_FRAME_BYTES_MAX),
            ..self
        }
    }
}
