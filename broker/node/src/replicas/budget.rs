//! A rate limit in bytes per second: after overspending, callers wait until the average fits again.
//! The callers decide what counts and who waits.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};

/// Burst after a pause: this much of a second's worth.
const BURST: Duration = Duration::from_millis(100);
/// Longest wait that a single expense can cause.
const DEBT_MAX: Duration = Duration::from_hours(1);

/// Bytes spent against a limit that may change.
#[derive(Debug, Default)]
pub(super) struct Budget {
    account: Mutex<Account>,
    bound_changed: Notify,
}

#[derive(Debug, Default)]
struct Account {
    /// Bytes per second, never 0; `None`: unlimited.
    bound: Option<u64>,
    /// When the bytes spent so far fit the limit; `None`: they fit already.
    paid_at: Option<Instant>,
}

impl Budget {
    /// Sets the limit, in bytes per second. Earlier expenses are charged at the new rate, so that
    /// an operator who raises or removes the limit does not wait for the old one.
    pub(super) fn set_bound(&self, bytes_per_second: Option<u64>) {
        let bound = bytes_per_second.map(|bound| bound.max(1));
        let mut account = self.lock();
        if account.bound == bound {
            return;
        }
        let now = Instant::now();
        let owed = account.paid_at.map(|paid_at| paid_at.saturating_duration_since(now));
        account.paid_at = match (owed, account.bound, bound) {
            (Some(owed), Some(old), Some(new)) => {
                let micros = owed.as_micros().saturating_mul(old.into()) / u128::from(new);
                let micros = u64::try_from(micros).unwrap_or(u64::MAX);
                Some(now + Duration::from_micros(micros).min(DEBT_MAX))
            }
            _ => None,
        };
        account.bound = bound;
        drop(account);
        self.bound_changed.notify_waiters();
    }

    /// Counts bytes. Does nothing without a limit.
    pub(super) fn spend(&self, bytes: usize) {
        let mut account = self.lock();
        let Some(bound) = account.bound else { return };
        let now = Instant::now();
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        let from = account.paid_at.map_or(earliest, |paid_at| paid_at.max(earliest));
        let micros = (bytes as u64).saturating_mul(1_000_000) / bound;
        account.paid_at = Some(from + Duration::from_micros(micros).min(DEBT_MAX));
    }

    pub(super) fn is_bounded(&self) -> bool {
        self.lock().bound.is_some()
    }

    /// Whether the next expense has to wait.
    pub(super) fn is_spent(&self) -> bool {
        self.spent_until().is_some()
    }

    /// Waits until there is room in the budget.
    pub(super) async fn room(&self) {
        loop {
            // Registered before the check, so that no change is missed.
            let changed = self.bound_changed.notified();
            let Some(paid_at) = self.spent_until() else { return };
            tokio::select! {
                biased;
                () = sleep_until(paid_at) => {}
                () = changed => {}
            }
        }
    }

    fn spent_until(&self) -> Option<Instant> {
        self.lock().paid_at.filter(|paid_at| *paid_at > Instant::now())
    }

    fn lock(&self) -> MutexGuard<'_, Account> {
        self.account.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
