//! The web console: a browser UI for a cluster, and its JSON API.
//!
//! The console accesses the cluster through the client library like any other client, so every
//! broker serves the same view. Each broker supplies its counters through [`Console::record`] and
//! serves the resulting [`Console::samples`] to the other consoles, which merge them into charts.
//! While no page is open, the console holds no connections and does no other work.
//!
//! Paths under `/console/` are internal to the UI and change with it. Programs should use the wire
//! protocol or `tidemark -o json`.

mod access;
mod administer;
mod assets;
mod audit;
mod cluster;
mod failure;
mod groups;
mod guard;
mod history;
mod lags;
mod level;
mod paging;
mod queues;
mod records;
mod samples;
mod schemas;
mod session;
mod text;
mod topics;
mod write;

use std::{
    fmt,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use axum::{
    Router, middleware,
    response::Response,
    routing::{get, post},
};
use tidemark_client::ClientConfig;
use tidemark_formats::schemas::Schemas;
use tidemark_gateway::Sessions;
use tidemark_protocol::messages::DescribeHistoryResponse;
use tokio::sync::Semaphore;

use self::{
    failure::Failure,
    guard::SeenChanges,
    history::History,
    lags::{GroupLag, Lags},
};
pub use self::{history::Totals, level::Level, session::User};

/// Longest wait for the cluster's response to one request of the page.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit of a change. It is longer than that of a read, because logs may be created or deleted.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);
/// The console has a client for each user and address, so that the audit log can name both.
const SESSIONS_MAX: usize = 64;
/// Pages that read records or format schemas at the same time. Others wait, because a search is expensive.
const READERS_MAX: usize = 4;
/// The cache of parsed schemas.
const SCHEMAS_BYTES_MAX: usize = 4 << 20;

/// The console of one broker. Clones are the same console.
#[derive(Clone, Debug)]
pub struct Console {
    shared: Arc<Shared>,
    /// Host names that are accepted without a login, besides addresses and private names.
    hosts: Arc<[String]>,
}

struct Shared {
    level: Level,
    /// The broker that serves the page.
    broker_id: u32,
    /// Where the broker listens, once it does.
    broker: Box<dyn Fn() -> Option<String> + Send + Sync>,
    sessions: Sessions,
    readers: Arc<Semaphore>,
    schemas: Arc<Schemas>,
    history: Mutex<History>,
    lags: Mutex<Lags>,
    changes: Mutex<SeenChanges>,
}

impl fmt::Debug for Shared {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Console").field("level", &self.level).finish_non_exhaustive()
    }
}

impl Console {
    /// The console of the broker with this id. `broker` returns its address (`host:port`), or `None` while it does not
    /// listen yet. With a `security_dir`, the console connects as the administrator, and acts for the [`User`] of each
    /// request that has one.
    ///
    /// # Panics
    /// Outside a Tokio runtime.
    pub fn new(
        level: Level,
        broker_id: u32,
        broker: impl Fn() -> Option<String> + Send + Sync + 'static,
        security_dir: Option<PathBuf>,
    ) -> Self {
        let shared = Shared {
            level,
            broker_id,
            broker: Box::new(broker),
            sessions: Sessions::new(SESSIONS_MAX, client_config, security_dir),
            readers: Arc::new(Semaphore::new(READERS_MAX)),
            schemas: Schemas::new(SCHEMAS_BYTES_MAX),
            history: Mutex::default(),
            lags: Mutex::default(),
            changes: Mutex::default(),
        };
        Self { shared: Arc::new(shared), hosts: Arc::default() }
    }

    /// Also serves requests without a login that name one of these hosts.
    #[must_use]
    pub fn with_hosts(self, hosts: impl IntoIterator<Item = String>) -> Self {
        Self { hosts: hosts.into_iter().collect(), ..self }
    }

    /// The console's pages and their JSON, below `/console/`. Empty with [`Level::Off`].
    pub fn router(&self) -> Router {
        let level = self.level();
        if level == Level::Off {
            return Router::new();
        }
        let mut router = Router::new()
            .route("/console/{file}", get(assets::serve))
            .route("/console/api/cluster", get(cluster::show))
            .route("/console/api/history", get(history::show))
            .route("/console/api/topics", get(topics::list))
            .route("/console/api/topics/figures", get(topics::figures))
            .route("/console/api/topic", get(topics::show))
            .route("/console/api/topic/groups", get(groups::readers))
            .route("/console/api/groups", get(groups::list))
            .route("/console/api/group", get(groups::show))
            .route("/console/api/group/queue", get(queues::show))
            .route("/console/api/group/lag", get(lags::show))
            .route("/console/api/subjects", get(schemas::subjects::list))
            .route("/console/api/subject", get(schemas::subject))
            .route("/console/api/subject/version", get(schemas::version))
            .route("/console/api/subject/diff", get(schemas::difference))
            .route("/console/api/access/users", get(access::users))
            .route("/console/api/access/acls", get(access::acls))
            .route("/console/api/access/quotas", get(access::quotas))
            .route("/console/api/access/topic", get(access::topic))
            .route("/console/api/audit", get(audit::search));
        if level >= Level::Read {
            router = router
                .route("/console/api/records", get(records::list))
                .route("/console/api/records/new", get(records::follow))
                .route("/console/api/records/download", post(records::download))
                .route("/console/api/record", get(records::show));
        }
        if level >= Level::Write {
            router = router
                .route("/console/api/records/write", post(write::records))
                .route("/console/api/group/redrive", post(queues::redrive))
                .route("/console/api/group/seek", post(write::seek))
                .route("/console/api/group/undo", post(write::undo));
        }
        if level >= Level::Admin {
            router = router
                .route("/console/api/topic/known-settings", get(administer::known_settings))
                .route("/console/api/topic/create", post(administer::create))
                .route("/console/api/topic/alter", post(administer::alter))
                .route("/console/api/topic/add-partitions", post(administer::add_partitions))
                .route("/console/api/topic/loss", get(administer::deletion::loss))
                .route("/console/api/topic/delete", post(administer::deletion::delete));
        }
        router
            .layer(middleware::from_fn_with_state(self.clone(), guard::check))
            .with_state(self.clone())
    }

    /// The page itself, for `/`. `None` with [`Level::Off`].
    pub fn page(&self) -> Option<Response> {
        (self.level() > Level::Off).then(assets::page)
    }

    /// Takes the broker's counters for the charts. Call it every [`Self::record_interval`], also while no page is open.
    /// It also closes connections that no page has needed for a while.
    pub fn record(&self, totals: Totals) {
        self.shared.history.lock().unwrap_or_else(PoisonError::into_inner).record(totals);
        self.shared.sessions.drop_idle();
    }

    /// Takes the unread records of the groups that this broker coordinates, each time that [`Self::record`] is called.
    pub fn record_lags(&self, measured: impl Iterator<Item = (String, u64)>) {
        let measured = measured.map(|(group, records)| GroupLag { group, records });
        self.shared.lags.lock().unwrap_or_else(PoisonError::into_inner).record(measured);
    }

    /// What was recorded in the last hour: a group's lag, or without `group` the traffic. It is the
    /// broker's response to `describe_history`.
    pub fn samples(&self, group: Option<&str>) -> DescribeHistoryResponse {
        let Shared { history, lags, .. } = &*self.shared;
        let mut response = DescribeHistoryResponse::default();
        if let Some(group) = group {
            response.lag = lags.lock().unwrap_or_else(PoisonError::into_inner).samples(group);
        } else {
            response.traffic = history.lock().unwrap_or_else(PoisonError::into_inner).samples();
        }
        response
    }

    /// How often to call [`Self::record`].
    pub const fn record_interval() -> Duration {
        samples::INTERVAL
    }

    fn level(&self) -> Level {
        self.shared.level
    }

    /// The address to connect to.
    fn address(&self) -> Result<String, Failure> {
        (self.shared.broker)().ok_or_else(Failure::starting)
    }
}

fn client_config(address: &str) -> ClientConfig {
    ClientConfig {
        client_id: "tidemark-console".to_owned(),
        connect_timeout: REQUEST_TIMEOUT,
        request_timeout: REQUEST_TIMEOUT,
        ..ClientConfig::new(address)
    }
}
