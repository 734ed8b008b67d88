//! Starts a broker, runs it, and stops it in an order that loses nothing.
//!
//! Start: lock the directory, listen, recover the metadata, open the logs, register, serve. Stop:
//! accept no new requests, answer those in flight, flush and close the logs, mark the shutdown as
//! clean. This module only connects the parts; each does its own work.

pub mod banner;
mod bootstrap;
pub mod console;
pub(crate) mod control_plane;
mod greeting;
pub mod http;
mod identity;
mod listener;
mod scrape;
mod stopping;

use std::{
    io,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, atomic::AtomicU64},
    thread,
    time::Duration,
};

use rustix::process::{Resource, getrlimit, setrlimit};
use tidemark_controller::{IncarnationId, QuorumError, RegisterBroker};
use tidemark_coordinator::{GroupCoordinator, TransactionCoordinator};
use tidemark_protocol::{BrokerEpoch, DirectoryId, messages::WantedState};
use tidemark_storage::{Checkpoints, DataDir, DiskError, OpenError};
use tidemark_tls::directory::DirectoryError;
use tokio::{
    net::TcpListener,
    sync::{mpsc, watch},
};

use self::{control_plane::ControlPlane, http::Gate};
use crate::{
    access::{Places, Refusals},
    background::{
        assignments::AssignmentsTask,
        compactor, deleted_files,
        janitor::{self, Janitor},
        leader_handoff, readiness,
        registration::RegistrationTask,
        scrubber,
    },
    broker::Broker,
    cluster::controller::LOCAL_CONNECTION,
    config::Config,
    coordinators::{self, Coordinators, HostTask, Mailbox},
    disk::{Disk, SegmentFiles, watch::DiskWatch},
    lag,
    login::Logins,
    metrics::Metrics,
    node::{Node, RegistrationState},
    partitions::{
        flusher::Flusher,
        log_dirs::LogDirs,
        orphans::OrphanedLogs,
        reads::ColdReads,
        registry::PartitionRegistry,
        shard::{ReplicaPort, Shard, ShardConfig, ShardHandle, Verification},
    },
    process::{
        clock::Clock,
        health::{Health, Reason},
        listen_error::ListenError,
        tasks::{Shutdown, Tasks},
    },
    quotas::Quotas,
    replicas::{IsrChanges, ReplicaNetwork, Sessions, Streams, copying},
    service::transactions::join,
    tls::Tls,
};

/// How often the free disk space is checked.
const DISK_WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// Segments may use one in this many of the process's file descriptors.
const SEGMENT_FILES_SHARE: usize = 2;
/// Deleted files may be open for one in this many segments.
const DELETED_FILES_SHARE: usize = 4;
/// Most open segment files, well under the usual `vm.max_map_count` of 65530.
const SEGMENT_FILES_MAX: usize = 24_000;

/// Why a broker did not start, or did not stop cleanly.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    #[error("cannot use the data directory: {0}")]
    DataDir(#[from] OpenError),
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error(transparent)]
    Metadata(#[from] QuorumError),
    #[error("cannot start a thread: {0}")]
    Thread(#[from] io::Error),
    #[error("{0}")]
    Disk(#[from] DiskError),
    #[error(
        "the metadata of this controller is missing from {}; put it back from where it went, or start with an empty \
         directory and add this node to the controllers again with `tidemark cluster`",
        dir.display()
    )]
    MetadataGone { dir: PathBuf },
    #[error("cannot secure connections: {0}")]
    Security(#[from] DirectoryError),
    #[error("{0} logs were not closed in order; the next start recovers them")]
    Unclean(usize),
    #[error("the mark of a clean shutdown was not written: {0}")]
    Close(DiskError),
}

/// Runs a broker until `shutdown`, and returns when it has stopped. `gate`: of its HTTP port.
pub async fn run(
    config: Config,
    metrics: Metrics,
    health: Health,
    gate: Gate,
    shutdown: Shutdown,
) -> Result<(), ServerError> {
    let disk = Disk::keeping_deleted(raise_open_files_limit() / DELETED_FILES_SHARE);
    Box::pin(run_on(disk, config, metrics, health, gate, shutdown)).await
}

async fn run_on(
    disk: Disk,
    config: Config,
    metrics: Metrics,
    health: Health,
    gate: Gate,
    shutdown: Shutdown,
) -> Result<(), ServerError> {
    let refused = |cause| ListenError::new("listen", &config.listen, cause);
    let locked = identity::lock(disk, &config).await?;
    let listener = listener::bind(&config.listen).await.map_err(refused)?;
    let address = listener.local_addr().map_err(refused)?;
    let tls = Tls::open(&config, &Clock::start()).await?;
    let joining = identity::join(locked, &listener, &config, tls.as_ref(), &health, &shutdown);
    let Some(data_dir) = joining.await? else {
        tracing::info!("stopped before this node joined a cluster");
        return Ok(());
    };
    let (server, start) = Server::assemble(data_dir, config, &metrics, health, tls)?;
    gate.follow(&server.broker);
    server.serve(listener, address);
    match shutdown.or_stop(Box::pin(server.start(start, address))).await {
        Some(Ok(())) => {
            shutdown.started().await;
            server.leave().await;
            server.stop().await
        }
        Some(Err(error)) => {
            server.abandon().await;
            Err(error)
        }
        None => {
            tracing::info!("stopped during the start; the next start continues the recovery");
            server.abandon().await;
            Ok(())
        }
    }
}

/// A broker that serves.
struct Server {
    broker: Arc<Broker>,
    /// Threads that outlive the connections, because connections wait for them.
    threads: Tasks,
    flusher: Flusher,
    data_dir: Arc<DataDir<Disk>>,
    orphans: OrphanedLogs,
}

/// The parts that a server needs only to start.
struct Start {
    assignments: AssignmentsTask,
    checkpoints: Checkpoints,
    standing: watch::Sender<RegistrationState>,
    isr_changes: IsrChanges,
    verifications: mpsc::UnboundedReceiver<Verification>,
    groups: Mailbox<GroupCoordinator>,
    transactions: Mailbox<TransactionCoordinator>,
}

impl Server {
    /// Starts the threads on an open directory. Serves nothing yet.
    fn assemble(
        data_dir: Arc<DataDir<Disk>>,
        config: Config,
        metrics: &Metrics,
        health: Health,
        tls: Option<Arc<Tls>>,
    ) -> Result<(Self, Start), ServerError> {
        let clock = Clock::start();
        let mut checkpoints = data_dir.load_checkpoints()?;
        let (disk, topics_dir) = (data_dir.disk().clone(), data_dir.topics_dir());
        let orphans = OrphanedLogs::new(disk, data_dir.root(), topics_dir.clone());

        // These stop one after the other, not with the process's signal: stopping begins with
        // leaving the cluster.
        let (threads, tasks) = (Tasks::new(Shutdown::new()), Tasks::new(Shutdown::new()));
        let disk_watch =
            DiskWatch::new(data_dir.root().to_owned(), config.disk_reserve_bytes, health.clone());
        let plane = ControlPlane::start(
            &data_dir,
            &config,
            &clock,
            (metrics, &disk_watch),
            tls.clone(),
            (&threads, &tasks),
        )?;
        let flusher = Flusher::start(&threads, &clock, metrics)?;
        let (sessions, streams) = (Arc::<Sessions>::default(), Arc::<Streams>::default());
        let (port, isr_changes, verifications) =
            ReplicaNetwork::new(Arc::clone(&sessions), Arc::clone(&streams));
        let port: Arc<dyn ReplicaPort> = Arc::new(port);
        let make = |index| {
            let config = shard_config(&config, index);
            let (metrics, disk_watch) = (metrics.clone(), disk_watch.clone());
            let (flusher, port) = (flusher.clone(), Arc::clone(&port));
            Shard::new(config, clock.clone(), metrics, disk_watch, flusher, port)
        };
        let shards = start_shards(&threads, config.shard_threads, make)?;
        let (assigned_in, assigned) = watch::channel(0);
        let (standing_in, standing) = watch::channel(RegistrationState::default());
        let identity = data_dir.identity();
        let node = Arc::new(Node {
            id: config.node_id,
            cluster_id: identity.cluster_id.clone(),
            directory: DirectoryId(identity.directory_id),
            incarnation: IncarnationId(uuid::Uuid::new_v4().into_bytes()),
            clock,
            metrics: metrics.clone(),
            health,
            tasks,
            control: plane.control,
            images: plane.images,
            shards,
            partitions: PartitionRegistry::expecting(checkpoints.take_logs()),
            cold_reads: ColdReads::new(config.cold_read_threads),
            disk_watch,
            assigned,
            behind_since: watch::Sender::new(None),
            standing,
            wanted: watch::Sender::new(WantedState::Active),
            connections: AtomicU64::new(LOCAL_CONNECTION),
            tls,
            config,
        });
        streams.start(&node);
        let (broker, groups, transactions) = broker_on(&node, sessions);
        metrics.add_source(&broker);

        let files = SegmentFiles::new(data_dir.disk().clone(), raise_open_files_limit());
        let dirs = LogDirs { files, topics_dir, orphans: orphans.clone() };
        let assignments = AssignmentsTask::new(node, Arc::clone(&data_dir), dirs, assigned_in);
        let server = Self { broker, threads, flusher, data_dir, orphans };
        let start = Start {
            assignments,
            checkpoints,
            standing: standing_in,
            isr_changes,
            verifications,
            groups,
            transactions,
        };
        Ok((server, start))
    }

    /// Accepts connections. Controllers must reach each other before anything else can happen.
    fn serve(&self, listener: TcpListener, address: SocketAddr) {
        let broker = &self.broker;
        broker.health.raise(Reason::Starting, "recovering logs");
        if let Some(tls) = broker.tls.clone() {
            let shutdown = broker.tasks.shutdown();
            let keeping = Arc::clone(&tls).keep(broker.health.clone(), shutdown.clone());
            broker.tasks.spawn("certificates", keeping);
            let following = tls.follow(broker.images.clone(), shutdown.clone());
            broker.tasks.spawn("enforcement", following);
        }
        let (following, stop) = (Arc::clone(broker), broker.tasks.shutdown().clone());
        broker.tasks.spawn("places", async move {
            following.places.follow(following.images.clone(), stop).await;
        });
        broker.tasks.spawn("listener", listener::run(listener, Arc::clone(broker)));
        tracing::info!(%address, "listening");
    }

    /// Recovers the logs, registers the broker, and starts to serve.
    async fn start(&self, start: Start, address: SocketAddr) -> Result<(), ServerError> {
        let Start {
            mut assignments,
            checkpoints,
            standing,
            isr_changes,
            verifications,
            groups,
            transactions,
        } = start;
        let broker = &self.broker;
        let shutdown = broker.tasks.shutdown();
        let is_broker = broker.config.roles.is_broker();
        if is_broker {
            let clean_epoch = checkpoints.clean_epoch();
            self.open_logs(&mut assignments, &checkpoints).await;
            // A damaged log may lack records, however cleanly it was closed, so this broker must
            // not claim a clean shutdown.
            let previous_broker_epoch = clean_epoch.filter(|_| !broker.partitions.are_damaged());
            broker
                .tasks
                .spawn("assignments", assignments.run(broker.images.clone(), shutdown.clone()));
            let groups = HostTask::new(Arc::clone(&broker.coordinators), groups);
            broker.tasks.spawn("groups", groups.run(shutdown.clone()));
            let transactions = HostTask::new(Arc::clone(&broker.coordinators), transactions);
            broker.tasks.spawn("transactions", transactions.run(shutdown.clone()));
            let verifying = join::verify_all(Arc::clone(broker), verifications);
            broker.tasks.spawn("verifications", verifying);
            broker.tasks.spawn("isr", isr_changes.run(Arc::clone(&broker.node), shutdown.clone()));
            let registration = self.registration(address, previous_broker_epoch);
            let wanted = broker.wanted.subscribe();
            let member =
                RegistrationTask::new(Arc::clone(&broker.node), registration, standing, wanted);
            let relinquish = leader_handoff::run(Arc::clone(&broker.node), shutdown.clone());
            broker.tasks.spawn("relinquish", relinquish);
            broker.tasks.spawn("member", member.run(shutdown.clone()));
        }
        self.take_care();
        broker.health.set_data_address(address);
        if is_broker {
            broker.health.raise(Reason::Joining, "registering with the active controller");
            self.joined().await;
        } else {
            broker.health.raise(Reason::Joining, "waiting for an active controller");
            // An error means that the broker was told to stop while it starts.
            drop(broker.control.leader_changes().wait_for(Option::is_some).await);
        }
        self.tell_standing_by().await;
        broker.tasks.spawn("currency", readiness::run(Arc::clone(&broker.node), shutdown.clone()));
        readiness::look_at_replicas(broker);
        broker.health.clear(Reason::Joining);
        broker.health.clear(Reason::Starting);
        tracing::info!(%address, "serving");
        Ok(())
    }

    /// Logs that this node has the controller role but is no controller: its operator may expect it
    /// to be one.
    async fn tell_standing_by(&self) {
        let broker = &self.broker;
        let Some(local) = broker.control.local() else { return };
        let Ok(status) = local.status().await else { return };
        if status.voters.iter().all(|voter| voter.id != status.me) {
            tracing::info!(
                "this node is none of the controllers; `tidemark cluster add-controller {} ADDRESS` makes it one",
                broker.id
            );
        }
    }

    /// Opens the logs that were here before.
    async fn open_logs(&self, assignments: &mut AssignmentsTask, checkpoints: &Checkpoints) {
        let broker = &self.broker;
        let (clean, began) = (checkpoints.is_clean(), broker.clock.now());
        let mut images = broker.images.clone();
        // A node without a controller must first learn which topics exist. The mark of a clean
        // shutdown covers every log that was here, and older metadata may not name all of them.
        // Without that mark the metadata at hand suffices.
        let wanted = checkpoints.metadata_index().max(1);
        if wanted > 1 && images.borrow().metadata_index() < wanted {
            let progress = format!("waiting for the metadata, up to entry {}", wanted - 1);
            broker.health.raise(Reason::Starting, progress);
        }
        let known = images.wait_for(|image| image.metadata_index() >= wanted).await;
        let Ok(image) = known.map(|image| Arc::clone(&image)) else { return };
        assignments.open_existing(&image).await;
        broker.metrics.disk().recovered(broker.clock.since(began));
        let (logs, took) = (broker.partitions.count(), broker.clock.since(began));
        tracing::info!(logs, clean, ?took, "logs open");
    }

    /// What this broker registers with the controller.
    fn registration(
        &self,
        address: SocketAddr,
        previous_broker_epoch: Option<BrokerEpoch>,
    ) -> RegisterBroker {
        let (broker, config) = (&self.broker, &self.broker.config);
        let configured = config.controllers.get(&config.node_id);
        let advertised = config.advertised_address.as_ref().or(configured);
        let advertised = advertised.and_then(|address| split_address(address));
        let (host, port) = advertised.unwrap_or_else(|| (address.ip().to_string(), address.port()));
        RegisterBroker {
            broker_id: broker.id,
            incarnation: broker.incarnation,
            directory: broker.directory,
            host,
            port,
            rack: config.rack.clone(),
            previous_broker_epoch,
            supports_access: true,
        }
    }

    /// Waits until the controller has admitted this broker and its partitions match the metadata.
    async fn joined(&self) {
        let broker = &self.broker;
        let mut standing = broker.standing.clone();
        // Errors mean that the broker was told to stop while it starts.
        drop(standing.wait_for(|standing| standing.active).await);
        let index = broker.image().metadata_index();
        drop(broker.assigned.clone().wait_for(|assigned| *assigned >= index).await);
        // The metadata is now at least as new as what this broker knew before it stopped.
        let (orphans, known) = (self.orphans.clone(), broker.image());
        let now_ms = u64::try_from(broker.clock.wall_ms()).unwrap_or(0);
        let cleared = tokio::task::spawn_blocking(move || orphans.clear_topics(&known, now_ms));
        if let Ok(Err(error)) = cleared.await {
            // For example because the disk is full. Orphaned directories do no harm.
            tracing::warn!(%error, "cannot clear orphaned partition directories; the next start tries again");
        }
    }

    /// Starts the tasks that maintain disk and logs.
    fn take_care(&self) {
        let (broker, tasks) = (&self.broker, &self.broker.tasks);
        let shutdown = tasks.shutdown();
        let data_dir = Arc::clone(&self.data_dir);
        let space = move || janitor::space(&data_dir);
        let disk_watch = broker.disk_watch.clone();
        tasks.spawn("disk-watch", disk_watch.run(space, DISK_WATCH_INTERVAL, shutdown.clone()));
        let janitor = Janitor {
            node: Arc::clone(&broker.node),
            flusher: self.flusher.clone(),
            data_dir: Arc::clone(&self.data_dir),
            orphans: self.orphans.clone(),
        };
        tasks.spawn("janitor", janitor.run(shutdown.clone()));
        let disk = self.data_dir.disk().clone();
        tasks.spawn("deleted-files", deleted_files::run(disk, shutdown.clone()));
        let coordinators = &broker.coordinators;
        let measuring =
            lag::watch::run(Arc::clone(&broker.lag), Arc::clone(coordinators), shutdown.clone());
        tasks.spawn("lag", measuring);
        let counting = coordinators::watch::run(Arc::clone(coordinators), shutdown.clone());
        tasks.spawn("coordinator-watch", counting);
        tasks.spawn(
            "copying",
            copying::run(Arc::clone(&broker.sessions), Arc::clone(&broker.node), shutdown.clone()),
        );
        tasks.spawn("compactor", compactor::run(Arc::clone(&broker.node), shutdown.clone()));
        tasks.spawn("scrubber", scrubber::run(Arc::clone(&broker.node), shutdown.clone()));
    }
}

/// The broker on top of a node, and the mailboxes of its coordinators.
pub(crate) fn broker_on(
    node: &Arc<Node>,
    sessions: Arc<Sessions>,
) -> (Arc<Broker>, Mailbox<GroupCoordinator>, Mailbox<TransactionCoordinator>) {
    let (coordinators, groups, transactions) = Coordinators::new(Arc::clone(node));
    let (node, coordinators) = (Arc::clone(node), Arc::new(coordinators));
    let logins = Logins::new(&node.clock, &node.metrics, &node.tasks);
    let (lag, quotas, refusals) = (Arc::default(), Quotas::default(), Refusals::default());
    let places = Places::default();
    let broker = Broker { node, coordinators, lag, sessions, quotas, refusals, logins, places };
    (Arc::new(broker), groups, transactions)
}

fn shard_config(config: &Config, index: usize) -> ShardConfig {
    ShardConfig {
        index,
        queue_max: config.shard_queue_requests as usize,
        flush_interval: config.flush_interval,
    }
}

fn start_shards(
    threads: &Tasks,
    count: u32,
    make: impl Fn(usize) -> (Shard, ShardHandle),
) -> io::Result<Vec<ShardHandle>> {
    let start = |index| {
        let (shard, handle) = make(index);
        let _: thread::JoinHandle<()> =
            threads.spawn_thread(&format!("shard-{index}"), move || shard.run())?;
        Ok(handle)
    };
    (0..count as usize).map(start).collect()
}

/// Raises the limit on file descriptors as far as the system allows. Returns how many segments may
/// be open.
fn raise_open_files_limit() -> usize {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "the limit on open files stays as it is");
    }
    let limit = getrlimit(Resource::Nofile).current;
    let limit = limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX));
    (limit / SEGMENT_FILES_SHARE).min(SEGMENT_FILES_MAX)
}

/// Splits `host:port`, with or without brackets around the host. The configuration has been
/// checked.
fn split_address(address: &str) -> Option<(String, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    Some((host.to_owned(), port.parse().ok()?))
}

#[cfg(test)]
mod tests;
