//! Keeps clients to their quotas: counts what they send and read, and says how long a connection has to pause.
//!
//! The request itself is carried out. Pauses work with each client, while only some wait by themselves when an answer
//! tells them to (KIP-219).

use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use tidemark_controller::Image;
use tidemark_protocol::messages::{Quota, QuotaEntity};

use crate::{
    access::{Caller, Identity},
    metrics::connections::Traffic,
};

/// Longest pause of a connection. Members of groups may send their heartbeats over it, and must not lose their place.
/// What remains is added to the next pause.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(5);
/// What a client has not used for this long is lost to it. Before that it may catch up at full speed.
const BURST: Duration = Duration::from_secs(1);
/// Longest time that a client can be behind. A request may be larger than the quota of an hour.
const OWED_MAX: Duration = Duration::from_mins(1);
/// Most clients counted at a time. Clients choose their ids, so there may be any number; those beyond share one place.
const CLIENTS_MAX: usize = 10_000;

/// When each client will be within its quota.
#[derive(Debug, Default)]
pub(crate) struct Quotas {
    paid_at: Mutex<HashMap<(Traffic, QuotaEntity), Instant>>,
}

impl Quotas {
    /// Counts bytes of a client. Returns how long its connection has to pause.
    pub(crate) fn charge(
        &self,
        image: &Image,
        (caller, client_id): (&Caller, &str),
        (traffic, bytes): (Traffic, usize),
        now: impl FnOnce() -> Instant,
    ) -> Duration {
        let Some((share, rate)) = rate(image, caller, client_id, traffic) else {
            return Duration::ZERO;
        };
        self.spend((traffic, share), u64::try_from(bytes).unwrap_or(u64::MAX), rate, now())
    }

    /// Counts a connection. Returns how long it has to wait before it is served.
    pub(crate) fn charge_connection(&self, image: &Image, ip: IpAddr, now: Instant) -> Duration {
        let Some((share, rate)) = image.access().quotas.connection_rate(ip) else {
            return Duration::ZERO;
        };
        self.spend((Traffic::Connections, share), 1, rate, now)
    }

    fn spend(
        &self,
        client: (Traffic, QuotaEntity),
        amount: u64,
        rate: u64,
        now: Instant,
    ) -> Duration {
        let nanoseconds = u128::from(amount) * 1_000_000_000 / u128::from(rate);
        let cost = Duration::from_nanos(u64::try_from(nanoseconds).unwrap_or(u64::MAX));
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        let mut clients = self.paid_at.lock().unwrap_or_else(PoisonError::into_inner);
        if clients.len() >= CLIENTS_MAX && !clients.contains_key(&client) {
            clients.retain(|_, paid_at| *paid_at > earliest);
        }
        let is_full = clients.len() >= CLIENTS_MAX && !clients.contains_key(&client);
        let client = if is_full { (client.0, QuotaEntity::default()) } else { client };
        let paid_at = clients.entry(client).or_insert(earliest);
        *paid_at = (*paid_at).max(earliest) + cost.min(OWED_MAX);
        *paid_at = (*paid_at).min(now + OWED_MAX);
        paid_at.saturating_duration_since(now).min(PAUSE_MAX)
    }
}

/// Most bytes that one answer may have, so that a pause of a second pays for it. `None`: there is no quota.
pub(crate) fn answer_bytes_max(image: &Image, caller: &Caller, client_id: &str) -> Option<u64> {
    rate(image, caller, client_id, Traffic::Consumed).map(|(_, rate)| rate)
}

/// The rate of a client, and who shares it. Nodes and administrators have no quotas.
fn rate(
    image: &Image,
    caller: &Caller,
    client_id: &str,
    traffic: Traffic,
) -> Option<(QuotaEntity, u64)> {
    let quotas = &image.access().quotas;
    if quotas.is_empty() {
        return None;
    }
    let user = match &caller.identity {
        Identity::Node(_) | Identity::Administrator => return None,
        Identity::User(user, _) | Identity::External(user) => user,
        Identity::Anonymous => tidemark_controller::access::ANONYMOUS,
    };
    quotas.rate((user, client_id), |quota: &Quota| match traffic {
        Traffic::Produced => quota.producer_byte_rate,
        Traffic::Consumed => quota.consumer_byte_rate,
        Traffic::Connections => quota.connection_creation_rate,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(id: &str) -> (Traffic, QuotaEntity) {
        let entity = QuotaEntity { client_id: Some(id.to_owned()), ..QuotaEntity::default() };
        (Traffic::Produced, entity)
    }

    #[test]
    fn a_client_that_keeps_its_pauses_gets_its_rate() {
        let (quotas, start) = (Quotas::default(), Instant::now());
        let mut now = start;
        for _ in 0..100 {
            now += quotas.spend(client("app"), 500, 1_000, now);
        }
        // 50,000 bytes at 1,000 a second, of which the first second was free.
        assert_eq!(now - start, Duration::from_secs(49));
        let rested = now + Duration::from_mins(10);
        assert_eq!(quotas.spend(client("app"), 1_000, 1_000, rested), Duration::ZERO);
        assert_eq!(quotas.spend(client("app"), 1_000, 1_000, rested), Duration::from_secs(1));
    }

    #[test]
    fn neither_a_huge_request_nor_many_clients_are_a_burden() {
        let (quotas, now) = (Quotas::default(), Instant::now());
        for _ in 0..10 {
            assert_eq!(quotas.spend(client("greedy"), u64::MAX, 1, now), PAUSE_MAX);
        }
        let later = now + OWED_MAX + BURST;
        assert_eq!(quotas.spend(client("greedy"), 1, 1, later), Duration::ZERO, "it is forgiven");
        for id in 0..CLIENTS_MAX + 100 {
            quotas.spend(client(&id.to_string()), 3, 1, later);
        }
        assert!(quotas.paid_at.lock().unwrap().len() <= CLIENTS_MAX + 1);
    }
}
