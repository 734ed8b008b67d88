//! Acquires records for a member of a share group, and waits if there are none.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tidemark_controller::Image;
use tidemark_node::queues::{
    Queue, Readiness, Wait, Waiting,
    delivery::{Delivery, Reading},
    settings_of,
};
use tidemark_partitions::{reads, view::unknown_partition};
use tidemark_protocol::{
    ErrorCode, Failure, TopicPartition,
    messages::{AcquiredPartition, Operation, QueueFetchRequest, QueueFetchResponse, QueueGap},
    queue::lease,
};
use tidemark_queue::{Demand, GapConfirmation, Settings};
use tidemark_runtime::metrics::Protocol;
use tidemark_storage::disk::FileSlice;
use tokio::time::{Instant, sleep_until};

use super::{lock_ms, require_group};
use crate::{Guarded, throttle::FetchThrottle, timeout};

/// Most payload bytes in one response, whatever the request asks for. The first batch may exceed it.
const BYTES_MAX: usize = 24 << 20;
/// Most records that a response is asked to have. Their ranges must fit a frame's header.
const RECORDS_MAX: u64 = 10_000;
/// How often a fetch looks again at a partition that has no queue to wait for.
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long a native fetch waits beyond its deadline for queues that are opening or scanning.
const CATCH_UP: Duration = Duration::from_secs(1);

/// One fetch request.
#[derive(Clone, Copy, Debug)]
pub struct Fetch<'a> {
    pub broker: &'a Guarded,
    pub group: &'a str,
    pub settings: &'a Settings,
    /// In the order in which they are tried.
    pub partitions: &'a [TopicPartition],
    /// Without records, the fetch only waits until one is available.
    pub demand: Demand,
    /// See [`QueueFetchRequest::confirmed_gaps`]. Without them, `demand` says how gaps are confirmed.
    pub confirmed_gaps: Option<&'a BTreeMap<TopicPartition, QueueGap>>,
    pub max_bytes: usize,
    /// Otherwise the response may have more records, up to the end of a batch.
    pub limits_records: bool,
    pub max_wait: Duration,
    /// The fetch waits at least this long for queues that are opening or scanning.
    pub catch_up: Duration,
    /// Whether the client chooses its brokers anew for each fetch. Such a fetch also returns when
    /// the metadata changes or the group needs a start offset, so that the client can react.
    pub is_sessionless: bool,
    /// The label under which the delivered records are counted.
    pub protocol: Protocol,
}

#[derive(Debug, Default)]
pub struct Fetched {
    /// Only those with records.
    pub deliveries: Vec<Delivery>,
    /// Partitions that the client must look for elsewhere, or may not read. Every other problem is
    /// temporary, and only leaves the response without records.
    pub failures: Vec<(TopicPartition, Failure)>,
    /// Partitions in which the group has no start.
    pub unstarted: BTreeSet<TopicPartition>,
    /// Kafka's protocol has no field for them.
    gaps: Vec<QueueGap>,
    is_ready: bool,
}

/// The queues that had nothing.
#[derive(Default)]
struct Idle {
    queues: Vec<Arc<Queue>>,
    busy: Vec<Arc<Queue>>,
    /// Whether some partition had no queue.
    is_incomplete: bool,
}

impl Fetched {
    pub fn bytes(&self) -> usize {
        self.deliveries.iter().map(|delivery| delivery.bytes).sum()
    }

    pub fn records(&self) -> u64 {
        self.deliveries.iter().map(Delivery::records).sum()
    }
}

impl Fetch<'_> {
    /// Returns when there are records or failures, when the wait is over, or when the broker stops.
    pub async fn run(self, throttle: &mut FetchThrottle) -> Fetched {
        let began = Instant::now();
        let deadline = began + self.max_wait;
        let mut fetched = Fetched::default();
        let mut images = self.broker.images.clone();
        let mut waiting = None::<Waiting>;
        images.mark_unchanged();
        loop {
            let idle = self.attempt(&mut fetched).await;
            // Only now, so that it wakes another fetch only for records that this one has left.
            drop(waiting.take());
            let has_news = fetched.is_ready || !fetched.failures.is_empty();
            if has_news || (self.is_sessionless && !fetched.unstarted.is_empty()) {
                break;
            }
            let now = Instant::now();
            let is_due = now >= deadline || (self.is_sessionless && !fetched.gaps.is_empty());
            let (queues, wait, mut until) = match self.demand.records_max {
                _ if is_due => (idle.busy, Wait::CatchUp, began + self.catch_up),
                0 => (idle.queues, Wait::Observe, deadline),
                _ => (idle.queues, Wait::Acquire, deadline),
            };
            if now >= until || (wait == Wait::CatchUp && queues.is_empty()) {
                break;
            }
            if idle.is_incomplete {
                until = until.min(now + RECHECK_INTERVAL);
            }
            let waiting = waiting.insert(Waiting::new(queues, wait));
            tokio::select! {
                biased;
                () = self.broker.tasks.shutdown().started() => break,
                () = waiting.woken() => {}
                Ok(()) = images.changed(), if self.is_sessionless => break,
                () = sleep_until(until) => {}
            }
            waiting.leave();
        }
        self.finish(fetched, throttle)
    }

    /// Takes records from the partitions in turn, until the response is full.
    async fn attempt(self, fetched: &mut Fetched) -> Idle {
        let image = self.broker.image();
        let mut idle = Idle::default();
        let allowed = require_group(self.broker, &image, Operation::Read, self.group);
        let limit = self.settings.fetch_records_max.unwrap_or(u64::MAX).min(RECORDS_MAX);
        let mut demand = self.demand;
        let mut max_bytes = self.max_bytes.min(BYTES_MAX);
        demand.records_max = demand.records_max.min(limit);
        let may_exceed = !self.limits_records && self.settings.fetch_records_max.is_none();
        for &id in self.partitions {
            if fetched.unstarted.contains(&id) {
                continue;
            }
            let queue = match allowed.clone().and_then(|()| self.queue(&image, id)) {
                Ok(Some(queue)) => queue,
                Ok(None) => {
                    idle.is_incomplete = true;
                    continue;
                }
                Err(failure) => {
                    fetched.failures.push((id, failure));
                    continue;
                }
            };
            demand.gap = self.gap_confirmation(id);
            let (readiness, acquired) = queue.acquire((demand.records_max > 0).then_some(demand));
            if acquired.deleted_records > 0 {
                let log_start_offset = queue.view.log_start_offset();
                let gap = QueueGap::new(id, acquired.deleted_records, log_start_offset);
                // Each attempt finds an unconfirmed gap again.
                if !fetched.gaps.contains(&gap) {
                    fetched.gaps.push(gap);
                }
            }
            match readiness {
                Readiness::Unstarted => _ = fetched.unstarted.insert(id),
                Readiness::Ready if demand.records_max == 0 => fetched.is_ready = true,
                Readiness::Busy => idle.busy.push(Arc::clone(&queue)),
                Readiness::Ready | Readiness::Empty => {}
            }
            if readiness != Readiness::Unstarted {
                idle.queues.push(Arc::clone(&queue));
            }
            if acquired.ranges.is_empty() {
                continue;
            }
            let isolation = self.settings.isolation;
            let completes_batch = may_exceed && !acquired.is_isolated;
            let how = Reading { demand, isolation, max_bytes, completes_batch };
            let delivery = Box::pin(Delivery::read(queue, acquired.ranges, how)).await;
            if delivery.ranges.is_empty() {
                continue;
            }
            demand.records_max = demand.records_max.saturating_sub(delivery.records());
            (demand.is_first, max_bytes) = (false, max_bytes.saturating_sub(delivery.bytes));
            fetched.is_ready = true;
            fetched.deliveries.push(delivery);
            if acquired.is_isolated || demand.records_max == 0 || max_bytes == 0 {
                break;
            }
        }
        idle
    }

    fn gap_confirmation(self, id: TopicPartition) -> GapConfirmation {
        match self.confirmed_gaps.map(|gaps| gaps.get(&id)) {
            None => self.demand.gap,
            Some(None) => GapConfirmation::Pending,
            Some(Some(&QueueGap { records, log_start_offset, .. })) => {
                GapConfirmation::Given { records, log_start_offset }
            }
        }
    }

    /// `None`: this broker is the leader, but has no queue yet.
    fn queue(self, image: &Image, id: TopicPartition) -> Result<Option<Arc<Queue>>, Failure> {
        self.broker.require_id(image, Operation::Read, id.topic_id)?;
        // A topic that is newer than this metadata was not checked against the ACLs.
        let partition = image.partition(id).ok_or_else(|| unknown_partition(id))?;
        let view = self.broker.node.find_partition(id);
        match view.and_then(|view| self.broker.queues.get(self.group, &view)) {
            Ok(queue) => Ok(Some(queue)),
            Err(_) if partition.leader == Some(self.broker.id) => Ok(None),
            Err(_) => {
                Err(Failure::new(ErrorCode::NotLeader, format!("this broker does not lead {id}")))
            }
        }
    }

    /// The response has no records if the client is too far over its quota.
    fn finish(self, mut fetched: Fetched, throttle: &mut FetchThrottle) -> Fetched {
        if !throttle.admit(self.broker, fetched.bytes()) {
            fetched.deliveries.drain(..).for_each(|delivery| delivery.give_back(self.demand));
        }
        for delivery in &fetched.deliveries {
            // The counters of a closed queue are final.
            delivery.queue.step(|machine, _| machine.delivered(delivery.records())).ok();
            for batches in &delivery.batches {
                reads::count(&delivery.queue.view, batches, self.protocol);
            }
        }
        fetched
    }
}

/// Serves [`QueueFetchRequest`]. Returns the response and its payload.
pub async fn fetch(
    broker: &Guarded,
    request: &QueueFetchRequest,
    throttle: &mut FetchThrottle,
) -> Result<(QueueFetchResponse, Vec<FileSlice>), Failure> {
    let image = broker.image();
    let group = &request.group;
    require_group(broker, &image, Operation::Read, group)?;
    let mut partitions = Vec::new();
    for &topic_id in request.topics.iter().collect::<BTreeSet<_>>() {
        broker.require_id(&image, Operation::Read, topic_id)?;
        let all = image
            .topic_by_id(topic_id)
            .into_iter()
            .flat_map(|topic| topic.partitions.iter().zip(0..));
        let led = all.filter(|(partition, _)| partition.leader == Some(broker.id));
        partitions.extend(led.map(|(_, partition)| TopicPartition { topic_id, partition }));
    }
    let settings = settings_of(broker, &image, group);
    let random = broker.tasks.random_seed();
    let first = usize::try_from(random >> 32).unwrap_or(0).checked_rem(partitions.len());
    partitions.rotate_left(first.unwrap_or(0));
    let holder = lease(&request.member, random);
    let lock_ms = lock_ms(&settings, request.lock_ms)?;
    let confirmed_gaps = request.confirmed_gaps.as_ref().filter(|_| !request.relays_gaps);
    let confirmed_gaps =
        confirmed_gaps.map(|gaps| gaps.iter().map(|gap| (gap.partition, *gap)).collect());
    let mut demand = Demand::new(holder, request.max_records.into(), lock_ms);
    if request.relays_gaps {
        demand.gap = GapConfirmation::Relayed;
    }
    let fetch = Fetch {
        broker,
        group,
        settings: &settings,
        partitions: &partitions,
        demand,
        confirmed_gaps: confirmed_gaps.as_ref(),
        max_bytes: throttle.limit(request.max_bytes) as usize,
        limits_records: true,
        max_wait: timeout(request.max_wait_ms),
        catch_up: CATCH_UP,
        is_sessionless: true,
        protocol: Protocol::Native,
    };
    let fetched = fetch.run(throttle).await;
    let mut response = QueueFetchResponse::default();
    let mut payload = Vec::new();
    (response.lease, response.lock_ms) = (holder, u32::try_from(lock_ms).unwrap_or(u32::MAX));
    response.needs_heartbeat = !fetched.unstarted.is_empty();
    response.metadata_index = broker.image().metadata_index();
    response.gaps = fetched.gaps;
    for Delivery { queue, ranges, batches, bytes, .. } in fetched.deliveries {
        let bytes = u32::try_from(bytes).expect("a response is far below 4 GiB");
        let mut acquired = AcquiredPartition::new(queue.view.id, ranges, bytes);
        (acquired.handover_ms, acquired.policy) = (queue.handover_ms(), Some(settings.policy()));
        response.partitions.push(acquired);
        payload.extend(batches);
    }
    Ok((response, payload))
}
