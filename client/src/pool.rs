//! A connection pool for one purpose: one connection per address, opened on demand and reopened
//! after a failure.
//!
//! After a failed attempt, an address is retried only after a backoff that grows with each failure.
//! The pool hands out connections; it does not retry requests.

use std::{
    collections::HashMap,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::future::{BoxFuture, Either, select};
use tidemark_protocol::messages::{MetadataRequest, RelayRequest};
use tokio::time::{Instant, sleep_until, timeout};

use crate::{
    act_for::act_for,
    config::Settings,
    connection::Connection,
    error::{ConnectError, RequestError},
    release::require_supported,
    routes::Expected,
    tasks, telemetry,
};

/// The head start of a direct connection over a relayed one.
const RELAY_AFTER: Duration = Duration::from_secs(1);

/// Connections for one purpose. Dropping it closes those that are not in use elsewhere.
#[derive(Debug)]
pub(crate) struct Pool {
    config: Settings,
    slots: Mutex<HashMap<Arc<str>, Arc<Slot>>>,
}

/// One address. The lock is held while connecting, so that concurrent callers share one attempt.
#[derive(Debug, Default)]
struct Slot(tokio::sync::Mutex<Link>);

#[derive(Debug, Default)]
struct Link {
    connection: Option<Arc<Connection>>,
    failures: u32,
    not_before: Option<Instant>,
}

impl Pool {
    pub(crate) fn new(config: Settings) -> Self {
        Self { config, slots: Mutex::default() }
    }

    /// The connection to `address`, opened if necessary. Waits for the pause after a failure to
    /// end, and returns `TimedOut` if `deadline` comes first.
    pub(crate) async fn get(
        &self,
        address: &Arc<str>,
        deadline: Instant,
    ) -> Result<Arc<Connection>, ConnectError> {
        let begun = Instant::now();
        let connecting = self.get_without_deadline(address);
        tokio::time::timeout_at(deadline, connecting).await.unwrap_or_else(|_| {
            Err(ConnectError::TimedOut { address: address.clone(), after: begun.elapsed() })
        })
    }

    async fn get_without_deadline(
        &self,
        address: &Arc<str>,
    ) -> Result<Arc<Connection>, ConnectError> {
        let slot = self.slots().entry(address.clone()).or_default().clone();
        let mut link = slot.0.lock().await;
        if let Some(connection) = link.connection.as_ref().filter(|held| held.is_usable()) {
            return Ok(connection.clone());
        }
        link.connection = None;
        if let Some(not_before) = link.not_before {
            sleep_until(not_before).await;
        }
        match self.open_boxed(address).await {
            Ok(connection) => {
                let connection = Arc::new(connection);
                *link = Link { connection: Some(connection.clone()), ..Link::default() };
                Ok(connection)
            }
            Err(error) => {
                telemetry::connection_failed();
                if link.failures == 0 && matches!(error, ConnectError::CredentialsOutdated { .. }) {
                    tracing::warn!(%error, "waiting for new credentials");
                }
                link.failures = link.failures.saturating_add(1);
                let pause = self.config.retry_schedule().pause(link.failures, tasks::random_u64());
                link.not_before = Some(Instant::now() + pause);
                Err(error)
            }
        }
    }

    /// Without the box, every future that sends a request would contain this large one, and every crate
    /// that awaits one would compile it again.
    #[inline(never)]
    fn open_boxed<'a>(
        &'a self,
        address: &'a Arc<str>,
    ) -> BoxFuture<'a, Result<Connection, ConnectError>> {
        Box::pin(self.open(address))
    }

    /// Connects directly. If that fails or takes long, and no advertised address has worked yet, it
    /// also tries the relay of a bootstrap broker.
    async fn open(&self, address: &Arc<str>) -> Result<Connection, ConnectError> {
        let routes = &self.config.routes;
        let relays = routes.relays(address, &self.config.bootstrap);
        let Some(expected) = routes.in_doubt(address).filter(|_| !relays.is_empty()) else {
            return self.open_directly(address).await;
        };
        let mut direct = Box::pin(async {
            let connection = self.open_directly(address).await?;
            self.verify(&connection, address, &expected).await?;
            routes.reached_directly();
            Ok(connection)
        });
        let early = timeout(RELAY_AFTER, &mut direct).await;
        let relayed = Box::pin(self.open_relayed(address, &relays, &expected));
        match early {
            Ok(Ok(connection)) => Ok(connection),
            Ok(Err(error)) => relayed.await.ok_or(error),
            Err(_slow) => match select(direct, relayed).await {
                Either::Left((Ok(connection), _)) | Either::Right((Some(connection), _)) => {
                    Ok(connection)
                }
                Either::Left((Err(error), relayed)) => relayed.await.ok_or(error),
                Either::Right((None, direct)) => direct.await,
            },
        }
    }

    async fn open_relayed(
        &self,
        address: &Arc<str>,
        relays: &[&str],
        expected: &Expected,
    ) -> Option<Connection> {
        let request = RelayRequest::new(expected.broker_id);
        for &bootstrap in relays {
            let failed = |error: &dyn std::error::Error| {
                tracing::debug!(%address, bootstrap, %error, "cannot connect through a relay");
            };
            let opened = self.open_directly(&bootstrap.into()).await;
            let Ok(connection) = opened.inspect_err(|error| failed(error)) else {
                continue;
            };
            let deadline = Instant::now() + self.config.connect_timeout;
            let relayed = connection.ask(&request, deadline).await;
            relayed.inspect_err(|error| failed(error)).ok()?;
            let supported =
                require_supported(&connection, address, self.config.connect_timeout).await;
            supported.inspect_err(|error| failed(error)).ok()?;
            let verified = self.verify(&connection, address, expected).await;
            verified.inspect_err(|error| failed(error)).ok()?;
            if self.config.routes.relayed() {
                tracing::info!(%address, bootstrap, "an advertised address is unreachable; relaying through the bootstrap broker");
            }
            return Some(connection);
        }
        None
    }

    /// Fails if another broker answers. An address on the far side of a tunnel may exist here too.
    async fn verify(
        &self,
        connection: &Connection,
        address: &Arc<str>,
        expected: &Expected,
    ) -> Result<(), ConnectError> {
        let (request, deadline) =
            (MetadataRequest::NO_TOPICS, Instant::now() + self.config.connect_timeout);
        let problem = match connection.request(&request, Vec::new(), Duration::ZERO, deadline).await
        {
            Ok((found, _))
                if *found.cluster_id != *expected.cluster_id
                    || found.broker_id != expected.broker_id =>
            {
                format!("broker {} of cluster {} answers there", found.broker_id, found.cluster_id)
            }
            // A refusal is repeated for the caller's own request.
            Ok(_) | Err(RequestError::Refused(_)) => return Ok(()),
            Err(error) => error.to_string(),
        };
        Err(ConnectError::Refused {
            address: address.clone(),
            source: io::Error::other(problem).into(),
        })
    }

    async fn open_directly(&self, address: &Arc<str>) -> Result<Connection, ConnectError> {
        #[cfg_attr(not(feature = "login"), expect(unused_mut, reason = "only a login expires"))]
        let mut connection = Connection::open(address, &self.config).await?;
        require_supported(&connection, address, self.config.connect_timeout).await?;
        #[cfg(feature = "login")]
        if let Some(login) = &self.config.login {
            connection.renew_at = login.log_in(&connection, address, &self.config).await?;
        }
        if let Some(actor) = &self.config.actor {
            // Only the audit log needs it. If the connection has failed, the next request reports that.
            let deadline = Instant::now() + self.config.connect_timeout;
            drop(connection.ask(&**actor, deadline).await);
        }
        if let Some(user) = &self.config.act_for {
            act_for(user, &connection, address, self.config.connect_timeout).await?;
        }
        Ok(connection)
    }

    /// How many attempts to connect have failed in a row; 0 for an address never tried, and while
    /// an attempt is under way.
    pub(crate) fn failures(&self, address: &str) -> u32 {
        let slot = self.slots().get(address).cloned();
        slot.map_or(0, |slot| slot.0.try_lock().map_or(0, |link| link.failures))
    }

    fn slots(&self) -> MutexGuard<'_, HashMap<Arc<str>, Arc<Slot>>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
