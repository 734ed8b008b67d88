//! A connection pool for one purpose: one connection per address, opened on demand and reopened
//! after a failure.
//!
//! After a failed attempt, an address is retried only after a backoff that grows with each failure.
//! The pool hands out connections; it does not retry requests.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tokio::time::{Instant, sleep_until};

use crate::{
    act_for::act_for, config::Settings, connection::Connection, error::ConnectError, tasks,
};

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
        if let Some(connection) = link.connection.as_ref().filter(|held| !held.is_lost()) {
            return Ok(connection.clone());
        }
        link.connection = None;
        if let Some(not_before) = link.not_before {
            sleep_until(not_before).await;
        }
        match self.open(address).await {
            Ok(connection) => {
                let connection = Arc::new(connection);
                *link = Link { connection: Some(connection.clone()), ..Link::default() };
                Ok(connection)
            }
            Err(error) => {
                link.failures = link.failures.saturating_add(1);
                let (first, longest) = (self.config.retry_backoff, self.config.retry_backoff_max);
                link.not_before =
                    Some(Instant::now() + tasks::pause(first, longest, link.failures));
                Err(error)
            }
        }
    }

    async fn open(&self, address: &Arc<str>) -> Result<Connection, ConnectError> {
        let connection = Connection::open(address, &self.config).await?;
        if let Some(login) = &self.config.login {
            login.log_in(&connection, address, self.config.connect_timeout).await?;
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
