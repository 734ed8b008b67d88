//! Fetch: reads committed records, and waits for more if there are too few.

mod collector;
mod redirects;

use std::{collections::BTreeMap, pin::pin};

use tidemark_node::Node;
use tidemark_partitions::{
    reads::{Barriers, FetchSet},
    view::PartitionView,
};
use tidemark_protocol::{
    BrokerId,
    messages::{FetchRequest, FetchResponse, Isolation},
};
use tidemark_runtime::metrics::Protocol;
use tidemark_storage::disk::FileSlice;
use tokio::time::{Instant, sleep_until};

use self::collector::Collector;
pub use self::redirects::Redirects;
use crate::{Guarded, throttle::FetchThrottle, timeout};

/// A response and its payload: the batches of each partition, in order.
#[derive(Clone, Debug)]
pub struct Fetched {
    pub response: FetchResponse,
    pub payload: Vec<FileSlice>,
    /// The followers that the consumer should read from instead, by the index of the partition.
    pub redirects: BTreeMap<usize, BrokerId>,
}

/// Which replica may serve the fetch.
#[derive(Clone, Copy, Debug)]
pub enum ReadFrom<'a> {
    Leader,
    /// For a consumer that names its rack (KIP-392). With `redirects`, the leader sends it to a
    /// follower in that rack; without, the consumer chooses the replica itself.
    InSyncReplica {
        rack: &'a str,
        redirects: Option<&'a Redirects>,
    },
    /// For tools that compare replicas.
    AnyReplica,
}

impl<'a> ReadFrom<'a> {
    /// For a consumer in this rack. An empty name means none.
    pub fn of_rack(rack: &'a str, redirects: Option<&'a Redirects>) -> Self {
        if rack.is_empty() { Self::Leader } else { Self::InSyncReplica { rack, redirects } }
    }
}

/// Whether this broker is in the rack.
pub(super) fn is_local(node: &Node, rack: &str) -> bool {
    node.config.rack.as_deref() == Some(rack)
}

/// Counts batches that are sent to a consumer that names its rack.
pub(super) fn count_for_rack(node: &Node, view: &PartitionView, is_local: bool, bytes: &FileSlice) {
    let is_leader = view.follower_epoch().is_none();
    node.metrics.cluster().sent_to_rack(is_leader, is_local, bytes.len() as u64);
}

/// One fetch request.
#[derive(Clone, Copy, Debug)]
pub struct Fetch<'a> {
    pub broker: &'a Guarded,
    pub request: &'a FetchRequest,
    pub from: ReadFrom<'a>,
    pub protocol: Protocol,
    pub barriers: Barriers,
}

/// A sessionless fetch. Only `ReadCommitted` gets the last stable offset.
pub async fn fetch(
    broker: &Guarded,
    request: &FetchRequest,
    from: ReadFrom<'_>,
    protocol: Protocol,
    throttle: &mut FetchThrottle,
) -> Fetched {
    let fetch = Fetch { broker, request, from, protocol, barriers: Barriers::Stored };
    let mut fetched = fetch.run(&mut FetchSet::of(&request.partitions), throttle).await;
    if request.isolation == Isolation::ReadUncommitted {
        for partition in fetched.response.partitions.iter_mut().flatten() {
            partition.stable = None;
        }
    }
    fetched
}

impl Fetch<'_> {
    /// Returns when `min_bytes` are read, a partition fails or is redirected, `max_wait_ms` is
    /// over, or the broker shuts down.
    ///
    /// The request lists the partitions that are queued in `set`, in that order. Other partitions
    /// of the set are queued if they change meanwhile. The result has an entry for each place in
    /// the queue, with the last stable offset at either isolation level.
    pub async fn run(self, set: &mut FetchSet, throttle: &mut FetchThrottle) -> Fetched {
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
