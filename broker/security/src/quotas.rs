//! Quota accounting: one token bucket per account, which clients may share and which may go into
//! debt.
//!
//! Debt is never forgiven. Connections that share an account take turns: each reserves its bytes,
//! and waits until all earlier reservations are paid off. `broker/service/src/throttle.rs` applies this to
//! produce and fetch requests.

mod throttled;

use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use tidemark_controller::Image;
use tidemark_protocol::messages::{Quota, QuotaEntity};
use tidemark_runtime::metrics::connections::Traffic;

pub use self::throttled::ThrottledClients;
use crate::access::{Caller, Identity};

/// Longest delay of a response or of a new connection, and longest pause after a response. Members of groups may send their
/// heartbeats over the same connection, and must not lose their session.
pub const DELAY_MAX: Duration = Duration::from_secs(5);
/// Unused quota accumulates for this long.
const BURST: Duration = Duration::from_secs(1);
/// Most accounts. Clients choose their ids, so there may be any number; those beyond share one account.
const ACCOUNTS_MAX: usize = 10_000;

/// The accounts of the clients that have a quota.
#[derive(Debug, Default)]
pub struct Quotas {
    accounts: Mutex<HashMap<(Traffic, QuotaEntity), Account>>,
    pub throttled: ThrottledClients,
}

/// Clones share the account. Amounts are bytes, or connections.
#[derive(Clone, Debug)]
pub struct Account(Arc<Mutex<Bucket>>);

/// The balance is `credited - charged`. The two totals let a reservation keep its place while the rate changes.
#[derive(Debug)]
struct Bucket {
    rate: f64,
    charged: f64,
    credited: f64,
    credited_at: Instant,
}

/// The place of a reservation: the total that was charged before it.
#[derive(Clone, Copy, Debug)]
pub struct Turn(f64);

/// Whom a connection is served for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admitted {
    Anyone,
    /// A client would be refused, but its address is also that of a node.
    NodesOnly(Excess),
}

/// Why a client's connection is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Excess {
    #[error(
        "the broker has as many connections as `max_connections` and its limit on open files allow"
    )]
    Connections,
    #[error("the client's address exceeds its connection_creation_rate")]
    CreationRate,
}

impl Quotas {
    /// The account of a client. `None`: it has no quota for this traffic.
    pub fn of_client(
        &self,
        image: &Image,
        caller: &Caller,
        client_id: &str,
        traffic: Traffic,
        now: impl FnOnce() -> Instant,
    ) -> Option<Account> {
        let (entity, rate) = rate(image, caller, client_id, traffic)?;
        Some(self.account((traffic, entity), rate, now()))
    }

    /// The account for new connections from an address. `None`: it has no quota.
    pub fn of_address(&self, image: &Image, ip: IpAddr, now: Instant) -> Option<Account> {
        let (entity, rate) = image.access().quotas.connection_rate(ip)?;
        Some(self.account((Traffic::Connections, entity), rate, now))
    }

    fn account(&self, key: (Traffic, QuotaEntity), rate: u64, now: Instant) -> Account {
        let mut accounts = self.accounts.lock().unwrap_or_else(PoisonError::into_inner);
        if accounts.len() >= ACCOUNTS_MAX && !accounts.contains_key(&key) {
            accounts.retain(|_, account| !account.is_unused(now));
        }
        let is_full = accounts.len() >= ACCOUNTS_MAX && !accounts.contains_key(&key);
        let key = if is_full { (key.0, QuotaEntity::default()) } else { key };
        let rate = amount(rate.max(1));
        let account = accounts.entry(key).or_insert_with(|| {
            let credited = rate * BURST.as_secs_f64();
            Account(Arc::new(Mutex::new(Bucket { rate, charged: 0.0, credited, credited_at: now })))
        });
        account.at(now).rate = rate;
        account.clone()
    }
}

impl Account {
    /// What the client may use in `time`, at least 1.
    pub fn allowance(&self, time: Duration) -> u64 {
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it saturates")]
        let allowance = (self.bucket().rate * time.as_secs_f64()) as u64;
        allowance.max(1)
    }

    /// Charges `used`, and returns the turn in which it may be used.
    pub fn reserve(&self, used: u64, now: Instant) -> Turn {
        self.at(now).reserve(used)
    }

    /// Like [`Self::reserve`], and returns the time until the turn. Charges nothing if that would exceed [`DELAY_MAX`].
    pub fn try_reserve(&self, used: u64, now: Instant) -> Option<Duration> {
        let mut bucket = self.at(now);
        let delay = bucket.time_until(Turn(bucket.charged));
        (delay <= DELAY_MAX).then(|| bucket.reserve(used)).map(|_| delay)
    }

    /// Replaces an amount that was charged. All later turns move accordingly.
    pub fn correct(&self, charged: u64, used: u64) {
        self.bucket().credited += amount(charged) - amount(used);
    }

    pub fn time_until(&self, turn: Turn, now: Instant) -> Duration {
        self.at(now).time_until(turn)
    }

    /// The time until all that was charged is paid.
    pub fn debt(&self, now: Instant) -> Duration {
        let bucket = self.at(now);
        bucket.time_until(Turn(bucket.charged))
    }

    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Whether a new account would be the same.
    fn is_unused(&self, now: Instant) -> bool {
        let bucket = self.at(now);
        Arc::strong_count(&self.0) == 1 && bucket.credited >= bucket.credited_max()
    }

    /// The bucket, with the credit that has accrued until `now`.
    fn at(&self, now: Instant) -> MutexGuard<'_, Bucket> {
        let mut bucket = self.bucket();
        let accrued = now.saturating_duration_since(bucket.credited_at).as_secs_f64() * bucket.rate;
        bucket.credited = (bucket.credited + accrued).min(bucket.credited_max());
        bucket.credited_at = bucket.credited_at.max(now);
        bucket
    }

    fn bucket(&self) -> MutexGuard<'_, Bucket> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Bucket {
    fn credited_max(&self) -> f64 {
        self.charged + self.rate * BURST.as_secs_f64()
    }

    fn reserve(&mut self, used: u64) -> Turn {
        let turn = Turn(self.charged);
        self.charged += amount(used);
        turn
    }

    fn time_until(&self, turn: Turn) -> Duration {
        let seconds = (turn.0 - self.credited).max(0.0) / self.rate;
        Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)
    }
}

#[expect(clippy::cast_precision_loss, reason = "exact below 8 PiB")]
fn amount(count: u64) -> f64 {
    count as f64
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
    fn a_client_that_waits_out_its_debt_gets_its_rate() {
        let (quotas, start) = (Quotas::default(), Instant::now());
        let (account, mut now) = (quotas.account(client("app"), 1_000, start), start);
        for _ in 0..100 {
            account.reserve(500, now);
            now += account.debt(now);
        }
        // 50,000 bytes at 1,000 a second, of which the first second was free.
        assert_eq!(now - start, Duration::from_secs(49));
        let rested = now + Duration::from_mins(10);
        account.reserve(2_000, rested);
        assert_eq!(account.debt(rested), Duration::from_secs(1));
    }

    #[test]
    fn turns_keep_their_order_when_the_rate_or_an_earlier_charge_changes() {
        let (quotas, now) = (Quotas::default(), Instant::now());
        let account = quotas.account(client("app"), 1_000, now);
        let turns = [(); 3].map(|()| account.reserve(101_000, now));
        let waits = || turns.map(|turn| account.time_until(turn, now).as_secs());
        assert_eq!(waits(), [0, 100, 201]);
        account.correct(101_000, 51_000);
        assert_eq!(waits(), [0, 50, 151]);
        quotas.account(client("app"), 10_000, now);
        assert_eq!(waits(), [0, 5, 15]);
    }

    #[test]
    fn nothing_is_reserved_beyond_the_longest_delay() {
        let (quotas, now) = (Quotas::default(), Instant::now());
        let account = quotas.account(client("app"), 1, now);
        let delays: Vec<_> = (0..100).filter_map(|_| account.try_reserve(1, now)).collect();
        assert_eq!(delays, [0, 0, 1, 2, 3, 4, 5].map(Duration::from_secs));
        assert_eq!(account.debt(now), Duration::from_secs(6));
    }

    #[test]
    fn accounts_are_bounded_and_those_in_debt_are_kept() {
        let (quotas, now) = (Quotas::default(), Instant::now());
        quotas.account(client("greedy"), 1, now).reserve(1 << 40, now);
        for id in 0..ACCOUNTS_MAX + 100 {
            quotas.account(client(&id.to_string()), 1, now).reserve(3, now);
        }
        assert!(quotas.accounts.lock().unwrap().len() <= ACCOUNTS_MAX + 1);
        let later = now + Duration::from_hours(1);
        quotas.account(client("new"), 1, later);
        assert_eq!(quotas.accounts.lock().unwrap().len(), 2);
        assert!(quotas.account(client("greedy"), 1, later).debt(later) > Duration::from_hours(1));
    }
}
