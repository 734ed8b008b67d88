//! The HTTP port: metrics, health checks and the console. [`Gate`] controls access.
//!
//! It listens before the logs are recovered, so that a broker can report a long recovery.

mod connections;
mod gate;
mod logout;

use std::sync::Arc;

use axum::{
    Router,
    body::{Body, Bytes},
    extract::{RawQuery, Request, State},
    http::{HeaderMap, StatusCode, Uri, header},
    middleware,
    response::{IntoResponse, Response},
    routing::get,
};
use futures_util::{FutureExt as _, TryStreamExt as _, future::BoxFuture, stream};
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use serde_json::{Value, json};
use tidemark_console::Console;
use tidemark_runtime::{
    health::{Health, HealthState, Reason},
    listen_error::ListenError,
    metrics::{Metrics, ScrapeDetail},
    tasks::Shutdown,
};
use tokio::net::TcpListener;

pub use self::gate::Gate;
use crate::{Peer, connection::Handler};

/// Content type of Prometheus' text format.
const METRICS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
/// A response is sent in parts of this size, so that a client times out only if it stops reading.
const PART_BYTES: usize = 64 << 10;
const INDEX: &str = "\
tidemarkd

  /                                the console, in a browser
  /metrics                         Prometheus metrics; add ?collect[]=partition for series per partition
  /health/live                     200 while the process runs
  /health/ready                    200 when it serves, 503 when not, with the reasons
  /health/caught-up                200 when it serves and its replicas have caught up since it started, else 503
";

/// The HTTP port, listening but not serving yet.
#[derive(Debug)]
pub struct HttpServer {
    listener: TcpListener,
    state: Shared,
    gate: Gate,
}

#[derive(Clone, Debug)]
struct Shared {
    health: Health,
    metrics: Metrics,
    console: Console,
}

impl HttpServer {
    /// Listens on `address` (`host:port`) and reports the actual address to `health`. This port has
    /// no console, and shows metrics and health to every caller.
    pub async fn bind(
        address: &str,
        health: Health,
        metrics: Metrics,
    ) -> Result<Self, ListenError> {
        let console = Console::new(tidemark_console::Level::Off, 0, || None, None);
        Self::bind_with(address, health, metrics, console, Gate::default()).await
    }

    /// As [`Self::bind`], with a console, and with a `gate` that decides who may see what.
    pub async fn bind_with(
        address: &str,
        health: Health,
        metrics: Metrics,
        console: Console,
        gate: Gate,
    ) -> Result<Self, ListenError> {
        let refused = |source| ListenError::new("http_listen", address, source);
        let listener = TcpListener::bind(address).await.map_err(refused)?;
        let local = listener.local_addr().map_err(refused)?;
        health.set_http_address(local);
        Ok(Self { listener, state: Shared { health, metrics, console }, gate })
    }

    /// Serves until shutdown, then finishes the requests in progress.
    pub fn run(self, shutdown: Shutdown) -> BoxFuture<'static, ()> {
        let router = Router::new()
            .route("/", get(index))
            .route("/metrics", get(metrics))
            .route("/health/live", get(live))
            .route("/health/ready", get(ready))
            .route("/health/caught-up", get(caught_up))
            .with_state(self.state.clone())
            .merge(self.state.console.router())
            .fallback(not_found)
            .layer(middleware::from_fn_with_state(self.gate.clone(), gate::check))
            .layer(middleware::from_fn(logout::check));
        let routes = Arc::new(Routes(TowerToHyperService::new(router)));
        Box::pin(connections::run(self.listener, self.gate, routes, shutdown))
    }
}

struct Routes(TowerToHyperService<Router>);

impl Handler for Routes {
    fn handle<'a>(&'a self, peer: &'a Arc<Peer>, mut request: Request) -> BoxFuture<'a, Response> {
        request.extensions_mut().insert(Arc::clone(peer));
        self.0.call(request).map(|Ok(response)| response.map(in_parts)).boxed()
    }
}

/// The router has already set `Content-Length`.
fn in_parts(body: Body) -> Body {
    let split = |mut rest: Bytes| {
        stream::iter(std::iter::from_fn(move || {
            let part = rest.split_to(rest.len().min(PART_BYTES));
            (!part.is_empty()).then_some(Ok::<_, axum::Error>(part))
        }))
    };
    Body::from_stream(body.into_data_stream().map_ok(split).try_flatten())
}

/// The console for browsers, which ask for HTML, and a list of paths for everything else.
async fn index(State(shared): State<Shared>, headers: HeaderMap) -> Response {
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    let is_browser = accept.is_some_and(|accept| accept.contains("text/html"));
    let page = if is_browser { shared.console.page() } else { None };
    page.unwrap_or_else(|| INDEX.into_response())
}

async fn metrics(State(shared): State<Shared>, RawQuery(query): RawQuery) -> Response {
    let detail = match query.as_deref().map_or(Ok(ScrapeDetail::default()), detail) {
        Ok(detail) => detail,
        Err(unknown) => {
            let message =
                format!("unknown `{unknown}`; the only collection is `collect[]=partition`\n");
            return (StatusCode::BAD_REQUEST, message).into_response();
        }
    };
    match tokio::task::spawn_blocking(move || shared.metrics.render(detail)).await {
        Ok(text) => ([(header::CONTENT_TYPE, METRICS_CONTENT_TYPE)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response(),
    }
}

/// Parses `collect[]=partition`. Prometheus escapes the brackets.
fn detail(query: &str) -> Result<ScrapeDetail, &str> {
    let mut detail = ScrapeDetail::default();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let is_collect =
            ["collect[]", "collect%5B%5D"].iter().any(|known| known.eq_ignore_ascii_case(name));
        if !is_collect || value != "partition" {
            return Err(pair);
        }
        detail.partitions = true;
    }
    Ok(detail)
}

async fn live() -> Response {
    respond(StatusCode::OK, &json!({ "live": true }))
}

async fn ready(State(shared): State<Shared>) -> Response {
    probe(HealthState::is_ready, &shared.health)
}

async fn caught_up(State(shared): State<Shared>) -> Response {
    probe(HealthState::has_caught_up, &shared.health)
}

fn probe(passes: impl Fn(&HealthState) -> bool, health: &Health) -> Response {
    let state = &health.state();
    let status = if passes(state) { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    respond(status, &ready_json(state, health.damage()))
}

/// `{"ready":false,"reasons":[{"reason":"starting","blocks":true,"detail":"recovering logs 3 of 10"}]}`
fn ready_json(state: &HealthState, damage: Option<String>) -> Value {
    let describe = |(reason, detail): (&Reason, &String)| json!({ "reason": reason.name(), "blocks": reason.blocks_readiness(), "detail": detail });
    let damage = damage.map(|it| json!({ "reason": "damaged", "blocks": false, "detail": it }));
    let reasons: Vec<_> = state.reasons.iter().map(describe).chain(damage).collect();
    json!({ "ready": state.is_ready(), "reasons": reasons })
}

fn respond(status: StatusCode, body: &Value) -> Response {
    (status, [(header::CONTENT_TYPE, "application/json")], format!("{body}\n")).into_response()
}

async fn not_found(uri: Uri) -> Response {
    let message = format!("not found: {}; `GET /` lists the endpoints\n", uri.path());
    (StatusCode::NOT_FOUND, message).into_response()
}

#[cfg(test)]
mod tests {
    use std::{net::SocketAddr, time::Duration};

    use tidemark_console::Level;
    use tidemark_runtime::{clock::Clock, tasks::Tasks};
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpStream,
    };

    use super::*;

    struct Served {
        address: SocketAddr,
        health: Health,
        tasks: Tasks,
    }

    async fn serve() -> Served {
        let health = Health::starting();
        let metrics = Metrics::new(Clock::start(), health.clone());
        let console = Console::new(Level::Read, 1, || None, None);
        let bound =
            HttpServer::bind_with("127.0.0.1:0", health.clone(), metrics, console, Gate::default())
                .await;
        let server = bound.unwrap();
        let address = server.listener.local_addr().unwrap();
        let tasks = Tasks::new(Shutdown::new());
        tasks.spawn("http", server.run(tasks.shutdown().clone()));
        Served { address, health, tasks }
    }

    async fn get(address: SocketAddr, path: &str) -> (String, String) {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut reply = String::new();
        stream.read_to_string(&mut reply).await.unwrap();
        let (head, body) = reply.split_once("\r\n\r\n").unwrap();
        (head.lines().next().unwrap().to_owned(), body.to_owned())
    }

    #[tokio::test]
    async fn readiness_follows_the_health_state_and_gives_the_reasons() {
        let served = serve().await;
        served.health.raise(Reason::Starting, "recovering \"logs\" 3 of 10");
        let (status, body) = get(served.address, "/health/ready").await;
        assert_eq!(status, "HTTP/1.1 503 Service Unavailable");
        let body: Value = serde_json::from_str(&body).unwrap();
        assert_eq!(body["reasons"][0]["reason"], "starting");
        assert_eq!(body["reasons"][0]["detail"], "recovering \"logs\" 3 of 10");

        served.health.clear(Reason::Starting);
        served.health.raise(Reason::DiskFull, "1MiB left");
        let (status, body) = get(served.address, "/health/ready").await;
        assert_eq!(status, "HTTP/1.1 200 OK", "{body}");
        assert!(body.contains("\"blocks\":false"), "{body}");
        assert_eq!(get(served.address, "/health/caught-up").await.0, "HTTP/1.1 200 OK");
        served.health.raise(Reason::CatchingUp, "7 replicas");
        assert_eq!(get(served.address, "/health/ready").await.0, "HTTP/1.1 200 OK");
        let (status, _) = get(served.address, "/health/caught-up").await;
        assert_eq!(status, "HTTP/1.1 503 Service Unavailable");
        assert_eq!(get(served.address, "/health/live").await.0, "HTTP/1.1 200 OK");
    }

    #[tokio::test]
    async fn metrics_are_served_and_unknown_paths_are_explained() {
        let served = serve().await;
        let (status, body) = get(served.address, "/metrics?collect%5B%5D=partition").await;
        assert_eq!(status, "HTTP/1.1 200 OK");
        assert!(body.contains("\ntidemark_ready 0\n"), "{body}");
        let (status, body) = get(served.address, "/metrics?collect[]=topics").await;
        assert_eq!(
            (status.as_str(), body.contains("collect[]=topics")),
            ("HTTP/1.1 400 Bad Request", true)
        );
        let (status, body) = get(served.address, "/metric").await;
        assert_eq!((status.as_str(), body.contains("/metric;")), ("HTTP/1.1 404 Not Found", true));
    }

    #[tokio::test]
    async fn browsers_get_the_console_and_programs_the_list_of_paths() {
        let served = serve().await;
        assert!(get(served.address, "/").await.1.starts_with("tidemarkd\n"));
        let browser = "/ HTTP/1.1\r\naccept: text/html,application/xhtml+xml\r\nx:";
        assert!(get(served.address, browser).await.1.starts_with("<!doctype html>"));
        let (status, body) = get(served.address, "/console/main.js").await;
        assert_eq!((status.as_str(), body.is_empty()), ("HTTP/1.1 200 OK", false));
        let (status, body) = get(served.address, "/console/api/topics").await;
        assert_eq!(status, "HTTP/1.1 503 Service Unavailable", "{body}");
    }

    #[tokio::test]
    async fn a_port_in_use_is_an_error_with_its_address() {
        let served = serve().await;
        let metrics = Metrics::new(Clock::start(), served.health.clone());
        let address = served.address.to_string();
        let error = HttpServer::bind(&address, served.health, metrics).await.unwrap_err();
        assert!(error.to_string().contains(&address), "{error}");
        assert!(error.to_string().contains("--http-listen"), "{error}");
    }

    #[tokio::test]
    async fn idle_connections_are_evicted_for_a_probe() {
        let served = serve().await;
        let mut silent = Vec::new();
        for _ in 0..600 {
            let mut stream = TcpStream::connect(served.address).await.unwrap();
            stream.write_all(b"GET /health/live HTTP/1.1\r\n").await.unwrap();
            silent.push(stream);
            if silent.len() % 100 == 0 {
                let (status, _) = get(served.address, "/health/live").await;
                assert_eq!(status, "HTTP/1.1 200 OK", "beside {}", silent.len());
            }
        }
        // An error: the broker has closed it, with bytes that it had not read.
        let first = tokio::time::timeout(Duration::from_secs(10), silent[0].read(&mut [0])).await;
        assert!(matches!(first, Ok(Ok(0) | Err(_))), "{first:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn an_incomplete_request_header_times_out() {
        let served = serve().await;
        let mut stream = TcpStream::connect(served.address).await.unwrap();
        let started_at = tokio::time::Instant::now();
        stream.write_all(b"GET /health/live HTTP/1.1\r\nhost: x\r\n\r\nGET /hea").await.unwrap();
        let mut reply = Vec::new();
        stream.read_to_end(&mut reply).await.unwrap();
        assert!(reply.starts_with(b"HTTP/1.1 200 OK"));
        let waited = started_at.elapsed();
        assert!((60..120).contains(&waited.as_secs()), "{waited:?}");
    }

    #[tokio::test]
    async fn an_idle_connection_does_not_delay_shutdown() {
        let served = serve().await;
        let _idle = TcpStream::connect(served.address).await.unwrap();
        served.tasks.shutdown().start();
        served.tasks.finished(Duration::from_secs(5)).await.unwrap();
    }
}
