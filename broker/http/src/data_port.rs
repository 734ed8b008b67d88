//! HTTP on the data port: the schema registry, and the gateway for the HTTP and gRPC API.
//!
//! Each request passes [`origins`] and [`gate`], and then goes to [`confluent`] or to the gateway.

mod confluent;
mod gate;
mod origins;

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use axum::{
    body::Body,
    http::{HeaderValue, Method, Request, Response, StatusCode, header},
};
use futures_util::{FutureExt as _, future::BoxFuture};
use tidemark_connection::Closed;
use tidemark_gateway::{
    ApiError, Gateway, Host, Reservation, is_api_path, is_grpc, is_health_check, resumes_stream,
};
use tidemark_protocol::{ErrorCode, Failure};
use tidemark_runtime::tasks::Shutdown;
use tidemark_security::access::{Caller, ConnectionSlot};
use tidemark_service::broker::Broker;
use tokio::sync::Semaphore;

use self::gate::HostRules;
use crate::{
    CHALLENGE, Peer,
    budget::{Ledger, Upload},
    connection::{self, Handler, Socket, Timeouts, Version},
};

/// It is longer than the idle timeouts of load balancers, so that they close a connection first.
const HEADER_TIMEOUT: Duration = Duration::from_secs(75);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a request waits while the pool is exhausted, before it is refused.
const MEMORY_WAIT: Duration = Duration::from_secs(5);
/// Requests that collect a list of the registry at the same time.
const LISTS_MAX: usize = 4;

/// What the HTTP connections of a broker share.
#[derive(Debug)]
pub struct Api {
    broker: Arc<Broker>,
    /// Where the gateway reaches this broker.
    address: String,
    /// It is created on first use.
    gateway: OnceLock<Gateway>,
    /// The names of this node that anonymous requests may use.
    hosts: Vec<String>,
    host_rules: HostRules,
    lists: Semaphore,
}

/// The API as one connection uses it.
struct Routes(Arc<Api>, ConnectionSlot);

impl Handler for Routes {
    fn handle<'a>(
        &'a self,
        peer: &'a Arc<Peer>,
        request: Request<Body>,
    ) -> BoxFuture<'a, Response<Body>> {
        self.0.respond(peer, &self.1, request).boxed()
    }
}

/// Which of the APIs a request is for. Each has its own form of errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Registry,
    Http,
    /// An HTTP request that continues a stream of events.
    ResumedStream,
    Grpc,
}

impl Kind {
    fn of<B>(request: &Request<B>) -> Self {
        match request.uri().path() {
            _ if is_grpc(request.headers()) => Self::Grpc,
            path if !is_api_path(path) || path == "/v1/metadata/id" => Self::Registry,
            _ if request.method() == Method::GET && resumes_stream(request.headers()) => {
                Self::ResumedStream
            }
            _ => Self::Http,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Registry => "registry",
            Self::Http | Self::ResumedStream => "http",
            Self::Grpc => "grpc",
        }
    }

    fn refuse(self, failure: Failure) -> Response<Body> {
        match self {
            Self::Registry => confluent::Error::from(failure).into_response(),
            Self::Http => ApiError::from(failure).into_http(),
            Self::ResumedStream => ApiError::from(failure).into_resumed_stream(),
            Self::Grpc => ApiError::from(failure).into_grpc(),
        }
    }
}

impl Api {
    pub fn new(broker: Arc<Broker>, address: String, hosts: Vec<String>) -> Self {
        let (gateway, host_rules, lists) =
            (OnceLock::new(), HostRules::default(), Semaphore::new(LISTS_MAX));
        Self { broker, address, gateway, hosts, host_rules, lists }
    }

    /// Serves a connection until it ends. `None`: `close` has ended it.
    pub fn serve(
        self: &Arc<Self>,
        socket: Socket,
        version: Version,
        caller: Caller,
        close: Shutdown,
        slot: ConnectionSlot,
    ) -> BoxFuture<'_, Option<Closed>> {
        let (broker, is_encrypted) = (&self.broker, matches!(socket, Socket::Right(_)));
        let ledger = Ledger::new(broker.memory.api.clone());
        let peer = Peer { caller, is_encrypted, version, close, ledger };
        let (send, idle) = (broker.config.send_timeout, broker.config.idle_timeout);
        let timeouts = Timeouts { header: HEADER_TIMEOUT, send, idle, close: CLOSE_TIMEOUT };
        let routes = Arc::new(Routes(Arc::clone(self), slot));
        Box::pin(connection::serve(socket, peer, routes, timeouts, &broker.tasks))
    }

    async fn respond(
        &self,
        peer: &Peer,
        slot: &ConnectionSlot,
        request: Request<Body>,
    ) -> Response<Body> {
        let kind = Kind::of(&request);
        let origin = origins::check(&self.broker.config.api_origins, &request);
        let mut response = match &origin {
            Err(failure) => kind.refuse(failure.clone()),
            Ok(Some(_)) if origins::is_preflight(&request) => origins::preflight(request.headers()),
            Ok(_) => Box::pin(self.dispatch(peer, slot, kind, request))
                .await
                .unwrap_or_else(|it| kind.refuse(it)),
        };
        let (status, headers) = (response.status(), response.headers_mut());
        origins::allow(origin.ok().flatten(), headers);
        // A response depends on its user, and holds other users' text.
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        if status == StatusCode::UNAUTHORIZED && self.is_private(peer) {
            headers.insert(header::WWW_AUTHENTICATE, CHALLENGE);
        }
        let outcome = match headers.get("grpc-status").map(HeaderValue::as_bytes) {
            // DEADLINE_EXCEEDED, INTERNAL, UNAVAILABLE and DATA_LOSS.
            Some(b"4" | b"13" | b"14" | b"15") => "failed",
            Some(code) if code != b"0" => "refused",
            _ if status.is_server_error() => "failed",
            _ if status.is_client_error() => "refused",
            _ => "ok",
        };
        self.broker.metrics.api().responded(kind.name(), outcome);
        response
    }

    async fn dispatch(
        &self,
        peer: &Peer,
        slot: &ConnectionSlot,
        kind: Kind,
        request: Request<Body>,
    ) -> Result<Response<Body>, Failure> {
        let (parts, body) = request.into_parts();
        let (upload, body) = Upload::count(&peer.ledger, body);
        let is_probe = kind == Kind::Grpc && is_health_check(parts.uri.path());
        let login = if is_probe {
            self.anonymous(peer)
        } else {
            self.authenticate(peer, slot, &parts, kind.name()).await?
        };
        let pool = &self.broker.memory.api;
        if pool.is_exhausted()
            && !is_probe
            && tokio::time::timeout(MEMORY_WAIT, pool.claim(1)).await.is_err()
        {
            return Err(ApiError::out_of_memory().failure().clone());
        }
        if kind == Kind::Registry {
            return Ok(confluent::serve(&login.broker, &self.lists, parts, body, &upload).await);
        }
        if !is_probe && self.broker.tls.is_none() && self.broker.image().access().enforced {
            let message = "this cluster enforces ACLs, so the API has to act for its callers, which needs \
                           `security_dir` on the brokers";
            return Err(Failure::new(ErrorCode::NotAuthorized, message));
        }
        let caller = self.caller(peer, login, upload);
        Ok(self.gateway().serve(caller, Request::from_parts(parts, body)).await)
    }

    fn gateway(&self) -> &Gateway {
        self.gateway.get_or_init(|| {
            let (broker, address) = (&self.broker, self.address.clone());
            let schema_bytes = broker.memory.schemas.capacity_bytes() / 2;
            Gateway::new(
                GatewayHost(Arc::clone(broker)),
                address,
                broker.config.security_dir.clone(),
                schema_bytes,
            )
        })
    }
}

struct GatewayHost(Arc<Broker>);

impl Host for GatewayHost {
    /// Leaves a quarter of the pool to requests, so that streams cannot starve them.
    fn reserve(&self, bytes: usize) -> Option<Reservation> {
        let pool = &self.0.memory.api;
        let fits = pool.used_bytes().saturating_add(bytes) <= pool.capacity_bytes() / 4 * 3;
        Some(Box::new(fits.then(|| pool.charge(bytes))?))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        let shutdown = self.0.tasks.shutdown().clone();
        self.0.tasks.spawn("api", async move { shutdown.or_stop(task).await });
    }

    fn is_ready(&self) -> bool {
        self.0.health.state().is_ready()
    }
}
