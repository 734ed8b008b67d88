//! The HTTP and gRPC API: a gateway over the client library.
//!
//! `http` and `grpc` are two encodings of the operations in `produce`, `read`, `queue` and `manage`. The gateway
//! connects to the cluster as the caller, so that ACLs and quotas apply at each partition's leader. It
//! keeps nothing between requests that another broker would need: the position of a reader is in its
//! cursor. The broker that embeds it authenticates requests, and supplies [`Host`] and [`Caller`].
//!
//! The console shares the client cache, the host check and the lookups in `describe`.

mod cursor;
pub mod describe;
mod error;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod grpc;
mod hosts;
mod http;
mod manage;
mod messages;
mod produce;
mod queue;
mod read;
mod response;
mod sessions;
mod target;

use std::{any::Any, fmt, path::PathBuf, sync::Arc, time::Duration};

use axum::{
    body::Body,
    http::{HeaderMap, Request, Response, header},
};
use futures_util::{FutureExt as _, future::BoxFuture};
use tidemark_client::{Admin, ClientConfig};
use tidemark_formats::schemas::Schemas;
use tidemark_protocol::{
    Failure,
    messages::{ActForRequest, AuditActor, Operation, ResourceKind},
};
use tokio::sync::Semaphore;

use self::sessions::Session;
pub use self::{
    error::ApiError,
    hosts::unknown_host,
    http::{read_body, resumes_stream},
    sessions::{SessionError, Sessions},
    target::Target,
};

/// Largest body of an HTTP request, and largest gRPC message.
pub const REQUEST_BYTES_MAX: usize = 4 << 20;
/// Requests whose records are encoded with a schema at the same time.
const ENCODINGS_MAX: usize = 2;
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
const SESSIONS_MAX: usize = 256;
/// Long enough for a failover, and shorter than the timeouts of common proxies.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Bounds how long two brokers can disagree on a topic's partition count.
const METADATA_MAX_AGE: Duration = Duration::from_secs(10);
const REQUESTS_IN_FLIGHT: usize = 1024;

/// Memory of the broker's budget, which is released when this is dropped.
pub type Reservation = Box<dyn Any + Send + Sync>;

/// What the gateway needs of its broker.
pub trait Host: Send + Sync + 'static {
    /// `None`: the budget has no room now.
    fn reserve(&self, bytes: usize) -> Option<Reservation>;
    /// Runs a task until it ends or the broker stops.
    fn spawn(&self, task: BoxFuture<'static, ()>);
    fn is_ready(&self) -> bool;
}

/// The sender of one request, whom the broker has authenticated.
pub trait Caller: Send + Sync + 'static {
    /// Whom the gateway acts for. `None`: it uses its own permissions.
    fn principal(&self) -> Option<&ActForRequest>;
    /// The caller's name, address and protocol, for the audit log.
    fn actor(&self) -> Option<AuditActor> {
        None
    }
    /// Refuses early what the leader of a partition would refuse.
    fn require(&self, operation: Operation, kind: ResourceKind, name: &str) -> Result<(), Failure>;
    /// Completes when a stream must end: the credentials are no longer valid, or the broker stops.
    fn ended(&self) -> BoxFuture<'static, Failure>;
    /// Takes over the memory for what has been read of the request's body.
    fn take_upload(&self) -> Reservation;
}

/// The API of one broker. Clones are the same gateway.
#[derive(Clone)]
pub struct Gateway(Arc<Shared>);

struct Shared {
    host: Box<dyn Host>,
    /// The broker that new clients connect to.
    address: String,
    sessions: Sessions,
    schemas: Arc<Schemas>,
    encodings: Semaphore,
    services: grpc::Standard,
}

impl fmt::Debug for Gateway {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Gateway").finish_non_exhaustive()
    }
}

/// One request in progress.
#[derive(Clone)]
struct Call {
    shared: Arc<Shared>,
    caller: Arc<dyn Caller>,
}

impl Gateway {
    /// A gateway that connects to the broker at `address`, with the cluster's certificate if there is a
    /// `security_dir`. It keeps up to `schema_bytes` of parsed schemas.
    pub fn new(
        host: impl Host,
        address: String,
        security_dir: Option<PathBuf>,
        schema_bytes: usize,
    ) -> Self {
        let shared = Arc::new(Shared {
            host: Box::new(host),
            address,
            sessions: Sessions::new(SESSIONS_MAX, client_config, security_dir),
            schemas: Schemas::new(schema_bytes),
            encodings: Semaphore::new(ENCODINGS_MAX),
            services: grpc::Standard::default(),
        });
        let weak = Arc::downgrade(&shared);
        let sweeping = async move {
            loop {
                tokio::time::sleep(SWEEP_INTERVAL).await;
                let Some(shared) = weak.upgrade() else { return };
                shared.sessions.drop_idle();
            }
        };
        shared.host.spawn(sweeping.boxed());
        Self(shared)
    }

    /// Serves a request of gRPC, or one whose path [`is_api_path`].
    pub async fn serve(&self, caller: Arc<dyn Caller>, request: Request<Body>) -> Response<Body> {
        Call { shared: Arc::clone(&self.0), caller }.serve(request).await
    }
}

impl Call {
    /// An `async fn` is compiled in the crate that awaits it. The box keeps the gateway's code in this one.
    #[inline(never)]
    fn serve(self, request: Request<Body>) -> BoxFuture<'static, Response<Body>> {
        if is_grpc(request.headers()) {
            grpc::serve(self, request).boxed()
        } else {
            http::serve(self, request).boxed()
        }
    }

    /// The session for records. It serves all addresses that have the same principal, so the audit log
    /// gets no address from it.
    async fn session(&self) -> Result<Arc<Session>, ApiError> {
        let mut actor = self.caller.actor();
        if let Some(actor) = &mut actor {
            (actor.address, actor.protocol) = (None, "http".to_owned());
        }
        let key = (self.caller.principal().cloned(), actor);
        Ok(self.shared.sessions.get(&self.shared.address, key).await?)
    }

    /// The client for administrative requests. They are audited and authorized with the caller's address.
    async fn admin(&self) -> Result<Admin, ApiError> {
        let (mut principal, actor) = (self.caller.principal().cloned(), self.caller.actor());
        let address = actor.as_ref().and_then(|actor| actor.address.as_ref());
        if let (Some(principal), Some(address)) = (&mut principal, address) {
            principal.address.clone_from(address);
        }
        Ok(self.shared.sessions.get(&self.shared.address, (principal, actor)).await?.admin())
    }

    fn reserve(&self, bytes: usize) -> Result<Reservation, ApiError> {
        self.shared.host.reserve(bytes).ok_or_else(ApiError::out_of_memory)
    }
}

fn client_config(address: &str) -> ClientConfig {
    ClientConfig {
        client_id: "tidemark-api".to_owned(),
        connect_timeout: CONNECT_TIMEOUT,
        request_timeout: REQUEST_TIMEOUT,
        metadata_max_age: METADATA_MAX_AGE,
        max_in_flight: REQUESTS_IN_FLIGHT,
        ..ClientConfig::new(address)
    }
}

pub fn is_grpc(headers: &HeaderMap) -> bool {
    let content_type = headers.get(header::CONTENT_TYPE).map(header::HeaderValue::as_bytes);
    matches!(content_type, Some(b"application/grpc" | b"application/grpc+proto"))
}

/// Whether the path belongs to the HTTP API, or to the REST Proxy's produce route.
pub fn is_api_path(path: &str) -> bool {
    matches!(path.split('/').nth(1), Some("v1" | "topics"))
}

/// Whether a gRPC call is a health check, which needs no credentials.
pub fn is_health_check(path: &str) -> bool {
    path.starts_with("/grpc.health.v1.Health/")
}
