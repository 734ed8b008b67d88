//! Settings for connections, timeouts and retries.

use std::{ops::Deref, sync::Arc, time::Duration};

use tidemark_protocol::{
    backoff::Schedule,
    messages::{ActForRequest, DeclareActorRequest},
};

use crate::{routes::Routes, security::Security};

/// Settings of a [`crate::Client`].
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// Addresses of brokers to connect to first, each `host:port`. One that answers is enough, also
    /// behind a forwarded port: it relays to brokers whose advertised addresses are unreachable.
    /// Default: `127.0.0.1:9092`.
    pub bootstrap: Vec<String>,
    /// Name of this program. Members of groups send it to the broker, which shows it in
    /// `tidemark group describe`. Quotas go by the user, not by this name. Default: `tidemark-client`.
    pub client_id: String,
    /// Time limit for one attempt to resolve the name, connect and agree on a protocol version.
    /// Default: 10 s.
    pub connect_timeout: Duration,
    /// How long a broker may take to answer a request, on top of any wait that the request itself
    /// asks for. After that the connection is closed as dead. Default: 30 s.
    pub request_timeout: Duration,
    /// First pause before a retry. Pauses grow by a quarter with each failure, so that a new leader
    /// is found soon after its election, and are drawn at random between half and all of that
    /// length. Default: 5 ms.
    pub retry_backoff: Duration,
    /// Longest pause before a retry. Default: 1 s.
    pub retry_backoff_max: Duration,
    /// Age at which metadata about topics and leaders is refreshed without an error. Default: 5
    /// min.
    pub metadata_max_age: Duration,
    /// Most unanswered requests on one connection. Further requests wait. Default: 64.
    pub max_in_flight: usize,
}

impl ClientConfig {
    pub(crate) fn retry_schedule(&self) -> Schedule {
        Schedule::gradual(self.retry_backoff, self.retry_backoff_max)
    }

    /// The defaults, with the addresses to connect to first: `host:port`, or several with commas between them.
    pub fn new(bootstrap: impl Into<String>) -> Self {
        Self { bootstrap: addresses(&bootstrap.into()), ..Self::default() }
    }
}

/// The addresses in a list that is separated by commas.
pub(crate) fn addresses(list: &str) -> Vec<String> {
    list.split(',').map(str::trim).filter(|it| !it.is_empty()).map(str::to_owned).collect()
}

impl Default for ClientConfig {
    fn default() -> Self {
        Self {
            bootstrap: vec!["127.0.0.1:9092".to_owned()],
            client_id: "tidemark-client".to_owned(),
            connect_timeout: Duration::from_secs(10),
            request_timeout: Duration::from_secs(30),
            retry_backoff: Duration::from_millis(5),
            retry_backoff_max: Duration::from_secs(1),
            metadata_max_age: Duration::from_mins(5),
            max_in_flight: 64,
        }
    }
}

/// What a client was made with.
#[derive(Clone, Debug, Default)]
pub(crate) struct Settings {
    pub(crate) config: ClientConfig,
    pub(crate) security: Security,
    #[cfg(feature = "login")]
    pub(crate) login: Option<Arc<crate::login::Login>>,
    pub(crate) act_for: Option<Arc<ActForRequest>>,
    pub(crate) actor: Option<Arc<DeclareActorRequest>>,
    pub(crate) routes: Arc<Routes>,
}

impl Deref for Settings {
    type Target = ClientConfig;

    fn deref(&self) -> &ClientConfig {
        &self.config
    }
}
