//! Completes authentication attempts: verifies passwords off the connection tasks, counts attempts,
//! and delays failures.
//!
//! The delay grows with the number of failures from the client's address. A correct password is
//! never delayed, so no client can lock a user out.

use std::{
    collections::HashSet,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tidemark_protocol::TimestampMs;
use tidemark_runtime::{clock::Clock, metrics::Metrics, tasks::Tasks};
use tokio::{sync::Semaphore, time::sleep};
use uuid::Uuid;

use super::{Accepted, End, PasswordCheck, Refused, Sasl, refusals::Refusals};
use crate::audit::AuditLog;

/// Passwords that are compared at the same time. Each takes a processor for milliseconds.
const CHECKS_MAX: usize = 2;
/// Right passwords that need no second comparison.
const REMEMBERED_MAX: usize = 10_000;
/// Between two log lines about refused logins.
const REPORT_INTERVAL: Duration = Duration::from_mins(1);

/// The logins of all connections of a broker.
#[derive(Debug)]
pub struct Logins {
    clock: Clock,
    metrics: Metrics,
    tasks: Tasks,
    pub(super) audit_log: Arc<AuditLog>,
    checks: Semaphore,
    /// Makes tags that say nothing outside this process.
    tag_key: [u8; 16],
    /// Tags of passwords that were right.
    remembered: Mutex<HashSet<Vec<u8>>>,
    refusals: Mutex<Refusals>,
}

/// Text that no other login has.
pub(crate) fn nonce() -> String {
    format!("{}{}", Uuid::new_v4().simple(), Uuid::new_v4().simple())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Logins {
    pub fn new(
        clock: &Clock,
        metrics: &Metrics,
        tasks: &Tasks,
        audit_log: Arc<AuditLog>,
    ) -> Arc<Self> {
        for sasl in Sasl::ALL {
            metrics.logins().begin(sasl.name());
        }
        Arc::new(Self {
            clock: clock.clone(),
            metrics: metrics.clone(),
            tasks: tasks.clone(),
            audit_log,
            checks: Semaphore::new(CHECKS_MAX),
            tag_key: Uuid::new_v4().into_bytes(),
            remembered: Mutex::default(),
            refusals: Mutex::default(),
        })
    }

    /// Ends a login: as a user, or with what the client is told instead. Returns a refusal after a while.
    pub async fn decide(
        self: Arc<Self>,
        end: End,
        sasl: Sasl,
        client: IpAddr,
        protocol: &str,
    ) -> Result<Accepted, String> {
        let decision = match end {
            End::Check(check) => self.compare(check).await,
            End::AwaitKey(token) => {
                self.tasks.shutdown().or_stop(token.wait_for_key()).await;
                token.decide()
            }
            End::Decided(decision) => decision,
        };
        let decision = decision.and_then(|accepted| accepted.at(self.clock.wall_ms()));
        self.metrics.logins().ended(sasl.name(), decision.is_ok());
        match decision {
            Ok(accepted) => Ok(accepted),
            Err(refused) => {
                let (user, reason) = (refused.user.as_deref(), refused.for_log());
                self.audit_log.login_failed(user, client, protocol, sasl.name(), reason);
                let wait = self.refuse(&refused, sasl, client);
                // A stopping broker need not wait.
                self.tasks.shutdown().or_stop(sleep(wait)).await;
                Err(refused.for_client())
            }
        }
    }

    /// Milliseconds until then, at least 1.
    pub(super) fn remaining_ms(&self, until_ms: TimestampMs) -> i64 {
        until_ms.saturating_sub(self.clock.wall_ms()).max(1)
    }

    async fn compare(&self, check: PasswordCheck) -> Result<Accepted, Refused> {
        let key = self.tag_key;
        if let Some(accepted) = check.recall(&key, &lock(&self.remembered)) {
            return Ok(accepted);
        }
        let _turn = self.checks.acquire().await.expect("nothing closes the semaphore");
        let compared = tokio::task::spawn_blocking(move || check.run_with_tag(&key)).await;
        let (accepted, tag) = compared.expect("a comparison does not panic")?;
        let mut remembered = lock(&self.remembered);
        if remembered.len() >= REMEMBERED_MAX {
            remembered.clear();
        }
        remembered.insert(tag);
        Ok(accepted)
    }

    /// Counts a refusal, and returns how long it is held back. The first one is logged at once, and those of the next
    /// minute in one line.
    fn refuse(self: &Arc<Self>, refused: &Refused, sasl: Sasl, client: IpAddr) -> Duration {
        let mut refusals = lock(&self.refusals);
        if refusals.add(refused, sasl, client) {
            let this = Arc::clone(self);
            self.tasks.spawn("refused-logins", async move { this.report_refusals().await });
        }
        refusals.wait(client, self.clock.now())
    }

    async fn report_refusals(&self) {
        loop {
            let report = lock(&self.refusals).report();
            let Some(report) = report else { return };
            tracing::warn!("{report}");
            // On shutdown, the last minute is reported at once.
            self.tasks.shutdown().or_stop(sleep(REPORT_INTERVAL)).await;
        }
    }
}
