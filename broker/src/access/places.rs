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
use tidemark_protocol::messages::{Operation, Permission, Rule};
use tokio::sync::watch;

use super::{Identity, network};
use crate::process::tasks::Shutdown;

/// Between two log lines about clients that are sent away.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// What clients may do that have not logged in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Allowance {
    Nothing,
    /// Some can read, and none can write.
    Reading,
    /// Some can write, or rules are not enforced.
    Writing,
}

#[derive(Debug, Default)]
pub(crate) struct Places {
    /// What rules allow without a login, and which rules this is true for.
    allowance: Mutex<Option<(Arc<Access>, Allowance)>>,
    taken: Arc<Mutex<Taken>>,
}

#[derive(Debug, Default)]
struct Taken {
    next: u64,
    /// Of clients that have not logged in, by address and in the order in which they came.
    unauthenticated: HashMap<IpAddr, BTreeMap<u64, Shutdown>>,
    /// Of the others.
    known: HashMap<u64, (Identity, Shutdown)>,
    /// When an eviction of unauthenticated clients was last logged.
    said_at: Option<Instant>,
}

/// The place of a connection. Once it was dropped, the connection cannot be sent away.
#[derive(Debug)]
pub(crate) struct Place {
    taken: Arc<Mutex<Taken>>,
    address: IpAddr,
    number: u64,
}

impl Places {
    /// What a client may do before it logs in.
    ///
    /// The answer is the same for all addresses and requests, so that one look at the rules is enough until they change.
    /// Evaluating 100,000 ACLs for each unauthenticated client would cost more than serving it.
    pub(crate) fn allowance(&self, access: &Arc<Access>) -> Allowance {
        if !access.enforced {
            return Allowance::Writing;
        }
        let mut known = lock(&self.allowance);
        if let Some((by, answer)) = &*known
            && Arc::ptr_eq(by, access)
        {
            return *answer;
        }
        let answer = allowance(access.rules.iter());
        *known = Some((Arc::clone(access), answer));
        answer
    }

    /// Takes a place for a connection that ends when `leave` is started.
    pub(crate) fn enter(&self, client: IpAddr, leave: Shutdown) -> Place {
        let address = network(client);
        let mut taken = lock(&self.taken);
        let number = taken.next;
        taken.next += 1;
        taken.unauthenticated.entry(address).or_default().insert(number, leave);
        Place { taken: Arc::clone(&self.taken), address, number }
    }

    /// Evicts one unauthenticated connection. Returns whether there was one.
    pub(crate) fn make_room(&self) -> bool {
        let mut taken = lock(&self.taken);
        let most = taken.unauthenticated.iter_mut().max_by_key(|(_, of_address)| of_address.len());
        let Some((address, of_address)) = most else { return false };
        let (address, count) = (*address, of_address.len());
        let Some((number, leave)) = of_address.pop_first() else { return false };
        taken.forget_if_empty(address);
        tracing::debug!(%address, number, "a client that has not logged in is sent away");
        leave.start();
        if taken.said_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            taken.said_at = Some(Instant::now());
            tracing::warn!(
                %address,
                count,
                "`max_connections` reached; closing unauthenticated connections, starting with \
                 the address that has the most"
            );
        }
        true
    }

    /// Sends clients away whose logins count no longer, as the metadata change, until shutdown.
    pub(crate) async fn follow(&self, mut images: watch::Receiver<Arc<Image>>, stop: Shutdown) {
        let mut known = Arc::clone(images.borrow().access());
        let following = async {
            loop {
                let changed = images.wait_for(|image| !Arc::ptr_eq(image.access(), &known)).await;
                let Ok(access) = changed.map(|image| Arc::clone(image.access())) else { return };
                self.end_lapsed(&access);
                known = access;
            }
        };
        stop.or_stop(following).await;
    }

    fn end_lapsed(&self, access: &Access) {
        let taken = lock(&self.taken);
        let lapsed = taken.known.values().filter(|(identity, _)| identity.has_lapsed(access));
        lapsed.for_each(|(_, leave)| leave.start());
    }
}

impl Place {
    /// The client has logged in. It leaves no more to make room, but when its login counts no longer.
    pub(crate) fn log_in(&self, identity: &Identity) {
        let mut taken = lock(&self.taken);
        if let Some(leave) = taken.take_out(self) {
            taken.known.insert(self.number, (identity.clone(), leave));
        }
    }

    /// Sends the client away.
    pub(crate) fn leave(&self) {
        if let Some(leave) = lock(&self.taken).take_out(self) {
            leave.start();
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        lock(&self.taken).take_out(self);
    }
}

impl Taken {
    fn take_out(&mut self, place: &Place) -> Option<Shutdown> {
        let of_address = self.unauthenticated.get_mut(&place.address);
        let unauthenticated = of_address.and_then(|of_address| of_address.remove(&place.number));
        self.forget_if_empty(place.address);
        unauthenticated.or_else(|| self.known.remove(&place.number).map(|(_, leave)| leave))
    }

    fn forget_if_empty(&mut self, address: IpAddr) {
        if self.unauthenticated.get(&address).is_some_and(BTreeMap::is_empty) {
            self.unauthenticated.remove(&address);
        }
    }
}

fn allowance(rules: impl Iterator<Item = Rule>) -> Allowance {
    let allowed = rules.filter(|it| it.user == ANONYMOUS && it.permission == Permission::Allow);
    allowed.fold(Allowance::Nothing, |known, rule| match rule.operation {
        Operation::Read | Operation::Describe | Operation::DescribeConfigs
            if known != Allowance::Writing =>
        {
            Allowance::Reading
        }
        _ => Allowance::Writing,
    })
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_of_the_most_crowded_address_leaves() {
        let places = Places::default();
        let enter = |address: &str| {
            let leave = Shutdown::new();
            (places.enter(address.parse().unwrap(), leave.clone()), leave)
        };
        let alone = enter("10.0.0.1");
        let crowd = [(); 3].map(|()| enter("10.0.0.2"));
        assert!(places.make_room());
        assert!(crowd[0].1.has_started() && !crowd[1].1.has_started() && !alone.1.has_started());
        crowd[1].0.log_in(&Identity::External("shop".into()));
        assert!(places.make_room() && places.make_room());
        assert!(crowd[2].1.has_started() && alone.1.has_started());
        assert!(
            !places.make_room() && !crowd[1].1.has_started(),
            "only authenticated clients remain"
        );
        drop((crowd, alone));
        let taken = lock(&places.taken);
        assert!(
            taken.unauthenticated.is_empty() && taken.known.is_empty(),
            "nothing is kept of them"
        );
    }
}
