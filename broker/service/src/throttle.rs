//! Enforces quotas on produce and fetch requests, across all connections that share a quota.
//!
//! A produce request is throttled before its body is read, so it holds no memory while it waits. A
//! fetch is read first, because its size is not known in advance. Its response is then delayed, or
//! sent without records if the delay would be too long.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tidemark_controller::Image;
use tidemark_runtime::metrics::connections::Traffic;
use tidemark_security::{
    access::{AnonymousAccess, Identity},
    quotas::{Account, DELAY_MAX},
};
use tokio::time::sleep;

use crate::{
    Guarded,
    produce::{Outcome, is_authorized},
};

/// How often a client that waits is checked again: its quota may have changed, or a charge before it.
pub(crate) const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Most that is reserved for a request before it has arrived, in time at the quota's rate. A length that is only claimed
/// thus delays others briefly. It exceeds the burst, so that the next turn comes after the request was charged in full.
const ADVANCE_MAX: Duration = Duration::from_secs(2);
/// Most records in one response, in time at the quota's rate.
const RESPONSE_MAX: Duration = Duration::from_secs(1);

/// The charge for a produce request that has not begun. Dropping it refunds the charge.
#[derive(Debug)]
pub struct Reservation {
    account: Account,
    bytes: u64,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.account.correct(self.bytes, 0);
    }
}

/// Reserves quota for a produce request of `request_bytes`, if its client has any. Returns what completes in the request's
/// turn, unless that is now.
pub fn reserve_produce(
    broker: &Guarded,
    client_id: &str,
    request_bytes: usize,
    reservation: &mut Option<Reservation>,
) -> Option<BoxFuture<'static, ()>> {
    let image = broker.image();
    let account = account(broker, &image, client_id, Traffic::Produced)?;
    if broker.caller().identity == Identity::Anonymous
        && broker.anonymous_access() != AnonymousAccess::Write
    {
        // The request will be refused, and must not delay those that share the quota.
        return None;
    }
    let (bytes, now) =
        (account.allowance(ADVANCE_MAX).min(request_bytes as u64), broker.clock.now());
    let turn = account.reserve(bytes, now);
    *reservation = Some(Reservation { account: account.clone(), bytes });
    if account.time_until(turn, now).is_zero() {
        return None;
    }
    let (broker, client_id) = (broker.clone(), client_id.to_owned());
    Some(Box::pin(async move {
        let applies = || {
            let current = self::account(&broker, &broker.image(), &client_id, Traffic::Produced);
            current.is_some_and(|current| current.is_same(&account))
        };
        while applies() {
            match account.time_until(turn, broker.clock.now()) {
                Duration::ZERO => break,
                delay => sleep(delay.min(RECHECK_INTERVAL)).await,
            }
        }
        broker.throttled(Traffic::Produced, broker.clock.since(now));
    }))
}

/// The charge for a produce request that has begun.
#[derive(Debug)]
pub struct ProduceCharge(Option<(Account, u64)>);

impl ProduceCharge {
    /// Charges the whole request, in place of its reservation.
    pub fn new(
        broker: &Guarded,
        image: &Image,
        client_id: &str,
        request_bytes: usize,
        reservation: Option<Reservation>,
    ) -> Self {
        let Some(account) = account(broker, image, client_id, Traffic::Produced) else {
            return Self(None);
        };
        let bytes = request_bytes as u64;
        match reservation.filter(|reserved| reserved.account.is_same(&account)) {
            Some(mut reserved) => account.correct(std::mem::take(&mut reserved.bytes), bytes),
            None => _ = account.reserve(bytes, broker.clock.now()),
        }
        Self(Some((account, bytes)))
    }

    /// Returns how long the connection pauses after the response. A request that may write to none of its topics is
    /// refunded, since any client can use the client id of another.
    pub fn settle(self, broker: &Guarded, outcomes: &[Outcome]) -> Duration {
        if outcomes.iter().any(|it| it.result.is_ok()) {
            broker.activity().served();
        }
        let Some((account, bytes)) = self.0 else { return Duration::ZERO };
        if !is_authorized(outcomes) {
            account.correct(bytes, 0);
        }
        broker.throttled(Traffic::Produced, account.debt(broker.clock.now()).min(DELAY_MAX))
    }
}

/// The quota of one fetch response, or of one push.
#[derive(Debug)]
pub struct FetchThrottle {
    /// With the client id.
    account: Option<(Account, String)>,
    charged_bytes: u64,
    delay: Duration,
    is_refused: bool,
}

impl FetchThrottle {
    pub fn new(broker: &Guarded, client_id: &str) -> Self {
        broker.activity().needs_leaders();
        let account = account(broker, &broker.image(), client_id, Traffic::Consumed);
        let account = account.map(|account| (account, client_id.to_owned()));
        Self { account, charged_bytes: 0, delay: Duration::ZERO, is_refused: false }
    }

    /// The size of a response that the client wants to be `asked_bytes`.
    pub fn limit(&self, asked_bytes: u32) -> u32 {
        let allowance = self.account.as_ref().map(|(account, _)| account.allowance(RESPONSE_MAX));
        allowance
            .and_then(|bytes| u32::try_from(bytes).ok())
            .map_or(asked_bytes, |bytes| bytes.min(asked_bytes))
    }

    /// Charges records that were read. `false`: the client is too far over its quota, and must not get them.
    pub(crate) fn admit(&mut self, broker: &Guarded, bytes: usize) -> bool {
        if bytes > 0 {
            broker.activity().served();
        }
        let Some((account, _)) = self.account.as_ref().filter(|_| bytes > 0) else { return true };
        let Some(delay) = account.try_reserve(bytes as u64, broker.clock.now()) else {
            self.is_refused = true;
            return false;
        };
        self.charged_bytes += bytes as u64;
        self.delay = delay;
        true
    }

    /// Waits for the turn of a response with `sent_bytes` of records, which differ from those that were read if they were
    /// converted. Returns how long the connection pauses after the response.
    pub async fn wait(self, broker: &Guarded, sent_bytes: usize) -> Duration {
        let Some((account, client_id)) = self.account else { return Duration::ZERO };
        account.correct(self.charged_bytes, sent_bytes as u64);
        let now = broker.clock.now();
        if !account.debt(now).is_zero() {
            let rate = account.allowance(Duration::from_secs(1));
            broker.quotas.throttled.note(broker.caller().peer_ip, &client_id, rate, now);
        }
        if sent_bytes == 0 {
            let pause = if self.is_refused { RECHECK_INTERVAL } else { Duration::ZERO };
            return broker.throttled(Traffic::Consumed, pause);
        }
        let total = account.debt(now).min(DELAY_MAX).max(self.delay);
        if !self.delay.is_zero() {
            sleep(self.delay).await;
        }
        broker.throttled(Traffic::Consumed, total).saturating_sub(self.delay)
    }
}

fn account(broker: &Guarded, image: &Image, client_id: &str, traffic: Traffic) -> Option<Account> {
    broker.quotas.of_client(image, broker.caller(), client_id, traffic, || broker.clock.now())
}
