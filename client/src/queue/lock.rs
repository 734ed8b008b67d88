//! Keeps a record locked while its job runs, and says when the job must stop.

use std::{future::pending, time::Duration};

use tidemark_protocol::{ErrorCode, Failure, messages::QueueOutcome, queue::forbids_renewals};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{Queue, QueueRecord};

/// A lock is renewed at least this often, so that its loss is noticed within a leader's handover time.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);
/// A lock is given up this long before it can expire, or a tenth of its duration if that is less.
const MARGIN: Duration = Duration::from_secs(1);

/// Why the job of a record must stop. The record is delivered again, unless it was skipped or has no
/// attempt left.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LockLost {
    #[error("its partition has another leader")]
    LeaderChanged,
    #[error("the broker did not renew its lock: {0}")]
    Refused(Failure),
    #[error("its lock could not be renewed in time")]
    Expiring,
    #[error("its lock ends, and the group allows no renewal")]
    NotRenewable,
}

/// The lock of a received record. Made by [`Queue::hold`]. It is renewed only while [`Self::lost`] is
/// awaited.
#[derive(Debug)]
pub struct QueueLock<'a> {
    queue: &'a Queue,
    job: &'a QueueRecord,
    /// When the last request was sent that began or renewed the lock.
    confirmed_at: Instant,
    /// When the last renewal ended, with any result.
    tried_at: Instant,
    may_renew: bool,
}

impl Queue {
    /// Waits until a record's job may start. That is at once, except in the first seconds after a
    /// failover, in which the record's previous worker may not know yet that it has lost its lock.
    ///
    /// If all workers start their jobs after this, and stop them when [`QueueLock::lost`] returns, no two
    /// process the same record at the same time, provided that they can reach the cluster.
    pub async fn hold<'a>(&'a self, job: &'a QueueRecord) -> Result<QueueLock<'a>, LockLost> {
        let asked_at = job.terms.asked_at;
        let mut lock = QueueLock {
            queue: self,
            job,
            confirmed_at: asked_at,
            tried_at: asked_at,
            may_renew: true,
        };
        // After a slow response, the lock is probably much younger than the request.
        if asked_at.elapsed() >= job.lock_duration / 3 {
            let deadline = Instant::now() + job.lock_duration;
            timeout_at(deadline, lock.renew()).await.map_err(|_elapsed| LockLost::Expiring)??;
        }
        if Instant::now() < job.terms.handover_ends_at
            && let Ok(lost) = timeout_at(job.terms.handover_ends_at, lock.lost()).await
        {
            return Err(lost);
        }
        if Instant::now() < lock.deadline() { Ok(lock) } else { Err(lock.expiry()) }
    }
}

impl QueueLock<'_> {
    /// Renews the lock. Returns when it is lost, or shortly before it can expire.
    pub async fn lost(&mut self) -> LockLost {
        let (queue, QueueRecord { receipt, terms, .. }) = (self.queue, self.job);
        tokio::select! {
            biased;
            lost = Box::pin(self.keep()) => lost,
            () = queue.0.replaced(receipt.broker, receipt.partition, terms.metadata_index) => {
                LockLost::LeaderChanged
            }
        }
    }

    async fn keep(&mut self) -> LockLost {
        let interval = RENEWAL_INTERVAL.min(self.job.lock_duration / 3);
        loop {
            let deadline = self.deadline();
            let next = async {
                if !self.may_renew {
                    pending::<()>().await;
                }
                sleep_until(self.tried_at + interval).await;
                self.renew().await
            };
            match timeout_at(deadline, next).await {
                Ok(Ok(())) => {}
                Ok(Err(lost)) => return lost,
                Err(_elapsed) => return self.expiry(),
            }
        }
    }

    /// Fails only if the lock is certainly lost.
    async fn renew(&mut self) -> Result<(), LockLost> {
        let (receipt, sent_at) = (self.job.receipt, Instant::now());
        let lock_ms = u32::try_from(self.job.lock_duration.as_millis()).ok();
        let renewal = vec![receipt.with(QueueOutcome::Renew)];
        let response = Box::pin(self.queue.0.acknowledge(receipt.broker, renewal, lock_ms)).await;
        self.tried_at = Instant::now();
        match response.map(|mut results| results.pop().expect("each record has a result")) {
            Ok(Ok(())) => self.confirmed_at = sent_at,
            Ok(Err(failure)) if forbids_renewals(&failure) => self.may_renew = false,
            Ok(Err(failure)) => {
                if matches!(failure.code, ErrorCode::InvalidRecordState | ErrorCode::NotLeader) {
                    return Err(LockLost::Refused(failure));
                }
                tracing::debug!(%failure, "a renewal was refused");
            }
            Err(error) => tracing::debug!(%error, "a renewal has failed"),
        }
        Ok(())
    }

    fn deadline(&self) -> Instant {
        self.confirmed_at + self.job.lock_duration - MARGIN.min(self.job.lock_duration / 10)
    }

    fn expiry(&self) -> LockLost {
        if self.may_renew { LockLost::Expiring } else { LockLost::NotRenewable }
    }
}
