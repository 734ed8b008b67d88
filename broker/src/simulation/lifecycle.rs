//! Puts a simulated broker together, starts it and closes it. This is a model of `server.rs`, which
//! does the same with threads and sockets.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex, atomic::AtomicU64},
    task::Waker,
};

use tidemark_controller::{IncarnationId, RaftQuorum, RegisterBroker};
use tidemark_coordinator::{GroupCoordinator, TransactionCoordinator};
use tidemark_protocol::{
    BrokerEpoch, DirectoryId,
    messages::{VoterId, WantedState},
};
use tidemark_storage::{
    Checkpoints, DataDir, DataDirIdentity, DiskError, LockedDataDir, disk::SimDisk,
};
use tokio::sync::{mpsc, oneshot, watch};

use super::{
    Limits, SimBroker,
    executor::Executor,
    observe::recovered,
    sandbox::{SimSandbox, lock},
    shadows, upkeep,
};
use crate::{
    background::{
        assignments::AssignmentsTask, janitor::Janitor, leader_handoff,
        registration::RegistrationTask,
    },
    broker::Broker,
    cluster::controller::LOCAL_CONNECTION,
    config::Config,
    coordinators::Mailbox,
    disk::{Disk, SegmentFiles, watch::DiskWatch},
    metrics::Metrics,
    node::{Node, RegistrationState},
    partitions::{
        flusher::Flusher,
        log_dirs::LogDirs,
        orphans::OrphanedLogs,
        reads::ColdReads,
        registry::PartitionRegistry,
        shard::{Closed, Command, ReplicaPort, Shard, ShardConfig, Verification},
    },
    process::{
        clock::{Clock, ManualClock},
        health::Health,
        tasks::{Shutdown, Tasks},
    },
    replicas::{IsrChanges, ReplicaNetwork, Sessions, Streams, copying},
    server::{ServerError, broker_on, control_plane::ControlPlane},
    service::transactions::join,
};

/// Segment files that may be open: so few that logs have to close theirs.
const OPEN_FILES_MAX: usize = 16;

/// What a simulated broker is made with.
#[derive(Debug)]
pub struct SimBrokerConfig {
    pub settings: Config,
    pub identity: DataDirIdentity,
    pub incarnation: IncarnationId,
    /// The voters to begin a cluster with, if the disk has no part in one.
    pub voters: Option<Vec<VoterId>>,
    /// Commands that may wait in front of a shard. Fewer than the setting allows.
    pub queue_max: usize,
    pub limits: Limits,
    /// Woken when a task can go on, which is how the simulator learns of timers.
    pub alarm: Waker,
}

/// The parts that a broker needs only to start.
pub(super) struct Start {
    pub(super) assignments: AssignmentsTask,
    pub(super) checkpoints: Checkpoints,
    pub(super) standing: watch::Sender<RegistrationState>,
    isr_changes: IsrChanges,
    verifications: mpsc::UnboundedReceiver<Verification>,
    groups: Mailbox<GroupCoordinator>,
    transactions: Mailbox<TransactionCoordinator>,
    pub(super) janitor: Janitor,
}

impl SimBroker {
    /// Takes the data directory and starts the broker. Needs a tokio runtime whose time is paused.
    pub fn start(disk: &SimDisk, config: SimBrokerConfig) -> Result<Self, ServerError> {
        let (this, start) = Self::assemble(disk, config)?;
        let starting = start.run(Arc::clone(&this.broker), Arc::clone(&this.sandbox));
        this.broker.tasks.spawn("start", starting);
        Ok(this)
    }

    #[expect(clippy::too_many_lines, reason = "a line for each part")]
    pub(super) fn assemble(
        disk: &SimDisk,
        config: SimBrokerConfig,
    ) -> Result<(Self, Start), ServerError> {
        let SimBrokerConfig { settings, identity, incarnation, voters, queue_max, limits, alarm } =
            config;
        let (cluster_id, directory) =
            (identity.cluster_id.clone(), DirectoryId(identity.directory_id));
        let me = VoterId { node: identity.node_id, directory };
        let data_dir = open(disk, &settings.data_dir, identity, me, voters.as_deref())?;
        let mut checkpoints = data_dir.load_checkpoints()?;
        let executor = Executor::new(limits.seed, alarm);
        let (state, reports) = (Mutex::default(), Mutex::default());
        let sandbox = Arc::new(SimSandbox { limits, disk: disk.clone(), state, reports });
        let mut tasks = Tasks::new(Shutdown::new());
        tasks.sandbox = Some(Arc::clone(&sandbox) as _);
        let hands = Arc::<ManualClock>::default();
        let (clock, health) = (Clock::with_hands(Arc::clone(&hands)), Health::starting());
        let metrics = Metrics::new(clock.clone(), health.clone());
        let disk_watch = DiskWatch::new(data_dir.root().to_owned(), 0, health.clone());
        let watchers = (&metrics, &disk_watch);
        let plane = ControlPlane::open(&data_dir, &settings, &clock, watchers, None, &tasks);
        // Tasks hold the sandbox that holds them, so they do not go by themselves.
        let (plane, controller) = plane.inspect_err(|_| lock(&sandbox.state).spawned.clear())?;
        lock(&sandbox.reports)
            .metadata
            .extend(controller.iter().flat_map(|it| recovered(it.quorum())));
        let flusher = Flusher::by_hand();
        let (sessions, streams) = (Arc::<Sessions>::default(), Arc::<Streams>::default());
        let (port, isr_changes, verifications) =
            ReplicaNetwork::new(Arc::clone(&sessions), Arc::clone(&streams));
        let port: Arc<dyn ReplicaPort> = Arc::new(port);
        let shard = |index| {
            let config = ShardConfig { index, queue_max, flush_interval: settings.flush_interval };
            let (clock, metrics, disk_watch) = (clock.clone(), metrics.clone(), disk_watch.clone());
            Shard::new(config, clock, metrics, disk_watch, flusher.clone(), Arc::clone(&port))
        };
        let (shards, handles) = (0..settings.shard_threads as usize).map(shard).unzip();
        let (images_in, images) = watch::channel(plane.images.borrow().clone());
        let (assigned_in, assigned) = watch::channel(0);
        let (standing_in, standing) = watch::channel(RegistrationState::default());
        let node = Arc::new(Node {
            id: me.node,
            cluster_id,
            directory,
            incarnation,
            config: settings,
            clock,
            metrics,
            health,
            tasks,
            control: plane.control,
            images,
            shards: handles,
            partitions: PartitionRegistry::expecting(checkpoints.take_logs()),
            cold_reads: ColdReads::inline(),
            disk_watch,
            assigned,
            behind_since: watch::Sender::new(None),
            standing,
            wanted: watch::Sender::new(WantedState::Active),
            connections: AtomicU64::new(LOCAL_CONNECTION),
            tls: None,
        });
        streams.start(&node);
        let (broker, groups, transactions) = broker_on(&node, sessions);
        let (disk, topics_dir) = (data_dir.disk().clone(), data_dir.topics_dir());
        let orphans = OrphanedLogs::new(disk.clone(), data_dir.root(), topics_dir.clone());
        let files = SegmentFiles::new(disk, OPEN_FILES_MAX);
        let dirs = LogDirs { files, topics_dir, orphans: orphans.clone() };
        let assignments =
            AssignmentsTask::new(Arc::clone(&node), Arc::clone(&data_dir), dirs, assigned_in);
        let janitor =
            Janitor { node, flusher: flusher.clone(), data_dir: Arc::clone(&data_dir), orphans };
        let this = Self {
            broker,
            sandbox,
            executor,
            hands,
            shards,
            controller,
            is_controller_blocked: false,
            committed: plane.images,
            images: images_in,
            connections: BTreeMap::new(),
            flusher,
            flushes: BTreeMap::new(),
            next_flush: 0,
            fingerprints: BTreeMap::new(),
            data_dir: Some(data_dir),
        };
        let standing = standing_in;
        let start = Start {
            assignments,
            checkpoints,
            standing,
            isr_changes,
            verifications,
            groups,
            transactions,
            janitor,
        };
        Ok((this, start))
    }

    /// Flushes and closes every log. Says whether that makes a clean shutdown; if so it is written
    /// down.
    pub fn close(mut self) -> Result<bool, DiskError> {
        self.kill_tasks();
        let data_dir = self.data_dir.take().expect("a broker closes once");
        let mut closed = Closed::default();
        data_dir.begin_checkpoints();
        for index in 0..self.shards.len() {
            let mut one = self.close_shard(index);
            closed.checkpoints.append(&mut one.checkpoints);
            closed.unclean += one.unclean;
        }
        let Node { partitions, disk_watch, .. } = &*self.broker.node;
        if closed.unclean > 0 || disk_watch.failure().is_some() {
            return Ok(false);
        }
        if partitions.not_open() > 0 {
            let mut checkpoints = partitions.not_open_checkpoints();
            checkpoints.extend(closed.checkpoints);
            data_dir.write_checkpoints(&Vec::from_iter(checkpoints))?;
            return Ok(false);
        }
        let data_dir = Arc::into_inner(data_dir).expect("all work on it has ended");
        data_dir.close(&closed.checkpoints, self.broker_epoch(), self.image().metadata_index())?;
        Ok(true)
    }

    fn close_shard(&mut self, index: usize) -> Closed {
        let (reply, mut answer) = oneshot::channel();
        self.shards[index].wake();
        let sent = self.broker.shards[index].try_send(Command::Close { reply });
        assert!(sent.is_ok(), "a shard that has worked has room");
        while self.shards[index].wake() {
            self.begin_flushes();
            assert!(!self.flushes.is_empty(), "a shard that closes waits for a flush");
            while let Some(&id) = self.flushes.keys().next() {
                self.flush(id);
            }
        }
        answer.try_recv().expect("a shard that has ended has answered")
    }
}

fn open(
    disk: &SimDisk,
    root: &Path,
    identity: DataDirIdentity,
    me: VoterId,
    voters: Option<&[VoterId]>,
) -> Result<Arc<DataDir<Disk>>, ServerError> {
    let locked = LockedDataDir::lock(Disk::from(disk.clone()), root, "a simulator")?;
    let data_dir = locked.open(identity)?;
    let dir = data_dir.metadata_dir();
    if let Some(voters) = voters
        && !RaftQuorum::is_bootstrapped(disk, &dir)?
    {
        RaftQuorum::bootstrap(disk.clone(), &dir, me, voters)?;
    }
    Ok(Arc::new(data_dir))
}

impl Start {
    /// The least metadata index of an image to open logs by.
    pub(super) fn opens_from(&self) -> u64 {
        self.checkpoints.metadata_index().max(1)
    }

    /// The broker epoch of the last process, if it shut down cleanly and no open log is damaged.
    pub(super) fn previous_broker_epoch(&self, node: &Node) -> Option<BrokerEpoch> {
        self.checkpoints.clean_epoch().filter(|_| !node.partitions.are_damaged())
    }

    /// Opens the logs, starts the tasks, and clears orphaned logs once the broker has joined.
    async fn run(mut self, broker: Arc<Broker>, sandbox: Arc<SimSandbox>) {
        let (mut images, wanted) = (broker.images.clone(), self.opens_from());
        drop(images.wait_for(|image| image.metadata_index() >= wanted).await);
        self.assignments.open_existing(&broker.image()).await;
        let register = RegisterBroker {
            broker_id: broker.id,
            incarnation: broker.incarnation,
            directory: broker.directory,
            host: format!("node-{}", broker.id),
            port: 9092,
            rack: None,
            previous_broker_epoch: self.previous_broker_epoch(&broker),
            supports_access: true,
        };
        let (tasks, node) = (&broker.tasks, || Arc::clone(&broker.node));
        let (stop, sandbox) = (|| tasks.shutdown().clone(), || Arc::clone(&sandbox));
        let (orphans, data_dir) =
            (self.janitor.orphans.clone(), Arc::clone(&self.janitor.data_dir));
        let member =
            RegistrationTask::new(node(), register, self.standing, broker.wanted.subscribe());
        tasks.spawn("assignments", self.assignments.run(broker.images.clone(), stop()));
        tasks.spawn("groups", shadows::host(Arc::clone(&broker), self.groups, sandbox()));
        tasks.spawn(
            "transactions",
            shadows::host(Arc::clone(&broker), self.transactions, sandbox()),
        );
        tasks.spawn("verifications", join::verify_all(Arc::clone(&broker), self.verifications));
        tasks.spawn("isr", self.isr_changes.run(node(), stop()));
        tasks.spawn("relinquish", leader_handoff::run(node(), stop()));
        tasks.spawn("member", member.run(stop()));
        tasks.spawn("janitor", self.janitor.run(stop()));
        tasks.spawn("copying", copying::run(Arc::clone(&broker.sessions), node(), stop()));
        tasks.spawn("disk-watch", upkeep::watch_space(node(), data_dir));
        tasks.spawn("compactor", upkeep::compact(node(), sandbox()));
        tasks.spawn("scrubber", upkeep::scrub(node(), sandbox()));

        drop(broker.standing.clone().wait_for(|standing| standing.active).await);
        let index = broker.image().metadata_index();
        drop(broker.assigned.clone().wait_for(|assigned| *assigned >= index).await);
        let now_ms = u64::try_from(broker.clock.wall_ms()).unwrap_or(0);
        // After an error the directories stay until the next start, and do no harm.
        drop(orphans.clear_topics(&broker.image(), now_ms));
    }
}
