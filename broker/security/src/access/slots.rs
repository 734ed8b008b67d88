//! Connection slots: evicts connections at the limit, and closes those whose credentials are no
//! longer valid.
//!
//! When all slots are taken, a new client replaces an unauthenticated one: the oldest from the
//! address with the most such connections. A client that authenticates promptly is therefore
//! admitted, no matter how many others never do.

use std::{
    collections::{BTreeMap, HashMap},
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use tidemark_controller::{Access, Image, access::ANONYMOUS};
use tidemark_protocol::TimestampMs;
use tidemark_protocol::messages::{Operation, Permission, Rule};
use tidemark_runtime::clock::Clock;
use tidemark_runtime::tasks::Shutdown;
use tokio::sync::watch;

use super::{Identity, network, tally::Tally};

/// An old password ends by the wall clock, which can jump, so its end is not awaited in one step.
const OVERLAP_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The minimum interval between two warnings about the limit.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// The most that any ACL allows unauthenticated clients to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AnonymousAccess {
    None,
    /// An ACL allows them to read or describe, and none allows more.
    Read,
    /// An ACL allows them more than reading, or ACLs are not enforced.
    Write,
}

#[derive(Debug, Default)]
pub struct ConnectionSlots {
    anonymous: Mutex<Tally<AnonymousAccess>>,
    registry: Arc<Mutex<Registry>>,
}

#[derive(Debug, Default)]
struct Registry {
    next_id: u64,
    /// The signals that close unauthenticated connections, by address and then by age.
    unauthenticated: HashMap<IpAddr, BTreeMap<u64, Shutdown>>,
    /// The identities of authenticated connections, and the signals that close them.
    authenticated: HashMap<u64, (Identity, Shutdown)>,
    /// When reaching the limit was last logged.
    logged_at: Option<Instant>,
}

/// The registration of one connection. Dropping it frees the slot.
#[derive(Debug)]
pub struct ConnectionSlot {
    registry: Arc<Mutex<Registry>>,
    address: IpAddr,
    id: u64,
}

impl ConnectionSlots {
    /// What a client may do before it authenticates.
    pub fn anonymous_access(&self, access: &Arc<Access>) -> AnonymousAccess {
        if !access.enforced {
            return AnonymousAccess::Write;
        }
        let most = lock(&self.anonymous).of(access, granted).keys().next_back().copied();
        most.unwrap_or(AnonymousAccess::None)
    }

    /// Registers a new, unauthenticated connection, which must end when `close` is started.
    pub fn acquire(&self, client: IpAddr, close: Shutdown) -> ConnectionSlot {
        let address = network(client);
        let mut registry = lock(&self.registry);
        let id = registry.next_id;
        registry.next_id += 1;
        registry.unauthenticated.entry(address).or_default().insert(id, close);
        ConnectionSlot { registry: Arc::clone(&self.registry), address, id }
    }

    /// Evicts one unauthenticated connection. Returns whether there was one.
    pub fn evict_unauthenticated(&self) -> bool {
        let mut registry = lock(&self.registry);
        let busiest =
            registry.unauthenticated.iter_mut().max_by_key(|(_, connections)| connections.len());
        let Some((address, connections)) = busiest else { return false };
        let address = *address;
        let count = connections.len();
        let Some((id, close)) = connections.pop_first() else { return false };
        registry.remove_if_empty(address);
        tracing::debug!(%address, number = id, "evicted an unauthenticated client");
        close.start();
        if registry.is_warning_due() {
            tracing::warn!(
                %address,
                count,
                "`max_connections` reached; closing unauthenticated connections, starting with \
                 the address that has the most"
            );
        }
        true
    }

    /// Whether reaching the limit should be logged again.
    pub fn is_warning_due(&self) -> bool {
        lock(&self.registry).is_warning_due()
    }

    /// Closes connections whose credentials a metadata change has revoked. Runs until `stop`.
    pub async fn watch_credentials(
        &self,
        mut images: watch::Receiver<Arc<Image>>,
        clock: &Clock,
        stop: Shutdown,
    ) {
        let mut known = Arc::clone(images.borrow().access());
        let watching = async {
            loop {
                let now_ms = clock.wall_ms();
                self.close_revoked(&known, now_ms);
                let has_overlap = known.old_passwords.values().any(|old| old.until_ms > now_ms);
                let changed = async {
                    let image = images.wait_for(|image| !Arc::ptr_eq(image.access(), &known)).await;
                    image.map(|image| Arc::clone(image.access()))
                };
                known = tokio::select! {
                    biased;
                    changed = changed => match changed {
                        Ok(access) => access,
                        Err(_closed) => return,
                    },
                    () = tokio::time::sleep(OVERLAP_CHECK_INTERVAL), if has_overlap => continue,
                };
            }
        };
        stop.or_stop(watching).await;
    }

    fn close_revoked(&self, access: &Access, now_ms: TimestampMs) {
        let registry = lock(&self.registry);
        let connections = registry.authenticated.values();
        let revoked = connections.filter(|(identity, _)| identity.has_lapsed(access, now_ms));
        revoked.for_each(|(_, close)| close.start());
    }
}

impl ConnectionSlot {
    /// Exempts the connection from eviction. From now on, it is closed when its credentials are revoked.
    pub fn mark_authenticated(&self, identity: &Identity) {
        let mut registry = lock(&self.registry);
        if let Some(close) = registry.remove(self) {
            registry.authenticated.insert(self.id, (identity.clone(), close));
        }
    }

    /// Signals the connection to close.
    pub fn close(&self) {
        if let Some(close) = lock(&self.registry).remove(self) {
            close.start();
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        lock(&self.registry).remove(self);
    }
}

impl Registry {
    fn is_warning_due(&mut self) -> bool {
        let is_due = self.logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL);
        if is_due {
            self.logged_at = Some(Instant::now());
        }
        is_due
    }

    fn remove(&mut self, slot: &ConnectionSlot) -> Option<Shutdown> {
        let connections = self.unauthenticated.get_mut(&slot.address);
        let unauthenticated = connections.and_then(|connections| connections.remove(&slot.id));
        self.remove_if_empty(slot.address);
        unauthenticated.or_else(|| self.authenticated.remove(&slot.id).map(|(_, close)| close))
    }

    fn remove_if_empty(&mut self, address: IpAddr) {
        if self.unauthenticated.get(&address).is_some_and(BTreeMap::is_empty) {
            self.unauthenticated.remove(&address);
        }
    }
}

fn granted(rule: Rule) -> Option<AnonymousAccess> {
    let Rule { user, permission, operation, .. } = rule;
    (user == ANONYMOUS && permission == Permission::Allow).then_some(match operation {
        Operation::Read | Operation::Describe | Operation::DescribeConfigs => AnonymousAccess::Read,
        _ => AnonymousAccess::Write,
    })
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_connection_of_the_busiest_address_is_evicted() {
        let slots = ConnectionSlots::default();
        let acquire = |address: &str| {
            let close = Shutdown::new();
            (slots.acquire(address.parse().unwrap(), close.clone()), close)
        };
        let alone = acquire("10.0.0.1");
        let crowd = [(); 3].map(|()| acquire("10.0.0.2"));
        assert!(slots.evict_unauthenticated());
        assert!(crowd[0].1.has_started() && !crowd[1].1.has_started() && !alone.1.has_started());
        crowd[1].0.mark_authenticated(&Identity::External("shop".into()));
        assert!(slots.evict_unauthenticated() && slots.evict_unauthenticated());
        assert!(crowd[2].1.has_started() && alone.1.has_started());
        assert!(
            !slots.evict_unauthenticated() && !crowd[1].1.has_started(),
            "only authenticated clients remain"
        );
        drop((crowd, alone));
        let registry = lock(&slots.registry);
        assert!(
            registry.unauthenticated.is_empty() && registry.authenticated.is_empty(),
            "all slots are freed"
        );
    }
}
