//! The gateway's clients: one for each user, so that users share neither connections nor metadata.

use std::{
    collections::HashMap,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tidemark_client::{Admin, Client, ClientConfig, Consumer, Queue, Security};
use tidemark_formats::schemas::{Encoder, Part};
use tidemark_protocol::{
    ErrorCode,
    messages::{ActForRequest, AuditActor},
};
use tokio::{sync::OnceCell, time::Instant};

use crate::{ApiError, queue::QueueKey};

/// A client is dropped when no request has used it for so long.
const IDLE_MAX: Duration = Duration::from_mins(1);
/// Beyond this, the least recently used client is dropped.
const SESSIONS_MAX: usize = 256;
/// Long enough for a failover, and shorter than the timeouts of common proxies.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Bounds how long two brokers can disagree on a topic's partition count.
const METADATA_MAX_AGE: Duration = Duration::from_secs(10);
const REQUESTS_IN_FLIGHT: usize = 1024;

/// A topic, a part of its records, and the choice of a schema as the request wrote it.
pub(crate) type EncoderKey = (String, Part, String);

/// What the requests of one user share.
pub(crate) struct Session {
    pub(crate) client: Client,
    /// Consumers without partitions, which are kept for their connections.
    pub(crate) consumers: Mutex<Vec<Consumer>>,
    /// With the time of their lookup.
    pub(crate) encoders: Mutex<HashMap<EncoderKey, (Instant, Encoder)>>,
    pub(crate) queues: Mutex<HashMap<QueueKey, Queue>>,
}

impl Session {
    pub(crate) fn admin(&self) -> Admin {
        self.client.admin()
    }
}

/// Whose ACLs apply, and whom the audit log names.
type Key = (Option<ActForRequest>, Option<AuditActor>);

/// A session, once the first request that needs it has connected, and its last use.
type Slot = (Arc<OnceCell<Arc<Session>>>, Instant);

pub(crate) struct Sessions {
    address: String,
    security_dir: Option<PathBuf>,
    slots: Mutex<HashMap<Key, Slot>>,
}

impl Sessions {
    pub(crate) fn new(address: String, security_dir: Option<PathBuf>) -> Self {
        Self { address, security_dir, slots: Mutex::default() }
    }

    pub(crate) async fn get(
        &self,
        principal: Option<&ActForRequest>,
        actor: Option<AuditActor>,
    ) -> Result<Arc<Session>, ApiError> {
        let cell = {
            let (mut slots, key) = (lock(&self.slots), (principal.cloned(), actor.clone()));
            if slots.len() >= SESSIONS_MAX && !slots.contains_key(&key) {
                let oldest = slots.values().map(|(_, used_at)| *used_at).min();
                slots.retain(|_, (_, used_at)| Some(*used_at) > oldest);
            }
            let (cell, used_at) =
                slots.entry(key).or_insert_with(|| (Arc::default(), Instant::now()));
            *used_at = Instant::now();
            Arc::clone(cell)
        };
        cell.get_or_try_init(|| Box::pin(self.connect((principal.cloned(), actor)))).await.cloned()
    }

    /// A dropped client closes its connections when its last request ends.
    pub(crate) fn drop_idle(&self) {
        lock(&self.slots).retain(|_, (_, used_at)| used_at.elapsed() <= IDLE_MAX);
    }

    async fn connect(&self, (principal, actor): Key) -> Result<Arc<Session>, ApiError> {
        let config = ClientConfig {
            client_id: "tidemark-api".to_owned(),
            connect_timeout: CONNECT_TIMEOUT,
            request_timeout: REQUEST_TIMEOUT,
            metadata_max_age: METADATA_MAX_AGE,
            max_in_flight: REQUESTS_IN_FLIGHT,
            ..ClientConfig::new(&self.address)
        };
        // Read each time: the file may have been replaced.
        let security = self.security_dir.as_deref().map(Security::administrator).transpose();
        let security =
            security.map_err(|error| ApiError::new(ErrorCode::Internal, error.to_string()))?;
        let security = security.unwrap_or_default();
        let client = Client::connect_gateway(config, security, principal, actor).await?;
        let (consumers, encoders, queues) = Default::default();
        Ok(Arc::new(Session { client, consumers, encoders, queues }))
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
