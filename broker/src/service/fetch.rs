//! Fetch: reads committed records, and waits for more if there are too few.

mod collector;

use std::pin::pin;

use tidemark_protocol::messages::{FetchRequest, FetchResponse, Isolation};
use tidemark_storage::disk::FileSlice;
use tokio::time::{Instant, sleep_until};

use self::collector::Collector;
use super::{Guarded, throttle::FetchThrottle, timeout};
use crate::{metrics::Protocol, partitions::reads::FetchSet};

/// A response and its payload: the batches of each partition, in order.
#[derive(Clone, Debug)]
pub(crate) struct Fetched {
    pub(crate) response: FetchResponse,
    pub(crate) payload: Vec<FileSlice>,
}

/// Which replica may serve the fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadFrom {
    Leader,
    /// For tools that compare replicas.
    AnyReplica,
}

/// One fetch request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fetch<'a> {
    pub(crate) broker: &'a Guarded,
    pub(crate) request: &'a FetchRequest,
    pub(crate) from: ReadFrom,
    pub(crate) protocol: Protocol,
}

/// A sessionless fetch from the leader. Only `ReadCommitted` gets the last stable offset.
pub(crate) async fn fetch(
    broker: &Guarded,
    request: &FetchRequest,
    protocol: Protocol,
    throttle: &mut FetchThrottle,
) -> Fetched {
    let fetch = Fetch { broker, request, from: ReadFrom::Leader, protocol };
    let mut fetched = fetch.run(&mut FetchSet::of(&request.partitions), throttle).await;
    if request.isolation == Isolation::ReadUncommitted {
        for partition in fetched.response.partitions.iter_mut().flatten() {
            partition.stable = None;
        }
    }
    fetched
}

impl Fetch<'_> {
    /// Returns when `min_bytes` are read, a partition fails, `max_wait_ms` is over, or the broker
    /// shuts down.
    ///
    /// The request lists the partitions that are queued in `set`, in that order. Other partitions
    /// of the set are queued if they change meanwhile. The result has an entry for each place in
    /// the queue, with the last stable offset at either isolation level.
    pub(crate) async fn run(self, set: &mut FetchSet, throttle: &mut FetchThrottle) -> Fetched {
        let deadline = Instant::now() + timeout(self.request.max_wait_ms);
        let mut collector = Collector::new(self, set);
        collector.read_queued().await;
        if !collector.is_complete() && self.request.max_wait_ms > 0 {
            self.wait(&mut collector, deadline).await;
        }
        collector.finish(throttle)
    }

    /// Rereads partitions as they change, until the response is complete or due.
    async fn wait(self, collector: &mut Collector<'_>, deadline: Instant) {
        let mut expired = pin!(sleep_until(deadline));
        let mut stopping = pin!(self.broker.tasks.shutdown().started());
        let mut changed = collector.watch();
        loop {
            let image = collector.reread(changed).await;
            if collector.is_complete() {
                return;
            }
            // The deadline comes before changes, so that a busy partition cannot postpone it.
            changed = tokio::select! {
                biased;
                // A revoked ACL also applies to a fetch that is waiting.
                () = self.broker.rules_changed(&image), if image.access().is_used() => Vec::new(),
                () = &mut expired => return,
                () = &mut stopping => return,
                places = collector.changed() => places,
            };
        }
    }
}
