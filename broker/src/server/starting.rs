//! Starts a broker: opens its logs, starts its tasks, and waits until the cluster has admitted it.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use tidemark_controller::{Image, RegisterBroker};
use tidemark_node::{
    Node, RegistrationState,
    assignments::AssignmentsTask,
    balancer, coordinators, elections, handover, lag,
    membership::{
        directory_version, listeners, minimum_level, quorum_repair, readiness,
        registration::RegistrationTask,
        security_transition::{self, ChoiceRequired},
        topic_defaults,
    },
    monitor::task::{
        self as monitor, disk_check, full_brokers, permissions, poll, succession, world_readable,
    },
    queues,
    repair::{self, damage_watch, leader_handoff, move_verifier, scrubber},
    replicas::{IsrChanges, copying},
    upkeep::{
        compactor, deleted_files, free_memory, journal, log_clock,
        maintenance::{self, Maintenance},
    },
};
use tidemark_partitions::shard::Verification;
use tidemark_protocol::BrokerEpoch;
use tidemark_runtime::{config::listeners::split_address, disk::SegmentFiles, health::Reason};
use tidemark_service::{audit::writer, cluster::health, queues::letters, transactions::join};
use tidemark_storage::Checkpoints;
use tokio::sync::{mpsc, watch};

use super::{Server, ServerError};

/// How often the free disk space is checked.
const DISK_WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// The parts that a server needs only to start.
pub(crate) struct Start {
    pub(crate) assignments: AssignmentsTask,
    pub(super) checkpoints: Checkpoints,
    pub(super) files: SegmentFiles,
    pub(crate) registration: watch::Sender<RegistrationState>,
    pub(super) isr_changes: IsrChanges,
    pub(super) verifications: mpsc::UnboundedReceiver<Verification>,
}

/// The tasks that host the coordinators. They start when the logs are open.
pub(crate) struct Hosts {
    pub(crate) groups: BoxFuture<'static, ()>,
    pub(crate) transactions: BoxFuture<'static, ()>,
    pub(crate) registry: BoxFuture<'static, ()>,
}

impl Start {
    /// The lowest metadata index at which logs may be opened.
    ///
    /// A node without a controller must first learn which topics exist. The clean-shutdown marker
    /// covers every log that was here, and older metadata may not list all of them. Without that
    /// marker, any metadata suffices.
    pub(crate) fn opens_from(&self) -> u64 {
        self.checkpoints.metadata_index().max(1)
    }

    /// The broker epoch of the previous process, if it shut down cleanly. It is `None` if a log is
    /// corrupt, because that log may lack records even after a clean shutdown.
    pub(crate) fn previous_broker_epoch(&self, node: &Node) -> Option<BrokerEpoch> {
        self.checkpoints.clean_epoch().filter(|_| !node.partitions.has_found_damage())
    }
}

impl Server {
    /// Recovers the logs, registers the broker, and starts to serve. It fails only before it opens a log.
    pub(super) async fn start(
        &self,
        mut start: Start,
        hosts: Hosts,
        address: SocketAddr,
    ) -> Result<(), ServerError> {
        let broker = &self.broker;
        writer::start(broker, &self.data_dir, start.checkpoints.is_clean()).await;
        let admitted = security_transition::admit(broker, &self.data_dir, &broker.audit_log).await;
        admitted.map_err(|ChoiceRequired| ServerError::TransitionNotChosen)?;
        let is_broker = broker.config.roles.is_broker();
        if is_broker {
            self.open_logs(&mut start).await;
            self.start_broker_tasks(start, hosts, address);
        }
        self.start_maintenance();
        self.start_monitor();
        broker.health.set_data_address(address);
        if is_broker {
            broker.health.raise(Reason::Joining, "registering with the active controller");
            self.become_current().await;
            topic_defaults::published(broker).await;
            self.joined().await;
        } else {
            broker.health.raise(Reason::Joining, "waiting for an active controller");
            // An error means that the broker is shutting down.
            drop(broker.control.leader_changes().wait_for(Option::is_some).await);
            self.become_current().await;
        }
        self.log_if_not_voter().await;
        let shutdown = broker.tasks.shutdown().clone();
        broker.tasks.spawn("currency", readiness::run(Arc::clone(&broker.node), shutdown));
        readiness::check_caught_up(broker, false).await;
        broker.health.clear(Reason::Joining);
        broker.health.clear(Reason::Starting);
        tracing::info!(%address, "serving");
        Ok(())
    }

    /// Opens the existing logs.
    async fn open_logs(&self, start: &mut Start) {
        let broker = &self.broker;
        let clean = start.checkpoints.is_clean();
        let began = broker.clock.now();
        let wanted = start.opens_from();
        if broker.image().metadata_index() < wanted {
            let progress = format!(
                "waiting for the metadata, up to entry {}; that needs a majority of the controllers",
                wanted - 1
            );
            broker.health.raise(Reason::Starting, progress);
        }
        let Ok(image) = broker.image_from(wanted).await else { return };
        start.assignments.open_existing(&image).await;
        broker.metrics.disk().recovered(broker.clock.since(began));
        let logs = broker.partitions.count();
        let took = broker.clock.since(began);
        tracing::info!(logs, clean, ?took, "logs open");
    }

    /// Starts the tasks of the broker role.
    fn start_broker_tasks(&self, start: Start, hosts: Hosts, address: SocketAddr) {
        let broker = &self.broker;
        let tasks = &self.broker.tasks;
        let node = || Arc::clone(&broker.node);
        let shutdown = || tasks.shutdown().clone();
        let clean_epoch = start.previous_broker_epoch(broker);
        for view in broker.partitions.all() {
            view.candidacy.set_clean(clean_epoch.is_some());
        }
        let request = self.register_request(address, clean_epoch);
        let Start { assignments, files, registration, isr_changes, verifications, .. } = start;
        let member =
            RegistrationTask::new(node(), request, registration, broker.wanted.subscribe());
        tasks.spawn("assignments", assignments.run(broker.images.clone(), shutdown()));
        tasks.spawn("groups", hosts.groups);
        tasks.spawn("transactions", hosts.transactions);
        tasks.spawn("registry", hosts.registry);
        tasks.spawn("verifications", join::verify_all(Arc::clone(broker), verifications));
        tasks.spawn("isr", isr_changes.run(node(), shutdown()));
        tasks.spawn("relinquish", leader_handoff::run(node(), shutdown()));
        tasks.spawn("full-brokers", full_brokers::run(node(), shutdown()));
        tasks.spawn("repair", repair::run(node(), shutdown()));
        if let Some(committer) = self.flusher.committer().cloned() {
            let data_dir = Arc::clone(&self.data_dir);
            tasks.spawn("journal-relay", committer.clone().relay(shutdown()));
            tasks.spawn("journal", journal::run(node(), committer, data_dir, shutdown()));
        }
        tasks.spawn("listeners", listeners::run(node(), shutdown()));
        let audit_log = Arc::clone(&broker.audit_log);
        tasks.spawn("topic-defaults", topic_defaults::run(node(), audit_log, shutdown()));
        tasks.spawn("mirrors", tidemark_mirror::entry::run(Arc::clone(&self.mirrors), shutdown()));
        let queues = || Arc::clone(&broker.queues);
        let producer = letters::producer(Arc::clone(broker));
        tasks.spawn("queues", queues::host::run(queues(), producer, shutdown()));
        tasks.spawn("queue-reminders", queues::measure::remind_leaders(queues(), shutdown()));
        let indexes = Arc::clone(&broker.memory.state.indexes);
        tasks.spawn("log-clock", log_clock::run(files, indexes, shutdown()));
        tasks.spawn("member", member.run(shutdown()));
    }

    /// Starts the tasks for maintenance and monitoring, which run in every role.
    fn start_maintenance(&self) {
        let broker = &self.broker;
        let tasks = &self.broker.tasks;
        let node = || Arc::clone(&broker.node);
        let shutdown = || tasks.shutdown().clone();
        let coordinators = || Arc::clone(&broker.coordinators);
        let data_dir = Arc::clone(&self.data_dir);
        let disk = self.data_dir.disk().clone();
        let disk_watch = broker.disk_watch.clone();
        let space = move || maintenance::space(&data_dir);
        let watching = disk_watch.run_on(tasks.blocking(), space, DISK_WATCH_INTERVAL, shutdown());
        tasks.spawn("disk-watch", watching);
        tasks.spawn("maintenance", self.maintenance().run(shutdown()));
        tasks.spawn("resignation", handover::resign_at(node(), shutdown()));
        tasks.spawn("free-memory", free_memory::run(node(), shutdown()));
        tasks.spawn("deleted-files", deleted_files::run(disk, shutdown()));
        let data_dir = Arc::clone(&self.data_dir);
        tasks.spawn("directory-version", directory_version::run(node(), data_dir, shutdown()));
        tasks.spawn("lag", lag::watch::run(Arc::clone(&broker.lag), coordinators(), shutdown()));
        tasks.spawn("coordinator-watch", coordinators::watch::run(coordinators(), shutdown()));
        tasks.spawn("copying", copying::run(Arc::clone(&broker.sessions), node(), shutdown()));
        let audit_log = Arc::clone(&broker.audit_log);
        tasks.spawn("quorum-repair", quorum_repair::run(node(), audit_log, shutdown()));
        tasks.spawn("move-verifier", move_verifier::run(node(), shutdown()));
        if broker.control.local().is_some() {
            tasks.spawn("elections", elections::task::run(node(), shutdown()));
            tasks.spawn("handovers", handover::run(node(), shutdown()));
            let status = Arc::clone(&broker.balancer);
            let audit_log = Arc::clone(&broker.audit_log);
            tasks.spawn("balancer", balancer::run(node(), status, audit_log, shutdown()));
        }
        for lane in [compactor::Lane::Users, compactor::Lane::Internal] {
            tasks.spawn("compactor", compactor::run(node(), lane, shutdown()));
        }
        tasks.spawn("damage-watch", damage_watch::run(node(), shutdown()));
        tasks.spawn("scrubber", scrubber::run(node(), shutdown()));
        if broker.bucket.is_some() {
            tasks.spawn("backup", tidemark_backup::entry::run(coordinators(), shutdown()));
        }
    }

    /// Starts the tasks that collect evidence of health, and act on it.
    fn start_monitor(&self) {
        let broker = &self.broker;
        let tasks = &self.broker.tasks;
        let node = || Arc::clone(&broker.node);
        let shutdown = || tasks.shutdown().clone();
        let data_dir = || Arc::clone(&self.data_dir);
        tasks.spawn("monitor", monitor::run(node(), shutdown()));
        tasks.spawn("peer-status", poll::run(node(), shutdown()));
        tasks.spawn("succession", succession::run(node(), shutdown()));
        tasks.spawn("disk-check", disk_check::run(node(), data_dir(), shutdown()));
        tasks.spawn("permissions", permissions::run(node(), data_dir(), shutdown()));
        tasks.spawn("world-readable", world_readable::run(node(), shutdown()));
        let mirrors = Arc::clone(&self.mirrors);
        tasks.spawn("own-health", health::own::run(Arc::clone(broker), mirrors, shutdown()));
    }

    pub(crate) fn maintenance(&self) -> Maintenance {
        Maintenance {
            node: Arc::clone(&self.broker.node),
            flusher: self.flusher.clone(),
            data_dir: Arc::clone(&self.data_dir),
            orphans: self.orphans.clone(),
        }
    }

    /// The request with which this broker registers at the controller.
    fn register_request(
        &self,
        address: SocketAddr,
        previous_broker_epoch: Option<BrokerEpoch>,
    ) -> RegisterBroker {
        let broker = &self.broker;
        let config = &self.broker.config;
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

    /// Waits until this node has all metadata that was committed before its start. A broker also
    /// waits for the minimum feature level.
    async fn become_current(&self) {
        let broker = &self.broker;
        if broker.config.roles.is_broker() {
            let is_registered =
                |image: &Arc<Image>| image.is_registered(broker.id, broker.incarnation);
            if broker.images.clone().wait_for(is_registered).await.is_err() {
                // The broker is shutting down.
                return;
            }
            minimum_level::reach(broker).await;
        } else {
            readiness::reach_active_controller(broker).await;
        }
        if !security_transition::advance(broker, &broker.audit_log).await {
            let audit_log = Arc::clone(&broker.audit_log);
            let completing = security_transition::complete(Arc::clone(&broker.node), audit_log);
            broker.tasks.spawn("security-transition", completing);
        }
        broker.note_joined();
        broker.is_current.send_replace(true);
    }

    /// Waits until the controller has admitted this broker and its partitions match the metadata.
    async fn joined(&self) {
        let broker = &self.broker;
        let mut registration = broker.registration.clone();
        // Errors mean that the broker is shutting down.
        drop(registration.wait_for(|state| state.active).await);
        let index = broker.image().metadata_index();
        drop(broker.assigned.clone().wait_for(|assigned| *assigned >= index).await);
        // The metadata is now at least as new as what this broker knew before it stopped.
        let orphans = self.orphans.clone();
        let known = broker.image();
        let now_ms = u64::try_from(broker.clock.wall_ms()).unwrap_or(0);
        let clear = move || orphans.clear_topics(&known, now_ms);
        if let Some(Err(error)) = broker.tasks.blocking().run("orphans", clear).await {
            // The disk may be full. Orphaned directories do no harm.
            tracing::warn!(%error, "cannot clear orphaned partition directories; the next start tries again");
        }
    }

    /// Logs if this node has the controller role but is not a voter, which its operator may not
    /// expect.
    async fn log_if_not_voter(&self) {
        let broker = &self.broker;
        let Some(local) = broker.control.local() else { return };
        let Ok(status) = local.status().await else { return };
        let is_configured = broker.config.controllers.contains_key(&broker.id);
        let is_added_soon = is_configured && status.voters.is_empty();
        if !is_added_soon && status.voters.iter().all(|voter| voter.id != status.me) {
            tracing::info!(
                "this node is not a voter of the quorum; `tidemark cluster add-controller {} ADDRESS` adds it",
                broker.id
            );
        }
    }
}
