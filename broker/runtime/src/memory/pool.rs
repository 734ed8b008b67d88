//! One pool of the memory budget: counts leased bytes, and queues claims that must wait.
//!
//! `tokio::sync::Semaphore` does not fit: memory that is already allocated must be counted beyond
//! the limit, a claim may exceed the whole pool, and not every queue is FIFO.

use std::{
    collections::BTreeMap,
    future::Future,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    task::{Context, Poll},
};

use tokio::sync::oneshot;

/// In which order waiting claims are granted. A claim that does not fit blocks those behind it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Queue {
    /// No claim starves.
    Fifo,
    /// By size class, and the newest first within a class, so that a backlog of stalled clients does not delay a new one.
    /// Claims can starve, and need a deadline or a second queue.
    SmallestNewest,
    /// The oldest and the newest in turn: a new claim usually passes a backlog, and none starves.
    BothEnds,
}

/// Clones share the pool.
#[derive(Clone, Debug)]
pub struct Pool(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    capacity_bytes: usize,
    queue: Queue,
    used_bytes: AtomicUsize,
    /// The length of the queue. A release stores `used_bytes` and then loads this; a new waiter stores this and then loads
    /// `used_bytes`. Both are sequentially consistent, so at least one of them sees that the claim fits.
    waiting: AtomicUsize,
    waiters: Mutex<Waiters>,
}

#[derive(Debug, Default)]
struct Waiters {
    arrivals: u64,
    grants: u64,
    claims: BTreeMap<Rank, (usize, oneshot::Sender<Lease>)>,
}

type Rank = (u32, u64);

/// Bytes that count as used until it is dropped.
#[derive(Debug)]
pub struct Lease {
    pool: Pool,
    bytes: usize,
}

/// A place in the queue. It may be granted while nothing polls it. Dropping it leaves the queue, or returns what was granted.
#[derive(Debug)]
pub struct Claim {
    pool: Pool,
    rank: Rank,
    granted: oneshot::Receiver<Lease>,
}

impl Pool {
    pub(super) fn new(capacity_bytes: usize, queue: Queue) -> Self {
        let (used_bytes, waiting, waiters) = Default::default();
        Self(Arc::new(Shared { capacity_bytes, queue, used_bytes, waiting, waiters }))
    }

    /// A pool outside the budget, which is never exhausted.
    pub fn unbounded() -> Self {
        Self::new(usize::MAX, Queue::Fifo)
    }

    pub fn capacity_bytes(&self) -> usize {
        self.0.capacity_bytes
    }

    pub fn used_bytes(&self) -> usize {
        self.0.used_bytes.load(SeqCst)
    }

    /// How many claims wait.
    pub fn waiting(&self) -> usize {
        self.0.waiting.load(SeqCst)
    }

    pub fn is_exhausted(&self) -> bool {
        self.used_bytes() >= self.capacity_bytes() || self.waiting() > 0
    }

    /// Counts bytes whether or not they fit.
    pub fn charge(&self, bytes: usize) -> Lease {
        let mut lease = Lease { pool: self.clone(), bytes: 0 };
        lease.resize(bytes);
        lease
    }

    /// A lease, if the bytes fit now and no claim waits.
    pub fn try_lease(&self, bytes: usize) -> Option<Lease> {
        let fits =
            |used: usize| used.checked_add(bytes).filter(|sum| *sum <= self.capacity_bytes());
        let is_taken =
            self.waiting() == 0 && self.0.used_bytes.try_update(SeqCst, SeqCst, fits).is_ok();
        is_taken.then(|| Lease { pool: self.clone(), bytes })
    }

    /// Joins the queue. A claim that exceeds the pool is granted once the pool is empty.
    pub fn claim(&self, bytes: usize) -> Claim {
        let (grant, granted) = oneshot::channel();
        let mut waiters = self.waiters();
        waiters.arrivals += 1;
        let rank = match self.0.queue {
            Queue::Fifo | Queue::BothEnds => (0, waiters.arrivals),
            Queue::SmallestNewest => (bytes.max(1).ilog2(), !waiters.arrivals),
        };
        waiters.claims.insert(rank, (bytes, grant));
        self.grant(waiters);
        Claim { pool: self.clone(), rank, granted }
    }

    /// Grants the claims at the head of the queue that fit.
    fn grant(&self, mut waiters: MutexGuard<'_, Waiters>) {
        self.0.waiting.store(waiters.claims.len(), SeqCst);
        let mut granted = Vec::new();
        loop {
            let is_from_back = matches!(self.0.queue, Queue::BothEnds) && waiters.grants % 2 == 1;
            let head = if is_from_back {
                waiters.claims.last_entry()
            } else {
                waiters.claims.first_entry()
            };
            let Some(head) = head else { break };
            let bytes = head.get().0;
            let fits = |used: usize| {
                used.checked_add(bytes).filter(|sum| used == 0 || *sum <= self.capacity_bytes())
            };
            if self.0.used_bytes.try_update(SeqCst, SeqCst, fits).is_err() {
                break;
            }
            granted.push((head.remove().1, Lease { pool: self.clone(), bytes }));
            waiters.grants += 1;
        }
        self.0.waiting.store(waiters.claims.len(), SeqCst);
        // A lease whose claim was just dropped is released here, which takes the lock.
        drop(waiters);
        for (grant, lease) in granted {
            drop(grant.send(lease));
        }
    }

    fn waiters(&self) -> MutexGuard<'_, Waiters> {
        self.0.waiters.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Lease {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Counts `bytes` instead, whether or not they fit.
    pub fn resize(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes > before {
            self.pool.0.used_bytes.fetch_add(bytes - before, SeqCst);
        } else if bytes < before {
            self.pool.0.used_bytes.fetch_sub(before - bytes, SeqCst);
            if self.pool.waiting() > 0 {
                self.pool.grant(self.pool.waiters());
            }
        }
    }

    /// Grows to `bytes` if the difference fits now and no claim waits. Returns whether the lease covers `bytes`.
    pub fn try_grow(&mut self, bytes: usize) -> bool {
        if bytes > self.bytes {
            let Some(mut more) = self.pool.try_lease(bytes - self.bytes) else { return false };
            self.bytes += std::mem::take(&mut more.bytes);
        }
        true
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.resize(0);
    }
}

impl Future for Claim {
    type Output = Lease;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Lease> {
        let granted = Pin::new(&mut self.granted).poll(context);
        granted.map(|lease| {
            lease.expect("a claim leaves the queue only when it is granted or dropped")
        })
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut waiters = self.pool.waiters();
        if waiters.claims.remove(&self.rank).is_some() {
            self.pool.grant(waiters);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn granted(claim: &mut Claim) -> Option<Lease> {
        claim.now_or_never()
    }

    #[test]
    fn claims_are_granted_in_order_and_are_not_overtaken() {
        let pool = Pool::new(100, Queue::Fifo);
        let held = pool.try_lease(60).unwrap();
        let (mut large, mut small) = (pool.claim(50), pool.claim(10));
        assert!(granted(&mut small).is_none() && pool.try_lease(1).is_none());
        drop(held);
        let leases = [&mut large, &mut small].map(|claim| granted(claim).unwrap());
        assert_eq!((pool.used_bytes(), pool.waiting()), (60, 0));
        drop(leases);
        assert_eq!(pool.used_bytes(), 0);
    }

    #[test]
    fn a_claim_that_exceeds_the_pool_has_it_alone() {
        let pool = Pool::new(100, Queue::Fifo);
        assert!(pool.try_lease(101).is_none());
        let held = pool.charge(1);
        let (mut huge, mut next) = (pool.claim(500), pool.claim(1));
        assert!(granted(&mut huge).is_none());
        drop(held);
        let lease = granted(&mut huge).unwrap();
        assert!(granted(&mut next).is_none());
        drop(lease);
        assert!(granted(&mut next).is_some());
    }

    #[test]
    fn a_dropped_claim_frees_its_place_or_its_bytes() {
        let pool = Pool::new(100, Queue::Fifo);
        let _held = pool.charge(60);
        let (blocking, behind) = (pool.claim(50), pool.claim(10));
        drop(blocking);
        assert_eq!((pool.used_bytes(), pool.waiting()), (70, 0));
        drop(behind);
        assert_eq!(pool.used_bytes(), 60);
    }

    #[test]
    fn a_small_new_claim_passes_a_backlog() {
        let pool = Pool::new(100, Queue::SmallestNewest);
        let mut held = pool.charge(100);
        let [mut old, mut new, mut large] = [20, 20, 80].map(|bytes| pool.claim(bytes));
        held.resize(80);
        let lease = granted(&mut new);
        assert!(lease.is_some() && granted(&mut old).is_none() && granted(&mut large).is_none());
    }

    #[test]
    fn an_old_claim_is_not_starved_by_clients_that_keep_claiming() {
        let pool = Pool::new(100, Queue::BothEnds);
        let held = pool.charge(100);
        let [mut oldest, mut middle, mut newest] = [(); 3].map(|()| pool.claim(100));
        drop(held);
        drop(granted(&mut oldest).unwrap());
        let lease = granted(&mut newest).unwrap();
        let _again = pool.claim(100);
        drop(lease);
        assert!(granted(&mut middle).is_some());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn concurrent_claims_stay_within_the_pool_and_all_finish() {
        let pool = Pool::new(100, Queue::Fifo);
        let mut tasks = tokio::task::JoinSet::new();
        for task in 0..8 {
            let pool = pool.clone();
            tasks.spawn(async move {
                for round in 0..2000 {
                    drop(pool.claim(30));
                    let _lease = pool.claim(1 + (task * 37 + round * 11) % 100).await;
                    assert!(pool.used_bytes() <= 100);
                }
            });
        }
        tasks.join_all().await;
        assert_eq!((pool.used_bytes(), pool.waiting()), (0, 0));
    }
}
