//! The clients of the gateway and of the console: one for each user, so that users share neither
//! connections nor cached metadata.

use std::{
    collections::HashMap,
    fmt,
    hash::Hash,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::{FutureExt as _, future::BoxFuture};
use tidemark_client::{Admin, Client, ClientConfig, ConnectError, Consumer, Queue, Security};
use tidemark_formats::schemas::{Encoder, Part};
use tidemark_protocol::messages::{ActForRequest, AuditActor};
use tokio::{sync::OnceCell, time::Instant};

/// A client is dropped when no request has used it for so long.
const IDLE_MAX: Duration = Duration::from_mins(1);

/// Most groups for which a session keeps a connection to the coordinator.
const GROUPS_KEPT: usize = 16;

/// A topic, a part of its records, and the choice of a schema as the request wrote it.
pub(crate) type EncoderKey = (String, Part, String);

/// A group, its topic, and the duration of locks in milliseconds.
pub(crate) type QueueKey = (String, Option<String>, u32);

/// What the requests of one user share.
pub(crate) struct Session {
    pub(crate) client: Client,
    /// Consumers without partitions, which are kept for their connections.
    pub(crate) consumers: Mutex<Vec<Consumer>>,
    /// Each encoder has the time at which its schema was looked up.
    pub(crate) encoders: Mutex<HashMap<EncoderKey, (Instant, Encoder)>>,
    pub(crate) queues: Mutex<HashMap<QueueKey, Queue>>,
    groups: Mutex<HashMap<String, Admin>>,
}

impl Session {
    pub(crate) fn admin(&self) -> Admin {
        self.client.admin()
    }

    /// Like [`Self::admin`], but it keeps its connection to the group's coordinator for the next request.
    pub(crate) fn admin_of_group(&self, group: &str) -> Admin {
        cached(&self.groups, GROUPS_KEPT, group.to_owned(), |_| self.admin())
    }
}

/// Whose ACLs apply (`None`: those of the cluster's certificate), and whom the audit log names.
type Key = (Option<ActForRequest>, Option<AuditActor>);

/// It holds a session once the first request that needs it has connected.
type Slot = Arc<OnceCell<Arc<Session>>>;

/// Why a user has no client.
#[derive(Debug)]
pub enum SessionError {
    /// The cluster's certificate cannot be read.
    Certificate(String),
    Connect(ConnectError),
}

impl fmt::Display for SessionError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Certificate(why) => out.write_str(why),
            Self::Connect(error) => error.fmt(out),
        }
    }
}

/// A cache of sessions.
pub struct Sessions {
    /// Beyond this, the least recently used session is dropped.
    capacity: usize,
    /// The settings of a client for a broker's address.
    config: fn(&str) -> ClientConfig,
    security_dir: Option<PathBuf>,
    /// The slots and their last use.
    slots: Mutex<HashMap<Key, (Slot, Instant)>>,
}

impl Sessions {
    pub fn new(
        capacity: usize,
        config: fn(&str) -> ClientConfig,
        security_dir: Option<PathBuf>,
    ) -> Self {
        Self { capacity, config, security_dir, slots: Mutex::default() }
    }

    /// The client that acts for `principal`. A new one connects to the broker at `address`.
    pub fn client<'a>(
        &'a self,
        address: &'a str,
        principal: Option<ActForRequest>,
        actor: Option<AuditActor>,
    ) -> BoxFuture<'a, Result<Client, SessionError>> {
        async move { Ok(self.get(address, (principal, actor)).await?.client.clone()) }.boxed()
    }

    pub(crate) async fn get(&self, address: &str, key: Key) -> Result<Arc<Session>, SessionError> {
        let slot = self.slot(key.clone());
        slot.get_or_try_init(|| Box::pin(self.connect(address, key))).await.cloned()
    }

    /// A dropped client closes its connections when its last request ends.
    pub fn drop_idle(&self) {
        lock(&self.slots).retain(|_, (_, used_at)| used_at.elapsed() <= IDLE_MAX);
    }

    fn slot(&self, key: Key) -> Slot {
        let mut slots = lock(&self.slots);
        if slots.len() >= self.capacity && !slots.contains_key(&key) {
            let oldest = slots.values().map(|(_, used_at)| *used_at).min();
            slots.retain(|_, (_, used_at)| Some(*used_at) > oldest);
        }
        let (slot, used_at) = slots.entry(key).or_insert_with(|| (Slot::default(), Instant::now()));
        *used_at = Instant::now();
        Arc::clone(slot)
    }

    async fn connect(
        &self,
        address: &str,
        (principal, actor): Key,
    ) -> Result<Arc<Session>, SessionError> {
        // The file is read each time, because it may have been replaced.
        let security = self.security_dir.as_deref().map(Security::administrator).transpose();
        let security = security.map_err(|error| SessionError::Certificate(error.to_string()))?;
        let (config, security) = ((self.config)(address), security.unwrap_or_default());
        let client = Client::connect_for(config, security, principal, actor).await;
        let client = client.map_err(SessionError::Connect)?;
        let (consumers, encoders, queues, groups) = Default::default();
        Ok(Arc::new(Session { client, consumers, encoders, queues, groups }))
    }
}

impl fmt::Debug for Sessions {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Sessions").field("capacity", &self.capacity).finish_non_exhaustive()
    }
}

/// The value of `key`, which `create` makes if the cache lacks it. A full cache is emptied first.
pub(crate) fn cached<K: Eq + Hash, V: Clone>(
    cache: &Mutex<HashMap<K, V>>,
    capacity: usize,
    key: K,
    create: impl FnOnce(&K) -> V,
) -> V {
    let mut cache = lock(cache);
    if cache.len() >= capacity && !cache.contains_key(&key) {
        cache.clear();
    }
    cache.entry(key).or_insert_with_key(create).clone()
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn clients_are_separate_bounded_and_dropped_when_idle() {
        let sessions = Sessions::new(64, crate::client_config, None);
        let own = sessions.slot((None, None));
        for host in 0..=u8::MAX {
            tokio::time::advance(Duration::from_millis(1)).await;
            let user = ActForRequest::user("shop", [10, 0, 0, host].into());
            assert!(!Arc::ptr_eq(&sessions.slot((Some(user), None)), &own));
            assert!(Arc::ptr_eq(&sessions.slot((None, None)), &own), "one that is in use stays");
        }
        assert_eq!(lock(&sessions.slots).len(), 64);
        tokio::time::advance(IDLE_MAX).await;
        sessions.slot((None, None));
        tokio::time::advance(Duration::from_millis(1)).await;
        sessions.drop_idle();
        assert_eq!(lock(&sessions.slots).keys().collect::<Vec<_>>(), [&(None, None)]);
    }
}
