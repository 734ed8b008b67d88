//! The limits on state that outlives requests, `state_memory_bytes`: producers, groups, transactional ids
//! and segment indexes. Nothing waits for this memory. The owner of each kind evicts or refuses.

use std::sync::{
    Arc,
    atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
};

use crate::{
    config::NodeConfig,
    metrics::{Scrape, table},
};

/// The shares of the kinds of state.
#[derive(Debug)]
pub struct StateMemory {
    pub producers: Arc<ProducerMemory>,
    pub groups: Share,
    pub transactions: Share,
    pub indexes: Arc<Share>,
    /// For the measurements behind the lag metrics of groups.
    pub lag_bytes: usize,
}

/// The limit of one kind of state, and its metrics.
#[derive(Debug, Default)]
pub struct Share {
    pub limit_bytes: usize,
    pub used_bytes: AtomicUsize,
    pub refusals: AtomicU64,
    pub evictions: AtomicU64,
}

/// What the producers of all replicas on this broker share.
#[derive(Debug)]
pub struct ProducerMemory {
    pub share: Share,
    /// The part of the used bytes that belongs to HTTP requests with an idempotency key.
    pub keyed_bytes: AtomicUsize,
    /// Notes about refused producers, in all partitions.
    pub refused_count: AtomicUsize,
    /// `producer_idle_timeout`.
    pub idle_ms: u64,
}

impl Share {
    fn new(limit_bytes: usize) -> Self {
        Self { limit_bytes, ..Self::default() }
    }

    pub fn used(&self) -> usize {
        self.used_bytes.load(Relaxed)
    }
}

impl ProducerMemory {
    pub fn new(limit_bytes: usize, idle_ms: u64) -> Arc<Self> {
        let (keyed_bytes, refused_count) = Default::default();
        Arc::new(Self { share: Share::new(limit_bytes), keyed_bytes, refused_count, idle_ms })
    }

    #[cfg(feature = "simulation")]
    pub fn ample() -> Arc<Self> {
        Self::new(1 << 30, 600_000)
    }
}

impl StateMemory {
    pub(super) fn of(config: &NodeConfig) -> Self {
        let bytes = config.state_memory_bytes.unwrap_or(config.memory_bytes);
        let share = |percent| usize::try_from(bytes / 100 * percent).unwrap_or(usize::MAX);
        let idle_ms = u64::try_from(config.producer_idle_timeout.as_millis());
        Self {
            producers: ProducerMemory::new(share(45), idle_ms.unwrap_or(u64::MAX)),
            groups: Share::new(share(30)),
            transactions: Share::new(share(5)),
            indexes: Arc::new(Share::new(share(10))),
            lag_bytes: share(10),
        }
    }

    pub(super) fn scrape(&self, scrape: &Scrape) {
        for (kind, share) in [
            ("producers", &self.producers.share),
            ("groups", &self.groups),
            ("transactions", &self.transactions),
            ("indexes", &*self.indexes),
        ] {
            scrape.gauge(&table::STATE_USED, &[kind], share.used() as u64);
            scrape.gauge(&table::STATE_LIMIT, &[kind], share.limit_bytes as u64);
            scrape.counter(&table::STATE_REFUSALS, &[kind], share.refusals.load(Relaxed));
            scrape.counter(&table::STATE_EVICTIONS, &[kind], share.evictions.load(Relaxed));
        }
    }
}
