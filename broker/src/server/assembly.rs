//! Wires the broker's components together.

use std::sync::{Arc, atomic::AtomicU64};

use tidemark_bucket::Bucket;
use tidemark_cluster::controller::{LOCAL_CONNECTION, Runner};
use tidemark_connection::{BufferPool, ProducerThreads};
use tidemark_controller::IncarnationId;
use tidemark_coordinator::{GroupCoordinator, RegistryCoordinator, TransactionCoordinator};
use tidemark_mirror::Mirrors;
use tidemark_node::{
    Node, RegistrationState,
    assignments::AssignmentsTask,
    bucket::{BucketHandle, NodeResources},
    coordinators::{Coordinators, HostTask},
    monitor::Monitor,
    queues::Queues,
    registry::Registry,
    replicas::{ReplicaNetwork, Sessions, Streams},
    upkeep::{journal, maintenance},
};
use tidemark_partitions::{
    case_guard::CaseGuard,
    committer::{Committer, Sizes},
    flusher::Flusher,
    log_dirs::LogDirs,
    orphans::OrphanedLogs,
    reads::ColdReads,
    registry::PartitionRegistry,
    shard::{ReplicaPort, Shard, ShardConfig},
};
use tidemark_protocol::{DirectoryId, messages::WantedState};
use tidemark_runtime::{
    clock::Clock,
    config::{NodeConfig, listeners::Listener},
    descriptors::Shares,
    disk::waits::DiskWaits,
    disk::{Disk, Journal, SegmentFiles, watch::DiskWatch},
    health::{Health, Reason},
    memory::Memory,
    metrics::Metrics,
    sandbox::{Report, Sandbox},
    tasks::Tasks,
};
use tidemark_security::{
    access::{ConnectionSlots, Refusals},
    audit::AuditLog,
    login::Logins,
    quotas::Quotas,
    tls::Tls,
};
use tidemark_service::{audit::store, broker::Broker};
use tidemark_storage::{Checkpoints, DataDir, WriteCacheMemory};
use tokio::sync::watch;

use super::{Server, ServerError, control_plane::ControlPlane, starting::Start};

/// What a broker gets from its process, or from the simulator.
pub(crate) struct Environment {
    pub(crate) clock: Clock,
    pub(crate) incarnation: IncarnationId,
    pub(crate) metrics: Metrics,
    pub(crate) health: Health,
    pub(crate) tasks: Tasks,
    /// Tracks the threads that run the [`Workers`].
    pub(crate) threads: Tasks,
    pub(crate) cold_reads: ColdReads,
    pub(crate) bucket: Option<Bucket>,
    pub(crate) open_segments_max: usize,
    pub(crate) replay_threads: usize,
    pub(crate) shards: usize,
    pub(crate) shard_queue_max: usize,
    pub(crate) tls: Option<Arc<Tls>>,
    pub(crate) listeners: Vec<Listener>,
}

/// The parts that the caller runs: on threads and tasks, or turn by turn in the simulator.
pub(crate) struct Workers {
    /// This is `None` if the node has no controller role.
    pub(crate) controller: Option<Runner>,
    pub(crate) shards: Vec<Shard>,
    pub(crate) hosts: HostTasks,
}

pub(crate) struct HostTasks {
    pub(crate) groups: HostTask<GroupCoordinator>,
    pub(crate) transactions: HostTask<TransactionCoordinator>,
    pub(crate) registry: HostTask<RegistryCoordinator>,
}

impl Server {
    /// Builds a broker on an open directory, and recovers its metadata. It serves nothing yet.
    pub(crate) fn assemble(
        data_dir: Arc<DataDir<Disk>>,
        config: NodeConfig,
        environment: Environment,
    ) -> Result<(Self, Start, Workers), ServerError> {
        let mut checkpoints = recover(&data_dir, &config, &environment)?;
        let disk_watch = disk_watch(&data_dir, &config, &environment);
        let plane = ControlPlane::open(&data_dir, &config, &environment, &disk_watch)?;

        let Environment { clock, metrics, tasks, shard_queue_max: queue_max, .. } = environment;
        let flusher = flusher(&data_dir, &config, &disk_watch, &tasks);
        let sessions = Arc::<Sessions>::default();
        let streams = Arc::<Streams>::default();
        let (port, isr_changes, verifications) =
            ReplicaNetwork::new(Arc::clone(&sessions), Arc::clone(&streams));
        let port: Arc<dyn ReplicaPort> = Arc::new(port);
        let shard = |index| {
            let config = ShardConfig { index, queue_max, flush_interval: config.flush_interval };
            let (clock, metrics, disk_watch) = (clock.clone(), metrics.clone(), disk_watch.clone());
            Shard::new(config, clock, metrics, disk_watch, flusher.clone(), Arc::clone(&port))
        };
        let (shards, shard_handles) = (0..environment.shards).map(shard).unzip();

        let (assigned_in, assigned) = watch::channel(0);
        let (registration_in, registration) = watch::channel(RegistrationState::default());
        let memory = Memory::of(&config);
        let stored_index = plane.controller.as_ref().map(Runner::log_end_index);
        let resources = NodeResources { memory: &memory, metrics: &metrics, tasks: &tasks };
        let handle = |it| BucketHandle::new(it, &data_dir, stored_index, &config, resources);
        let node = Arc::new(Node {
            monitor: Monitor::new(&config, disk_waits(&tasks)),
            bucket: environment.bucket.map(handle),
            id: config.node_id,
            cluster_id: data_dir.identity().cluster_id.clone(),
            directory: DirectoryId(data_dir.identity().directory_id),
            incarnation: environment.incarnation,
            clock,
            metrics,
            memory,
            health: environment.health,
            tasks,
            control: plane.control,
            images: plane.images,
            shards: shard_handles,
            partitions: PartitionRegistry::load(&data_dir, checkpoints.take_logs())?,
            cold_reads: environment.cold_reads,
            disk_watch,
            assigned,
            is_current: watch::Sender::new(false),
            joined_new_cluster_at: std::sync::OnceLock::new(),
            behind_since: watch::Sender::new(None),
            registration,
            wanted: watch::Sender::new(WantedState::Active),
            connections: AtomicU64::new(LOCAL_CONNECTION),
            sources: Arc::default(),
            tls: environment.tls,
            listeners: environment.listeners,
            config,
        });
        streams.start(&node);
        let (broker, hosts) = broker_on(&node, sessions);
        let mirrors = mirrors_on(&broker);

        let dirs = log_dirs(&data_dir, &checkpoints, environment.open_segments_max, &node);
        let (files, orphans) = (dirs.files.clone(), dirs.orphans.clone());
        let assignments = AssignmentsTask::new(node, Arc::clone(&data_dir), dirs, assigned_in);
        Ok((
            Self { broker, mirrors, threads: environment.threads, flusher, data_dir, orphans },
            Start {
                assignments,
                checkpoints,
                files,
                registration: registration_in,
                isr_changes,
                verifications,
            },
            Workers { controller: plane.controller, shards, hosts },
        ))
    }
}

/// Measures the disk at once, because the first produce request may come before the first periodic check.
fn disk_watch(
    data_dir: &DataDir<Disk>,
    config: &NodeConfig,
    environment: &Environment,
) -> DiskWatch {
    let root = data_dir.root().to_owned();
    let watch = DiskWatch::new(root, config.disk_reserve_bytes, environment.health.clone());
    // The periodic check reports a failure.
    if let Ok(space) = maintenance::space(data_dir) {
        watch.observe(space);
    }
    watch
}

fn log_dirs(
    data_dir: &DataDir<Disk>,
    checkpoints: &Checkpoints,
    open_segments_max: usize,
    node: &Node,
) -> LogDirs {
    let disk = data_dir.disk();
    let topics_dir = data_dir.topics_dir();
    let orphans = OrphanedLogs::new(disk.clone(), data_dir.root(), topics_dir.clone());
    let sandbox = node.tasks.sandbox.as_deref();
    let state = &node.memory.state;
    let write_cache = match sandbox.and_then(Sandbox::write_cache_bytes_max) {
        Some(bytes) => WriteCacheMemory::new(bytes),
        None => Arc::clone(&node.memory.write_cache),
    };
    let files = SegmentFiles::new(disk.clone(), open_segments_max).with_write_cache(write_cache);
    let simulated = sandbox.and_then(Sandbox::index_bytes_max);
    files.limit_index_memory(simulated.unwrap_or(state.indexes.limit_bytes));
    let case_guard = CaseGuard::if_needed(disk, &topics_dir);
    let producers = Arc::clone(&state.producers);
    let has_lost_checkpoint = checkpoints.is_lost();
    let broker_id = node.id;
    LogDirs { broker_id, files, producers, topics_dir, orphans, case_guard, has_lost_checkpoint }
}

/// Replays the journal of the last process, and loads its checkpoints.
fn recover(
    data_dir: &DataDir<Disk>,
    config: &NodeConfig,
    environment: &Environment,
) -> Result<Checkpoints, ServerError> {
    let Environment { clock, metrics, health, tasks, .. } = environment;
    health.raise(Reason::Starting, "replaying the journal");
    let began = clock.now();
    // The journal of a single broker may be the only copy, so an operator decides about its loss.
    let is_alone = !config.has_other_controllers();
    let recover = if is_alone { DataDir::recover } else { DataDir::recover_salvaging };
    let checkpoints = recover(data_dir, environment.replay_threads)?;
    let replayed = checkpoints.replayed();
    let took = clock.since(began);
    metrics.disk().replayed(took);
    if replayed.frames > 0 {
        let frames = replayed.frames;
        let bytes = replayed.bytes;
        let logs = replayed.log_count();
        tracing::info!(frames, bytes, logs, ?took, "replayed the journal");
        tasks.report(Report::Happened("journals replayed"));
    }
    if replayed.is_damaged() {
        metrics.disk().checksum_failed();
        tasks.report(Report::Happened("corrupt journals found"));
    }
    if checkpoints.is_lost() {
        metrics.disk().checksum_failed();
    }
    Ok(checkpoints)
}

fn disk_waits(tasks: &Tasks) -> DiskWaits {
    let step_bytes = tasks.sandbox.as_ref().and_then(|sandbox| sandbox.limits().flush_step_bytes);
    step_bytes.map_or_default(DiskWaits::with_step_bytes)
}

/// Creates the flusher, which uses the journal unless that is switched off.
fn flusher(
    data_dir: &DataDir<Disk>,
    config: &NodeConfig,
    watch: &DiskWatch,
    tasks: &Tasks,
) -> Flusher {
    let journal_bytes = journal::capacity_bytes(config, data_dir);
    let journal = Journal::new(data_dir, journal_bytes, tasks.random_seed());
    let quiet_log_bytes =
        tasks.sandbox.as_ref().and_then(|sandbox| sandbox.limits().quiet_log_bytes);
    let sizes = quiet_log_bytes.map_or(Sizes::DEFAULT, Sizes::small);
    Flusher::new((journal_bytes > 0).then(|| Committer::new(journal, sizes, watch.clone())))
}

/// Builds the broker on top of a node, and the tasks of its coordinators.
fn broker_on(node: &Arc<Node>, sessions: Arc<Sessions>) -> (Arc<Broker>, HostTasks) {
    let (coordinators, (groups, transactions, registry)) = Coordinators::new(Arc::clone(node));
    let node = Arc::clone(node);
    let coordinators = Arc::new(coordinators);
    let hosts = HostTasks {
        groups: HostTask::new(Arc::clone(&coordinators), groups),
        transactions: HostTask::new(Arc::clone(&coordinators), transactions),
        registry: HostTask::new(Arc::clone(&coordinators), registry),
    };
    let retention_bytes =
        store::is_enabled(&node.config).then_some(node.config.audit_retention_bytes);
    let audit_log = Arc::new(AuditLog::new(node.id, retention_bytes, &node.clock, &node.metrics));
    let logins = Logins::new(&node.clock, &node.metrics, &node.tasks, Arc::clone(&audit_log));
    let lag = Arc::default();
    let quotas = Quotas::default();
    let refusals = Refusals::default();
    let slots = ConnectionSlots::default();
    let read_buffers = BufferPool::new(Arc::clone(&node.memory));
    let registry = Arc::new(Registry::new(Arc::clone(&coordinators)));
    let descriptors = Shares::current().producer_threads;
    let producer_threads =
        ProducerThreads::new(node.tasks.clone(), node.config.network_threads, descriptors);
    let broker = Broker {
        producer_threads,
        registry,
        queues: Arc::new(Queues::new(Arc::clone(&node), Arc::clone(&coordinators))),
        node,
        coordinators,
        lag,
        balancer: Arc::default(),
        sessions,
        quotas,
        refusals,
        audit_log,
        logins,
        slots,
        fetch_sessions_created: 0.into(),
        read_buffers,
    };
    let broker = Arc::new(broker);
    broker.metrics.add_source(&broker);
    (broker, hosts)
}

fn mirrors_on(broker: &Broker) -> Arc<Mirrors> {
    let mirrors = Arc::new(Mirrors::new(broker));
    broker.metrics.add_source(&mirrors);
    mirrors
}
