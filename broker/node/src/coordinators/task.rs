//! The task that drives the coordinators of one kind on this node.
//!
//! It passes requests, time, metadata and commits to the [`Host`] and executes the resulting
//! actions: logs load concurrently, and appends go to the shards. It never waits for a commit or a
//! disk, only for room in a shard's mailbox.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tidemark_controller::Image;
use tidemark_coordinator::Now;
use tidemark_partitions::{
    shard::{Command, ProduceOutcome},
    view::Waiter,
};
use tidemark_protocol::{ErrorCode, Failure, PartitionIndex};
use tidemark_runtime::{sandbox::Report, tasks::Shutdown};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::yield_now,
    time::sleep,
};

use super::{
    Ask, CarryOut, Coordinators, Mailbox,
    host::{Action, BrokerView, Host, Load, Ticket},
    load::{Loaded, Replay, Unloadable},
    stopping,
};
use crate::Node;

/// The most requests that are taken before other events are checked. Their records are appended together.
const ASKS_PER_WAKE_MAX: usize = 256;
/// Logs that were read and wait to be taken over.
const LOADED_QUEUED_MAX: usize = 16;

/// The host of one kind of coordinators, and what its broker has for it.
pub struct HostTask<C: CarryOut> {
    coordinators: Arc<Coordinators>,
    node: Arc<Node>,
    mailbox: Mailbox<C>,
    /// Empty between two steps; kept for its memory.
    asks: Vec<Ask<C>>,
    images: watch::Receiver<Arc<Image>>,
    assigned: watch::Receiver<u64>,
    host: Host<C>,
    waiter: Arc<Waiter>,
    appends: FuturesUnordered<BoxFuture<'static, (Ticket, ProduceOutcome)>>,
    loads: mpsc::Sender<(Load, Outcome<C>)>,
    loaded: mpsc::Receiver<(Load, Outcome<C>)>,
}

/// The outcome of reading a log.
type Outcome<C> = Result<Loaded<C>, Unloadable>;

impl<C: CarryOut> HostTask<C> {
    pub fn new(coordinators: Arc<Coordinators>, mailbox: Mailbox<C>) -> Self {
        let node = Arc::clone(&coordinators.node);
        let (loads, loaded) = mpsc::channel(LOADED_QUEUED_MAX);
        let waiter = Arc::<Waiter>::default();
        let (host, appends) = (Host::new(Arc::clone(&waiter)), FuturesUnordered::new());
        let asks = Vec::with_capacity(ASKS_PER_WAKE_MAX);
        let (images, assigned) = (node.images.clone(), node.assigned.clone());
        Self {
            coordinators,
            node,
            mailbox,
            asks,
            images,
            assigned,
            host,
            waiter,
            appends,
            loads,
            loaded,
        }
    }

    /// Serves until shutdown.
    pub async fn run(mut self, shutdown: Shutdown) {
        while self.step(&shutdown).await {}
        self.end().await;
    }

    /// Refuses the requests that still wait.
    pub async fn end(mut self) {
        self.host.end_all(&stopping());
        self.act().await;
    }

    /// Waits for the next event and acts on it. `false`: the broker is stopping.
    pub async fn step(&mut self, shutdown: &Shutdown) -> bool {
        let wake_in_ms = self.host.wake_at_ms().saturating_sub(self.node.clock.monotonic_ms());
        // Work in progress goes before new requests. Every turn looks at the time.
        tokio::select! {
            biased;
            () = shutdown.started() => return false,
            Ok(()) = self.images.changed() => self.host.metadata_changed(now(&self.node)),
            Ok(()) = self.assigned.changed() => self.host.assignments_changed(now(&self.node)),
            Some((load, outcome)) = self.loaded.recv() => {
                self.host.loaded(now(&self.node), &load, outcome);
            }
            changed = self.waiter.changed() => self.changed(changed),
            Some((ticket, outcome)) = self.appends.next() => {
                self.host.appended(now(&self.node), ticket, outcome);
            }
            count = self.mailbox.asks.recv_many(&mut self.asks, ASKS_PER_WAKE_MAX) => {
                if count == 0 {
                    return false;
                }
                let (now, mut asks) = (now(&self.node), std::mem::take(&mut self.asks));
                for ask in asks.drain(..) {
                    self.asked(now, ask);
                }
                self.asks = asks;
            }
            () = sleep(Duration::from_millis(wake_in_ms)) => {}
        }
        self.turn().await;
        true
    }

    #[cfg(feature = "simulation")]
    pub fn host(&mut self) -> &mut Host<C> {
        &mut self.host
    }

    fn asked(&mut self, now: Now, ask: Ask<C>) {
        match ask {
            Ask::Request { partition, request, reply } => {
                if let Err(failure) = self.require_unreplaced(partition) {
                    // An error means that the request was given up.
                    return drop(reply.send(Err(failure)));
                }
                self.share_memory();
                self.host.request(now, partition, request, reply);
            }
            Ask::WithMachine { partition, visit } => visit(self.host.serving(partition)),
        }
    }

    fn require_unreplaced(&self, partition: PartitionIndex) -> Result<(), Failure> {
        if C::SERVES_OUTDATED || self.node.monitor.is_connected() {
            return Ok(());
        }
        let image = self.node.image();
        let Some(topic) = image.topic(C::TOPIC) else { return Ok(()) };
        self.node.require_unreplaced(topic, partition, ErrorCode::NotCoordinator)
    }

    /// Publishes the memory of all machines, and lets each use what the others leave.
    fn share_memory(&mut self) {
        let Some(share) = C::memory(&self.node) else { return };
        let mut total_bytes = 0;
        for used in self.host.machines().map(C::take_memory_use) {
            total_bytes += used.bytes;
            if used.refusals + used.evictions > 0 {
                share.refusals.fetch_add(used.refusals, Relaxed);
                share.evictions.fetch_add(used.evictions, Relaxed);
            }
        }
        share.used_bytes.store(total_bytes, Relaxed);
        for machine in self.host.machines() {
            let others_bytes = total_bytes - machine.take_memory_use().bytes;
            machine.limit_memory(share.limit_bytes.saturating_sub(others_bytes));
        }
    }

    fn changed(&mut self, partitions: Vec<u32>) {
        let now = now(&self.node);
        for partition in partitions {
            self.host.partition_changed(now, partition);
        }
    }

    async fn turn(&mut self) {
        self.share_memory();
        let is_time_trusted = self.node.confirmed_time_ms().is_some();
        self.host.machines().for_each(|machine| machine.trust_time(is_time_trusted));
        let image = self.node.image();
        let broker = BrokerView { image: &image, partitions: &self.node.partitions };
        self.host.turn(now(&self.node), broker);
        self.act().await;
        self.mailbox.counts.set(self.node.clock.monotonic_ms(), self.host.tally());
    }

    /// Does what the host asks for.
    async fn act(&mut self) {
        for action in self.host.take_actions() {
            match action {
                Action::Load(load) => self.load(load),
                Action::Append(ticket, draft) => {
                    let (reply, outcome) = oneshot::channel();
                    let shard = draft.view.shard.clone();
                    let request = draft.into_request(self.node.clock.now(), reply);
                    // An error is the outcome, too: the reply is dropped with the request.
                    drop(shard.send(Command::Produce(request)).await);
                    let outcome = async move {
                        (ticket, outcome.await.unwrap_or_else(|_dropped| Err(stopping())))
                    };
                    self.appends.push(Box::pin(outcome));
                }
                Action::CarryOut(partition, effect) => {
                    C::carry_out(&self.coordinators, partition, effect);
                }
                Action::Ended(partition) => C::ended(&self.coordinators, partition),
            }
        }
    }

    fn load(&self, load: Load) {
        let (node, loads) = (Arc::clone(&self.node), self.loads.clone());
        let shutdown = node.tasks.shutdown().clone();
        self.node.tasks.spawn("coordinator-load", async move {
            let loading = read::<C>(&node, load.clone());
            let Some(outcome) = shutdown.or_stop(loading).await else { return };
            if let Err(Unloadable::Invalid(why)) = &outcome {
                node.tasks.report(Report::InvalidLog {
                    topic: C::TOPIC,
                    partition: load.view.id,
                    why,
                });
            }
            // An error: the host has ended.
            drop(loads.send((load, outcome)).await);
        });
    }
}

/// Reads a log, and makes the coordinator beside the threads of the network: it looks through all
/// groups.
async fn read<C: CarryOut>(node: &Arc<Node>, load: Load) -> Outcome<C> {
    let began = node.clock.now();
    let mut replay = Replay::<C>::new(load);
    while replay.step(&node.cold_reads, &node.metrics).await? {
        // A simulated read never waits, and the log must be able to change between two.
        yield_now().await;
    }
    let beside = Arc::clone(node);
    let finish = move || {
        let (config, metadata_view) = (C::config(&beside), C::metadata_view(&beside.image()));
        replay.finish(&config, &metadata_view, now(&beside), beside.clock.since(began))
    };
    node.cold_reads.run(finish).await?
}

fn now(node: &Node) -> Now {
    Now { mono_ms: node.clock.monotonic_ms(), wall_ms: node.clock.wall_ms() }
}
