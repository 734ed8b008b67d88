//! Gives the production [`Server`] a simulated environment.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    task::Waker,
};

use futures_util::FutureExt;
use tidemark_bucket::Bucket;
use tidemark_cluster::controller::voter;
use tidemark_controller::{FeatureLevel, IncarnationId, RaftQuorum, Record};
use tidemark_partitions::reads::ColdReads;
use tidemark_protocol::{DirectoryId, messages::VoterId};
use tidemark_runtime::{
    clock::{Clock, ManualClock},
    config::NodeConfig,
    disk::Disk,
    health::Health,
    metrics::Metrics,
    tasks::{Shutdown, Tasks},
};
use tidemark_storage::{DataDir, DataDirIdentity, LockedDataDir, disk::SimDisk};
use tokio::sync::watch;

use super::{
    ADDRESS, Limits, SimBroker,
    executor::Executor,
    observe::recovered,
    sandbox::{SimSandbox, lock},
    shadows,
};
use crate::server::{
    Server, ServerError,
    assembly::{Environment, Workers},
    starting::{Hosts, Start},
};

/// Segment files that may be open: so few that logs have to close theirs.
const OPEN_SEGMENTS_MAX: usize = 16;

/// What a simulated broker is made with.
#[derive(Debug)]
pub struct SimBrokerConfig {
    pub settings: NodeConfig,
    pub identity: DataDirIdentity,
    pub incarnation: IncarnationId,
    /// The voters to begin a cluster with, if the disk has no part in one.
    pub voters: Option<Vec<VoterId>>,
    /// The records with which such a cluster begins.
    pub first_records: Vec<Record>,
    /// The highest feature level that the process tells the other nodes it supports. Unlike a real
    /// older build, it still reads data of higher levels.
    pub level: FeatureLevel,
    /// The bucket that the setting `bucket_url` stands for.
    pub bucket: Option<Bucket>,
    /// Commands that may wait in front of a shard. Fewer than the setting allows.
    pub queue_max: usize,
    pub limits: Limits,
    /// Woken when a task can go on, which is how the simulator learns of timers.
    pub alarm: Waker,
}

impl SimBroker {
    /// Takes the data directory and starts the broker. Needs a tokio runtime whose time is paused.
    pub fn start(disk: &SimDisk, config: SimBrokerConfig) -> Result<Self, ServerError> {
        let (mut this, server, start, hosts) = Self::assemble(disk, config)?;
        let sandbox = Arc::clone(&this.sandbox);
        let running = server.run(start, hosts, ADDRESS, this.signal.clone());
        // After an error the mark of a clean shutdown is missing, and the simulator looks for that.
        this.executor.add(running.map(move |_| lock(&sandbox.state).has_ended = true).boxed());
        Ok(this)
    }

    pub(super) fn assemble(
        disk: &SimDisk,
        config: SimBrokerConfig,
    ) -> Result<(Self, Server, Start, Hosts), ServerError> {
        let SimBrokerConfig {
            mut settings,
            identity,
            incarnation,
            voters,
            first_records,
            level,
            bucket,
            queue_max,
            limits,
            alarm,
        } = config;
        // The simulator's oracles know every topic and every write.
        settings.values.audit_retention = std::time::Duration::ZERO;
        let data_dir =
            open(disk, &settings, identity, voters.as_deref(), &first_records, limits.seed)?;
        let executor = Executor::new(limits.seed, alarm);
        let state = Mutex::default();
        let reports = Mutex::default();
        let (disk, images) = (disk.clone(), watch::Sender::default());
        let sandbox = Arc::new(SimSandbox { limits, level, disk, state, reports, images });
        let mut tasks = Tasks::new(Shutdown::new());
        tasks.sandbox = Some(Arc::clone(&sandbox) as _);
        let hands = Arc::<ManualClock>::default();
        let (clock, health) = (Clock::with_hands(Arc::clone(&hands)), Health::starting());
        let environment = Environment {
            metrics: Metrics::new(clock.clone(), health.clone()),
            threads: Tasks::new(Shutdown::new()),
            cold_reads: ColdReads::inline(),
            bucket,
            open_segments_max: OPEN_SEGMENTS_MAX,
            replay_threads: 1,
            shards: settings.shard_threads as usize,
            shard_queue_max: queue_max,
            tls: None,
            listeners: Vec::new(),
            clock,
            incarnation,
            health,
            tasks,
        };
        // Tasks hold the sandbox that holds them, so they do not go by themselves.
        let (server, start, Workers { controller, shards, hosts }) =
            Server::assemble(data_dir, settings, environment)
                .inspect_err(|_| lock(&sandbox.state).spawned.clear())?;
        let applied = controller.iter().flat_map(|it| recovered(it.quorum()));
        lock(&sandbox.reports).metadata.extend(applied);
        let broker = || Arc::clone(&server.broker);
        let hosts = Hosts {
            groups: shadows::host(broker(), hosts.groups, Arc::clone(&sandbox)).boxed(),
            transactions: shadows::host(broker(), hosts.transactions, Arc::clone(&sandbox)).boxed(),
            registry: shadows::host(broker(), hosts.registry, Arc::clone(&sandbox)).boxed(),
        };
        let committed = lock(&sandbox.state).committed.take().expect("a node has metadata");
        let this = Self {
            broker: broker(),
            services: Arc::new(server.services()),
            sandbox,
            executor,
            hands,
            signal: Shutdown::new(),
            shards,
            controller,
            is_controller_blocked: false,
            committed,
            connections: BTreeMap::new(),
            flusher: server.flusher.clone(),
            flushes: BTreeMap::new(),
            next_flush: 0,
            fingerprints: BTreeMap::new(),
        };
        Ok((this, server, start, hosts))
    }
}

/// Opens the directory in the same steps as `server/identity.rs`, but is told the cluster id.
fn open(
    disk: &SimDisk,
    settings: &NodeConfig,
    identity: DataDirIdentity,
    voters: Option<&[VoterId]>,
    first_records: &[Record],
    random: u64,
) -> Result<Arc<DataDir<Disk>>, ServerError> {
    let me = VoterId { node: identity.node_id, directory: DirectoryId(identity.directory_id) };
    let locked = LockedDataDir::lock(Disk::from(disk.clone()), &settings.data_dir, "a simulator")?;
    let claimed =
        locked.claim(DataDirIdentity { cluster_id: String::new(), ..identity.clone() })?;
    if settings.roles.is_controller() {
        let dir = locked.metadata_dir();
        if !claimed.cluster_id.is_empty() && settings.has_other_controllers() {
            voter::replace_if_missing(locked.disk(), &dir, me, random)?;
        } else if !RaftQuorum::is_bootstrapped(disk, &dir)? {
            RaftQuorum::bootstrap_with(
                disk.clone(),
                &dir,
                me,
                voters.unwrap_or_default(),
                first_records,
            )?;
        }
        // On a full disk, this marker and the copy below wait for the next start.
        locked.mark_controller(&identity).ok();
    }
    let data_dir = locked.open(identity)?;
    data_dir.copy_identity().ok();
    Ok(Arc::new(data_dir))
}
