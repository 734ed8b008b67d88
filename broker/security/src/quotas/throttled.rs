//! Remembers whose fetches a quota has recently delayed, so that `tidemark group lag` can name that cause.

use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// Several times the longest pause, so that a client which is throttled all the time is always listed.
const RECENT: Duration = Duration::from_secs(30);
const CLIENTS_MAX: usize = 1_000;
/// Clients choose their ids. A longer one is not remembered.
const CLIENT_ID_BYTES_MAX: usize = 1 << 10;

/// By address and client id: the quota in bytes per second, and the time of the last delay.
type Clients = HashMap<(IpAddr, String), (u64, Instant)>;

#[derive(Debug, Default)]
pub struct ThrottledClients(Mutex<Clients>);

impl ThrottledClients {
    pub fn note(&self, address: IpAddr, client_id: &str, rate: u64, now: Instant) {
        let mut clients = self.clients();
        if clients.len() >= CLIENTS_MAX {
            clients.retain(|_, (_, at)| now.saturating_duration_since(*at) < RECENT);
        }
        if clients.len() < CLIENTS_MAX && client_id.len() <= CLIENT_ID_BYTES_MAX {
            clients.insert((address.to_canonical(), client_id.to_owned()), (rate, now));
        }
    }

    /// The quota of a client that was throttled recently. Fetches of the native protocol have no client id.
    pub fn rate(&self, address: IpAddr, client_id: &str, now: Instant) -> Option<u64> {
        let clients = self.clients();
        [client_id, ""].into_iter().find_map(|id| {
            let (rate, at) = clients.get(&(address.to_canonical(), id.to_owned()))?;
            (now.saturating_duration_since(*at) < RECENT).then_some(*rate)
        })
    }

    fn clients(&self) -> MutexGuard<'_, Clients> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_client_itself_is_known_and_only_for_a_while() {
        let (clients, now) = (ThrottledClients::default(), Instant::now());
        let (here, there) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2]));
        clients.note(here, "billing", 7, now);
        assert_eq!(clients.rate(here, "billing", now), Some(7));
        assert_eq!(clients.rate(here, "reports", now), None);
        assert_eq!(clients.rate(there, "billing", now), None);
        assert_eq!(clients.rate(here, "billing", now + RECENT), None);
    }
}
