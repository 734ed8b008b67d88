//! Starts a broker, runs it, and shuts it down gracefully.
//!
//! Startup locks the directory, listens, recovers the metadata, opens the logs, registers, and
//! serves. Shutdown stops accepting requests, completes those in flight, flushes and closes the
//! logs, and marks the shutdown as clean. This file holds the parts that need the operating system:
//! threads and the socket. The rest also runs in the simulator: `assembly`, `starting` and
//! `stopping`.

pub(crate) mod assembly;
pub mod banner;
mod bootstrap;
mod control_plane;
pub(crate) mod greeting;
mod identity;
pub(crate) mod listener;
pub(crate) mod new_cluster;
mod old_peers;
pub(crate) mod recovery;
pub(crate) mod restore_identity;
pub(crate) mod starting;
mod stopping;

use std::{io, net::SocketAddr, path::PathBuf, sync::Arc};

use futures_util::FutureExt;
use rustix::process::{Resource, getrlimit, setrlimit};
use tidemark_controller::{Diverged, IncarnationId, QuorumError, Superseded};
use tidemark_http::{console, data_port::Api, monitoring_port::Gate};
use tidemark_mirror::Mirrors;
use tidemark_partitions::{flusher::Flusher, orphans::OrphanedLogs, reads::ColdReads, shard};
use tidemark_protocol::NodeId;
use tidemark_runtime::{
    clock::Clock,
    config::{NodeConfig, listeners::Listener},
    descriptors::Shares,
    disk::Disk,
    health::{Health, Reason},
    listen_error::ListenError,
    metrics::Metrics,
    platform,
    tasks::{Shutdown, Tasks},
};
use tidemark_security::tls::Tls;
use tidemark_service::broker::Broker;
use tidemark_storage::{DataDir, DiskError, OpenError, RealDisk};
use tidemark_tls::directory::DirectoryError;
use tokio::net::TcpListener;

use self::{
    assembly::{Environment, Workers},
    listener::Services,
    starting::{Hosts, Start},
    stopping::CleanShutdown,
};

/// The number of logs that a replay of the journal fsyncs concurrently.
const REPLAY_THREADS: usize = 16;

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
        "the metadata of this controller is missing from {}; if it was moved, put it back",
        dir.display()
    )]
    MetadataGone { dir: PathBuf },
    #[error(
        "node {node} runs 0.4.0 or earlier; upgrade all nodes to 0.5.0 first, or stop them all"
    )]
    OldPeer { node: NodeId },
    #[error("cannot secure connections: {0}")]
    Security(#[from] DirectoryError),
    #[error(
        "`security_dir` is new to this node, and the cluster has topics but does not enforce ACLs; \
         choose one of these settings:\n\
         `security_transition = \"enforce\"` denies from now on whatever no ACL allows\n\
         `security_transition = \"open\"` lets every client do anything until `tidemark cluster \
         enforce-access`"
    )]
    TransitionNotChosen,
    #[error("{0} logs were not closed cleanly; the next start recovers them")]
    Unclean(usize),
    #[error("cannot write the clean-shutdown marker: {0}")]
    Close(DiskError),
}

/// Runs a broker until `shutdown`, and returns when it has stopped. It also connects `gate`, which
/// authorizes requests on the HTTP port, to the broker.
pub(crate) async fn run_node(
    config: NodeConfig,
    metrics: Metrics,
    health: Health,
    gate: Gate,
    shutdown: Shutdown,
) -> Result<(), ServerError> {
    raise_open_files_limit(&config);
    let disk = RealDisk::keeping_deleted(
        usize::try_from(Shares::current().deleted).expect("it is bounded"),
    );
    let disk = Disk::Real(if config.is_temporary { disk.without_fsync() } else { disk });
    Box::pin(run_on(disk, config, metrics, health, gate, shutdown)).await
}

async fn run_on(
    disk: Disk,
    config: NodeConfig,
    metrics: Metrics,
    health: Health,
    gate: Gate,
    shutdown: Shutdown,
) -> Result<(), ServerError> {
    Box::pin(old_peers::refuse(&config)).await?;
    let locked = identity::lock(disk, &config).await?;
    let (main, address) = bind("listen", &config.listen).await?;
    let mut sockets = vec![main];
    let mut listeners = Vec::new();
    for (name, wanted) in &config.listeners {
        let (socket, bound) = bind("listeners", wanted).await?;
        sockets.push(socket);
        listeners.push(Listener::new(name, bound, &config));
    }
    let tls = Tls::open(&config, &Clock::start()).await?;
    let joining = identity::join(locked, &sockets, &config, tls.as_ref(), &health, &shutdown);
    let Some(data_dir) = joining.await? else {
        tracing::info!("stopped before this node joined a cluster");
        return Ok(());
    };
    // These do not share the process's shutdown signal, because the broker must first hand over its
    // leaderships.
    let threads = Tasks::new(Shutdown::new());
    let tasks = Tasks::new(Shutdown::new());
    let environment = Environment {
        clock: Clock::start(),
        incarnation: IncarnationId(uuid::Uuid::new_v4().into_bytes()),
        cold_reads: ColdReads::new(config.cold_read_threads),
        bucket: tidemark_node::bucket::open(&config, &data_dir.identity().cluster_id),
        open_segments_max: usize::try_from(Shares::current().segments).expect("it is bounded"),
        replay_threads: REPLAY_THREADS,
        shards: config.shard_threads as usize * shard::SHARDS_PER_THREAD,
        shard_queue_max: config.shard_queue_requests as usize,
        metrics,
        health,
        tasks,
        threads,
        tls,
        listeners,
    };
    let (server, start, workers) = Server::assemble(data_dir, config, environment)?;
    let hosts = server.start_threads(workers)?;
    gate.follow(&server.broker);
    server.serve(sockets, address);
    server.run(start, hosts, address, shutdown).await
}

async fn bind(
    setting: &'static str,
    address: &str,
) -> Result<(TcpListener, SocketAddr), ListenError> {
    let refused = |cause| ListenError::new(setting, address, cause);
    let socket = listener::bind(address).await.map_err(refused)?;
    let bound = socket.local_addr().map_err(refused)?;
    Ok((socket, bound))
}

/// Owns a broker and its threads from startup to shutdown.
pub(crate) struct Server {
    pub(crate) broker: Arc<Broker>,
    mirrors: Arc<Mirrors>,
    /// Threads that outlive the connections, because connections wait for them.
    threads: Tasks,
    pub(crate) flusher: Flusher,
    data_dir: Arc<DataDir<Disk>>,
    orphans: OrphanedLogs,
}

impl Server {
    /// Starts the broker that listens on `address`, and stops it at `shutdown`.
    pub(crate) async fn run(
        self,
        start: Start,
        hosts: Hosts,
        address: SocketAddr,
        shutdown: Shutdown,
    ) -> Result<(), ServerError> {
        let local = self.broker.control.local();
        let superseded = local.map_or_else(Shutdown::new, |local| local.superseded.clone());
        let diverged = local.map_or_else(Shutdown::new, |local| local.diverged.clone());
        let last_shutdown = CleanShutdown::of(&start.checkpoints);
        let serving = async {
            let started = shutdown.or_stop(Box::pin(self.start(start, hosts, address))).await?;
            if started.is_ok() {
                shutdown.started().await;
            }
            Some(started)
        };
        let Some(outcome) = diverged.or_stop(superseded.or_stop(serving)).await else {
            self.abandon().await;
            return Err(QuorumError::new("continue", Diverged).into());
        };
        match outcome {
            Some(Some(Ok(()))) => {
                self.hand_over_leadership().await;
                self.stop().await
            }
            Some(Some(Err(refusal))) => {
                if let Err(error) = self.withdraw(last_shutdown).await {
                    tracing::warn!(%error, "cannot restore the clean-shutdown marker");
                }
                Err(refusal)
            }
            Some(None) => {
                tracing::info!("stopped during the start; the next start continues the recovery");
                self.abandon().await;
                Ok(())
            }
            None => {
                self.abandon().await;
                Err(QuorumError::new("continue", Superseded).into())
            }
        }
    }

    /// Starts the threads of the controller, the flusher and the shards.
    fn start_threads(&self, workers: Workers) -> io::Result<Hosts> {
        let Workers { controller, shards, hosts } = workers;
        let Self { broker, threads, flusher, .. } = self;
        if let Some(controller) = controller {
            // The thread cannot report an error, but then every request through its handle fails.
            threads.spawn_thread("controller", move || controller.run())?;
        }
        flusher.start_threads(
            threads,
            &broker.clock,
            &broker.metrics,
            &broker.monitor.disk_waits,
        )?;
        // Adjacent shards get different threads, which spreads a topic's partitions over the threads.
        let count = broker.config.shard_threads as usize;
        let mut shares: Vec<_> = (0..count).map(|_| Vec::new()).collect();
        for (index, shard) in shards.into_iter().enumerate() {
            shares[index % count].push(shard);
        }
        for (index, shards) in shares.into_iter().enumerate() {
            let clock = broker.clock.clone();
            threads
                .spawn_thread(&format!("shard-{index}"), move || shard::serve(shards, &clock))?;
        }
        let shutdown = || broker.tasks.shutdown().clone();
        Ok(Hosts {
            groups: hosts.groups.run(shutdown()).boxed(),
            transactions: hosts.transactions.run(shutdown()).boxed(),
            registry: hosts.registry.run(shutdown()).boxed(),
        })
    }

    /// What serves the native and the Kafka protocol.
    pub(crate) fn services(&self) -> Services {
        Services { broker: Arc::clone(&self.broker), mirrors: Arc::clone(&self.mirrors), api: None }
    }

    /// Accepts connections. Controllers must reach each other before anything else can happen.
    fn serve(&self, sockets: Vec<TcpListener>, address: SocketAddr) {
        let broker = &self.broker;
        broker.health.raise(Reason::Starting, "recovering logs");
        if let Some(tls) = broker.tls.clone() {
            let shutdown = broker.tasks.shutdown();
            let keeping = Arc::clone(&tls).keep(broker.health.clone(), shutdown.clone());
            broker.tasks.spawn("certificates", keeping);
            let following = tls.follow(broker.images.clone(), shutdown.clone());
            broker.tasks.spawn("enforcement", following);
        }
        let following = Arc::clone(broker);
        let stop = broker.tasks.shutdown().clone();
        broker.tasks.spawn("places", async move {
            following
                .slots
                .watch_credentials(following.images.clone(), &following.clock, stop)
                .await;
        });
        let api = broker.config.api.then(|| {
            let own = console::local(address).to_string();
            let hosts = console::api_hosts(&broker.config);
            Arc::new(Api::new(Arc::clone(broker), own, hosts))
        });
        let services = Arc::new(Services { api, ..self.services() });
        for socket in sockets {
            broker.tasks.spawn("listener", listener::run(socket, Arc::clone(&services)));
        }
        tracing::info!(%address, "listening");
        for Listener { name, bound, advertised } in &broker.listeners {
            tracing::info!(listener = name, address = %bound, advertised, "listening");
        }
    }
}

/// Raises the limit on file descriptors as far as the system allows.
fn raise_open_files_limit(config: &NodeConfig) {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = platform::open_files_max(limit);
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "cannot raise the limit on open files");
    }
    let clients = Shares::current().clients;
    if clients < config.max_connections.into() {
        tracing::info!(
            "the limit on open files allows {clients} connections, fewer than `max_connections`"
        );
    }
}

#[cfg(test)]
mod tests;
