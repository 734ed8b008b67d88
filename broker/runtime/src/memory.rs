//! The broker-wide memory budget, `memory_bytes`, divided into one pool for each purpose.
//!
//! The shares are fixed, so that a request that holds memory of one pool and waits for another cannot deadlock, and so that
//! one kind of load cannot starve the others. `docs/design/memory.md` has the rules.

mod pool;
pub mod state;
mod threads;

use std::sync::Arc;

use bytes::Bytes;
use tidemark_protocol::{ErrorCode, Failure, limits::BATCH_DECOMPRESSED_BYTES_MAX};
use tidemark_storage::WriteCacheMemory;
use tokio::sync::oneshot;

pub use self::pool::{Claim, Lease, Pool};
use self::{pool::Queue, state::StateMemory, threads::Threads};
use crate::{
    config::NodeConfig,
    metrics::{Scrape, table},
    tasks::Tasks,
};

/// What each connection may hold outside the pools: in its read buffer, in requests in progress, and in unsent responses.
/// Heartbeats and other small requests therefore never wait for memory.
pub const CONNECTION_RESERVE_BYTES: usize = 32 << 10;
/// Bounds on what one batch may decompress to on a network thread. Kafka's producers default to batches of at most 1 MiB.
pub const INLINE_DECOMPRESSION_BYTES_MIN: usize = 2 << 20;
const INLINE_DECOMPRESSION_BYTES_MAX: usize = 16 << 20;

/// The pools. Those for the bucket share a quarter of the budget if there is one, those for HTTP and schemas a tenth, and the
/// others the rest.
#[derive(Debug)]
pub struct Memory {
    /// Large read buffers, in use or cached. Nothing waits for them: a connection without one uses the next two pools.
    pub read_buffers: Pool,
    /// Whole requests, from their first byte to their response, for clients of any speed.
    pub uploads: Pool,
    /// The same for clients that send quickly.
    pub fast_uploads: Pool,
    /// Other requests in progress.
    pub requests: Pool,
    /// Unsent responses, without the records, which are sent from the page cache.
    pub responses: Pool,
    /// Records converted for consumers from before Kafka 0.11, and relayed responses, until they are sent.
    pub conversion: Pool,
    decompression: Pool,
    /// The table of keys of the running compaction.
    pub compaction: Pool,
    /// Fetch sessions and recent redirects to followers. Nothing waits for it: a consumer without a
    /// session lists all its partitions.
    pub fetch_sessions: Pool,
    /// The unfinished records of share groups, and share sessions. Nothing waits for it: a queue stops
    /// taking in records until others have finished.
    pub queues: Pool,
    /// What other nodes have sent. No client can use it.
    pub replication: Pool,
    /// Batches that are not in their segments yet, and responses with such batches. Nothing waits for
    /// it: without it, each append is written at once.
    pub write_cache: Arc<WriteCacheMemory>,
    /// Bodies, responses and streams of HTTP on the data port.
    pub api: Pool,
    /// The caches of schemas. Nothing waits for it: they evict to stay within it.
    pub schemas: Pool,
    /// Objects from the bucket, until the last response with a part of one is sent. This pool and the
    /// next two have no capacity without a bucket.
    pub bucket_reads: Pool,
    /// Manifest pages. Nothing waits for it: the cache evicts to stay within it.
    pub bucket_index: Pool,
    /// Objects that are being uploaded or restored.
    pub bucket_writes: Pool,
    /// It has a budget of its own.
    pub state: StateMemory,
    inline_decompression_bytes: usize,
    /// The lease for one larger batch.
    large_decompression_bytes: usize,
    threads: Threads,
}

struct Leased {
    bytes: Bytes,
    _lease: Lease,
}

impl AsRef<[u8]> for Leased {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Lease {
    /// The same bytes, which keep the lease until their last slice is dropped.
    pub fn attach(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Leased { bytes, _lease: self })
    }
}

impl Memory {
    pub fn of(config: &NodeConfig) -> Arc<Self> {
        let budget_bytes = usize::try_from(config.memory_bytes).unwrap_or(usize::MAX);
        let bucket_bytes = if config.bucket_url.is_some() { budget_bytes / 4 } else { 0 };
        let bucket_share = |percent| Pool::new(bucket_bytes / 100 * percent, Queue::Fifo);
        let (api_bytes, schemas_bytes) = (budget_bytes / 100 * 8, budget_bytes / 100 * 2);
        let rest_bytes = budget_bytes - bucket_bytes - api_bytes - schemas_bytes;
        let share = |percent, queue| Pool::new(rest_bytes / 100 * percent, queue);
        let decompression = share(10, Queue::Fifo);
        let inline_bytes = decompression.capacity_bytes() / config.network_threads as usize;
        // Each keeps a core busy, so however large the budget is, they get half as many as the network threads.
        let large_batches_max = config.network_threads.div_ceil(2) as usize;
        let large_bytes = decompression.capacity_bytes() / large_batches_max;
        Arc::new(Self {
            large_decompression_bytes: large_bytes.max(BATCH_DECOMPRESSED_BYTES_MAX),
            threads: Threads::default(),
            read_buffers: share(10, Queue::Fifo),
            uploads: share(15, Queue::Fifo),
            fast_uploads: share(10, Queue::SmallestNewest),
            requests: share(5, Queue::Fifo),
            responses: share(10, Queue::BothEnds),
            conversion: share(10, Queue::SmallestNewest),
            decompression,
            compaction: share(5, Queue::Fifo),
            fetch_sessions: share(5, Queue::Fifo),
            queues: share(10, Queue::Fifo),
            replication: share(5, Queue::Fifo),
            write_cache: WriteCacheMemory::new(rest_bytes / 100 * 5),
            api: Pool::new(api_bytes, Queue::Fifo),
            schemas: Pool::new(schemas_bytes, Queue::Fifo),
            bucket_reads: bucket_share(55),
            bucket_index: bucket_share(5),
            bucket_writes: bucket_share(40),
            state: StateMemory::of(config),
            inline_decompression_bytes: inline_bytes
                .clamp(INLINE_DECOMPRESSION_BYTES_MIN, INLINE_DECOMPRESSION_BYTES_MAX),
        })
    }

    /// Most bytes that one batch may decompress to without [`Self::decompress`]. The number of threads bounds their sum.
    pub fn inline_decompression_bytes(&self) -> usize {
        self.inline_decompression_bytes
    }

    /// Waits for the memory to decompress one batch of the largest size.
    pub fn claim_decompression(&self) -> Claim {
        self.decompression.claim(self.large_decompression_bytes)
    }

    /// Runs `work`, which blocks and allocates much, without a lease. `None`: the broker is stopping.
    pub async fn run_large<T: Send + 'static>(
        &self,
        tasks: &Tasks,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        self.threads.run(tasks, work).await
    }

    /// Runs `work` on a blocking thread, with the memory to decompress one batch of the largest size.
    pub async fn decompress<T: Send + 'static>(
        &self,
        tasks: &Tasks,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let (mut finish, finished) = oneshot::channel();
        let (claim, threads, own_tasks) =
            (self.claim_decompression(), self.threads.clone(), tasks.clone());
        // In a task of its own: a stalled connection does not poll its requests, and would keep the memory once it is granted.
        tasks.spawn("decompression", async move {
            let _lease = tokio::select! {
                biased;
                () = own_tasks.shutdown().started() => return,
                () = finish.closed() => return,
                lease = claim => lease,
            };
            if let Some(outcome) = threads.run(&own_tasks, work).await {
                drop(finish.send(outcome));
            }
        });
        finished
            .await
            .map_err(|_stopped| Failure::new(ErrorCode::NotReady, "the broker is stopping"))
    }

    /// Waits until batches from a leader fit the pool for replication, where they count until the shards have appended them.
    pub async fn hold_replicated(&self, batches: Bytes) -> Bytes {
        if batches.len() <= CONNECTION_RESERVE_BYTES {
            return batches;
        }
        let lease = match self.replication.try_lease(batches.len()) {
            Some(lease) => lease,
            None => self.replication.claim(batches.len()).await,
        };
        lease.attach(batches)
    }

    pub fn scrape(&self, scrape: &Scrape) {
        self.state.scrape(scrape);
        for (purpose, pool) in [
            ("read_buffers", &self.read_buffers),
            ("uploads", &self.uploads),
            ("fast_uploads", &self.fast_uploads),
            ("requests", &self.requests),
            ("responses", &self.responses),
            ("conversion", &self.conversion),
            ("decompression", &self.decompression),
            ("compaction", &self.compaction),
            ("fetch_sessions", &self.fetch_sessions),
            ("queues", &self.queues),
            ("replication", &self.replication),
            ("api", &self.api),
            ("schemas", &self.schemas),
            ("bucket_reads", &self.bucket_reads),
            ("bucket_index", &self.bucket_index),
            ("bucket_writes", &self.bucket_writes),
        ] {
            scrape.gauge(&table::MEMORY_USED, &[purpose], pool.used_bytes() as u64);
            scrape.gauge(&table::MEMORY_LIMIT, &[purpose], pool.capacity_bytes() as u64);
            scrape.gauge(&table::MEMORY_WAITING, &[purpose], pool.waiting() as u64);
        }
        let (purpose, cache) = (&["write_cache"], &self.write_cache);
        scrape.gauge(&table::MEMORY_USED, purpose, cache.used_bytes() as u64);
        scrape.gauge(&table::MEMORY_LIMIT, purpose, cache.limit_bytes() as u64);
        scrape.gauge(&table::MEMORY_WAITING, purpose, 0);
    }
}
