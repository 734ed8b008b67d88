//! The controller thread: drives the state machine and the quorum, and executes their effects. The
//! simulator runs the same steps without a thread.

use std::{
    collections::HashMap,
    fmt,
    path::PathBuf,
    sync::{
        Arc,
        mpsc::{Receiver, RecvTimeoutError, sync_channel},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use tidemark_controller::{
    ControllerConfig, ControllerEffect, ControllerEvent, ControllerMachine, FeatureLevel, Image,
    LevelPolicy, Quorum, QuorumConfig, QuorumError, QuorumEvent, RaftQuorum, Succession,
    UPGRADE_DELAY, UncleanElection,
};
use tidemark_protocol::{
    Failure, NodeId,
    messages::{HeartbeatResponse, QuorumMessageRequest, VoterId},
    quantity::millis,
};
use tidemark_runtime::{
    clock::Clock,
    disk::{Disk, watch::DiskWatch},
    metrics::{Metrics, cluster::QuorumState},
    sandbox::{Report, Sandbox, supported_level},
    tasks::Shutdown,
};
use tidemark_storage::DataDir;
use tokio::{
    sync::{oneshot, watch},
    time::sleep,
};

use super::{Committed, ControllerHandle, INBOX_MAX, Message, publish, voter};
use crate::{controller::keepalive::Keepalive, metadata_exchange::MetadataUpdate, peers::Peers};

/// Ticks of the quorum in one election timeout.
const TICKS_PER_ELECTION: u32 = 15;
/// Heartbeats of the active controller in one election timeout.
const HEARTBEATS_PER_ELECTION: u32 = 5;
/// Number of election timeouts that `Keepalive` covers for a controller that is blocked on its
/// disk.
const SPOKEN_FOR_ELECTIONS: u32 = 5;
/// `Keepalive` covers that time once more for every this many partitions: applying an entry that
/// changes all partitions, or writing a snapshot, keeps the thread busy too.
const PARTITIONS_PER_EXTENSION: u32 = 25_000;
/// Messages handled before their results are flushed.
const MESSAGES_PER_FLUSH_MAX: usize = 1_024;
/// Most bytes of entries in one answer to a node that follows the metadata.
const FOLLOWED_BYTES_MAX: usize = 4 << 20;
/// Pause after a failed attempt to continue as a new voter, for example on a full disk.
const REPLACE_PAUSE: Duration = Duration::from_secs(5);

/// The settings of the controller.
#[derive(Clone, Debug)]
pub struct RunnerConfig {
    pub me: VoterId,
    /// Whether `controllers` lists another node, from which lost metadata can be copied.
    pub has_peers: bool,
    pub cluster_id: String,
    pub broker_session_timeout: Duration,
    pub election_timeout: Duration,
    pub leader_balance_interval: Duration,
    /// Zero: never.
    pub dead_broker_timeout: Duration,
    /// The highest feature level at which a new cluster starts.
    pub initial_level: FeatureLevel,
    pub sandbox: Option<Arc<dyn Sandbox>>,
}

impl RunnerConfig {
    fn tick(&self) -> Duration {
        (self.election_timeout / TICKS_PER_ELECTION).max(Duration::from_millis(1))
    }

    fn quorum(&self) -> QuorumConfig {
        let heartbeat_ms = millis(self.election_timeout / HEARTBEATS_PER_ELECTION);
        let mut quorum = QuorumConfig {
            tick_ms: millis(self.tick()),
            heartbeat_ms,
            election_timeout_ms: millis(self.election_timeout),
            lost_leader_pause_ms: heartbeat_ms,
            seed: uuid::Uuid::new_v4().as_u64_pair().0,
            ..QuorumConfig::default()
        };
        if let Some(limits) = self.sandbox.as_deref().map(Sandbox::limits) {
            (quorum.seed, quorum.snapshot_every_bytes) = (limits.seed, limits.snapshot_every_bytes);
        }
        quorum
    }

    fn machine(
        &self,
        quorum: RaftQuorum<Disk>,
        image: Image,
    ) -> ControllerMachine<RaftQuorum<Disk>> {
        let config = ControllerConfig {
            broker_session_timeout_ms: millis(self.broker_session_timeout),
            leader_balance_interval_ms: millis(self.leader_balance_interval),
        };
        let sandbox = self.sandbox.as_deref();
        let levels = LevelPolicy {
            supported: supported_level(sandbox),
            initial: self.initial_level,
            upgrade_delay_ms: sandbox
                .map_or(millis(UPGRADE_DELAY), |sandbox| sandbox.limits().upgrade_delay_ms),
        };
        ControllerMachine::new(quorum, image, config)
            .with_levels(levels)
            .with_dead_broker_timeout_ms(
                Some(millis(self.dead_broker_timeout)).filter(|ms| *ms > 0),
            )
    }

    fn followed_bytes_max(&self) -> usize {
        self.sandbox.as_ref().map_or(FOLLOWED_BYTES_MAX, |it| it.limits().metadata_bytes_max)
    }
}

/// The state of the thread.
pub struct Runner {
    config: RunnerConfig,
    machine: ControllerMachine<RaftQuorum<Disk>>,
    disk: Disk,
    dir: PathBuf,
    voter: watch::Sender<VoterId>,
    successions: watch::Sender<Vec<Succession>>,
    /// The earliest time for another attempt to continue as a new voter.
    replace_at: Instant,
    inbox: Receiver<Box<Message>>,
    clock: Clock,
    metrics: Metrics,
    disk_watch: DiskWatch,
    images: watch::Sender<Arc<Image>>,
    leader: watch::Sender<Option<NodeId>>,
    peers: Peers,
    pulse: Keepalive,
    superseded: Shutdown,
    diverged: Shutdown,
    /// With the time at which each arrived.
    commands: HashMap<u64, (Instant, oneshot::Sender<Result<Committed, Failure>>)>,
    heartbeats: HashMap<u64, oneshot::Sender<Result<HeartbeatResponse, Failure>>>,
    next_token: u64,
    next_tick: Instant,
    /// The end of the newest snapshot, and since when it exists.
    snapshot: Option<(u64, Instant)>,
    effects: Vec<ControllerEffect>,
}

impl fmt::Debug for Runner {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Runner").field("config", &self.config).finish_non_exhaustive()
    }
}

/// Where a node publishes its metadata and the active controller, and its connections to other nodes.
#[derive(Clone)]
pub struct Outlets {
    pub images: watch::Sender<Arc<Image>>,
    pub leader: watch::Sender<Option<NodeId>>,
    pub peers: Peers,
}

impl Runner {
    /// Recovers the state from disk. Nothing is decided before [`Runner::run`].
    pub fn open(
        data_dir: &DataDir<Disk>,
        config: RunnerConfig,
        clock: Clock,
        metrics: Metrics,
        disk_watch: DiskWatch,
        Outlets { images, leader, peers }: Outlets,
    ) -> Result<(Self, ControllerHandle), QuorumError> {
        let disk = data_dir.disk().clone();
        let dir = data_dir.metadata_dir();
        let (quorum, image) =
            voter::open(&disk, &dir, config.me, &config.quorum(), config.has_peers)?;
        let voter = watch::Sender::new(quorum.status().me);
        images.send_replace(Arc::new(image.clone()));
        let level = supported_level(config.sandbox.as_deref());
        let machine = config.machine(quorum, image);
        let (sender, inbox) = sync_channel(INBOX_MAX);
        let successions = watch::Sender::default();
        let handle = ControllerHandle {
            inbox: sender,
            images: images.subscribe(),
            leader: leader.subscribe(),
            voter: voter.subscribe(),
            successions: successions.subscribe(),
            level,
            superseded: Shutdown::new(),
            diverged: Shutdown::new(),
        };
        let runner = Self {
            next_tick: clock.now() + config.tick(),
            config,
            machine,
            disk,
            dir,
            voter,
            successions,
            replace_at: clock.now(),
            inbox,
            clock,
            metrics,
            disk_watch,
            images,
            leader,
            peers,
            pulse: Keepalive::default(),
            superseded: handle.superseded.clone(),
            diverged: handle.diverged.clone(),
            commands: HashMap::new(),
            heartbeats: HashMap::new(),
            next_token: 0,
            snapshot: None,
            effects: Vec::new(),
        };
        Ok((runner, handle))
    }

    /// The exclusive end of this node's metadata log.
    pub fn log_end_index(&self) -> u64 {
        self.machine.quorum().status().log_end_index
    }

    /// Serves until it is told to close, or until every handle is dropped.
    pub fn run(mut self) {
        loop {
            let first = match self.inbox.recv_timeout(self.tick_in()) {
                Ok(message) => Some(message),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            if !self.decide(first) {
                return;
            }
            self.flush();
        }
    }

    /// How long the controller can sleep if no message arrives.
    pub fn tick_in(&self) -> Duration {
        self.next_tick.saturating_duration_since(self.clock.now())
    }

    /// Begins a turn if a message waits or a tick is due, and says whether it did.
    #[cfg(feature = "simulation")]
    pub fn decide_waiting(&mut self) -> bool {
        let first = self.inbox.try_recv().ok();
        (first.is_some() || self.tick_in().is_zero()) && self.decide(first)
    }

    /// The first half of a turn: passes the waiting messages and the time to the machine. `false`:
    /// the controller was told to close.
    fn decide(&mut self, mut next: Option<Box<Message>>) -> bool {
        self.pulse.begin(self.clock.now());
        let mut taken = 0;
        while let Some(message) = next.take() {
            if let Message::Close = *message {
                self.pulse.end();
                return false;
            }
            self.take_in(*message);
            taken += 1;
            if taken < MESSAGES_PER_FLUSH_MAX {
                next = self.inbox.try_recv().ok();
            }
        }
        if self.clock.now() >= self.next_tick {
            self.next_tick = self.clock.now() + self.config.tick();
            self.step(ControllerEvent::Tick);
            self.keep_connected();
        }
        true
    }

    /// Whether [`Runner::flush`] has anything to persist or to send.
    pub fn wants_flush(&self) -> bool {
        self.machine.wants_flush()
    }

    /// The second half of a turn: persists and sends what was decided.
    pub fn flush(&mut self) {
        if self.wants_flush() {
            self.step(ControllerEvent::Quorum(QuorumEvent::Flush));
        }
        self.pulse.end();
        if self.machine.quorum().has_lost_entries() && self.clock.now() >= self.replace_at {
            self.replace_at = self.clock.now() + REPLACE_PAUSE;
            if let Err(error) = self.replace_voter() {
                tracing::error!(%error, "this controller has lost metadata and cannot vote; retrying");
            }
        }
        self.show_quorum();
    }

    /// Continues as a new voter without metadata.
    fn replace_voter(&mut self) -> Result<(), QuorumError> {
        self.pulse.forget();
        let me = *self.voter.borrow();
        let config = self.config.quorum();
        let cause =
            "it lacks entries that it had acknowledged, as on an older copy of its directory";
        // The simulator's seed is the same for all attempts of a process.
        let random = config.seed ^ self.clock.monotonic_ms().rotate_left(32);
        voter::replace(&self.disk, &self.dir, me, random, &cause)?;
        let (quorum, image) = RaftQuorum::open(self.disk.clone(), &self.dir, me, config)?;
        self.voter.send_replace(quorum.status().me);
        self.machine = self.config.machine(quorum, image);
        self.commands.clear();
        self.heartbeats.clear();
        Ok(())
    }

    #[cfg(feature = "simulation")]
    pub fn quorum(&self) -> &RaftQuorum<Disk> {
        self.machine.quorum()
    }

    /// Commands and heartbeats that wait for their answers.
    #[cfg(feature = "simulation")]
    pub fn unanswered(&self) -> usize {
        self.commands.len() + self.heartbeats.len()
    }

    fn take_in(&mut self, message: Message) {
        match message {
            Message::Command { sender, command, reply } => {
                let token = self.token();
                self.commands.insert(token, (self.clock.now(), reply));
                self.step_from(sender, ControllerEvent::Command { token, command });
            }
            Message::Propose { submission, reply } => {
                drop(reply.send(self.machine.submit(self.clock.monotonic_ms(), &submission)));
            }
            Message::Heartbeat { sender, connection, request, reply } => {
                let token = self.token();
                self.heartbeats.insert(token, reply);
                self.step_from(sender, ControllerEvent::Heartbeat { token, connection, request });
            }
            Message::ConnectionClosed { connection } => {
                self.step(ControllerEvent::ConnectionClosed { connection });
            }
            Message::FromPeer { sender, from, message } => {
                let event = QuorumEvent::Received { from, message };
                self.step_from(sender, ControllerEvent::Quorum(event));
            }
            Message::PeerLost { node } => {
                self.step(ControllerEvent::Quorum(QuorumEvent::PeerLost { node }));
            }
            Message::Followed { from_index, previous_term, reply } => {
                // The caller may have given up; the same holds below.
                let quorum = self.machine.quorum();
                let bytes_max = self.config.followed_bytes_max();
                let update = MetadataUpdate::since(quorum, from_index, previous_term, bytes_max);
                drop(reply.send(update));
            }
            Message::Status { reply } => drop(reply.send(self.machine.quorum().status())),
            Message::FeatureSupport { reply } => {
                drop(reply.send(self.machine.feature_support(self.clock.monotonic_ms())));
            }
            Message::ChangeVoters { change, reply } => {
                self.step(ControllerEvent::Quorum(QuorumEvent::ChangeVoters(change)));
                reply.send(()).ok();
            }
            Message::TransferLeadership { to, reply } => {
                self.step(ControllerEvent::Quorum(QuorumEvent::TransferLeadership { to }));
                reply.send(()).ok();
            }
            Message::Close => unreachable!("`decide` deals with it"),
        }
    }

    fn token(&mut self) -> u64 {
        self.next_token += 1;
        self.next_token
    }

    fn step(&mut self, event: ControllerEvent) {
        self.step_from(FeatureLevel::LATEST, event);
    }

    fn step_from(&mut self, sender: FeatureLevel, event: ControllerEvent) {
        let now_ms = self.clock.monotonic_ms();
        let mut effects = std::mem::take(&mut self.effects);
        self.machine.step_from(now_ms, sender, event, &mut effects);
        for effect in effects.drain(..) {
            self.carry_out(effect);
        }
        self.effects = effects;
    }

    fn carry_out(&mut self, effect: ControllerEffect) {
        if let Some(sandbox) = &self.config.sandbox {
            sandbox.report(Report::Controller(&effect));
        }
        match effect {
            ControllerEffect::Send { to, message, is_sign_of_life } => {
                if is_sign_of_life {
                    self.pulse.note(to, message.clone());
                }
                post(&self.peers, &self.config, *self.voter.borrow(), to, message);
            }
            ControllerEffect::Answer { token, outcome } => {
                if let Some((came, reply)) = self.commands.remove(&token) {
                    if outcome.is_ok() {
                        self.metrics.cluster().quorum_committed(self.clock.since(came));
                    }
                    drop(reply.send(outcome.map(|committed| Committed {
                        answer: committed.answer,
                        metadata_index: committed.metadata_index,
                    })));
                }
            }
            ControllerEffect::HeartbeatAnswer { token, outcome } => {
                if let Some(reply) = self.heartbeats.remove(&token) {
                    drop(reply.send(outcome));
                }
            }
            ControllerEffect::Published { image, .. } => {
                publish(&self.images, image);
            }
            ControllerEffect::Role { term, leader, is_active } => {
                self.led_by(term, leader, is_active);
            }
            ControllerEffect::HandOver(due) => drop(self.successions.send_replace(due)),
            ControllerEffect::Audit(election) => self.audit(&election),
            ControllerEffect::Failed { message } => {
                if self.machine.quorum().is_superseded() {
                    self.disk_watch.halt(&message);
                    self.superseded.start();
                } else if self.machine.quorum().has_diverged() {
                    self.disk_watch.halt(&message);
                    self.diverged.start();
                } else {
                    // The metadata lies in the data directory, so its failed flush counts like any
                    // other. A broker that receives no more metadata must leave its partitions to
                    // others.
                    self.disk_watch.fail(&message);
                }
            }
        }
    }

    fn audit(&self, election: &UncleanElection) {
        let UncleanElection { topic, id, leader, leader_epoch, is_last_leader, passed_over } =
            election;
        let partition = id.partition;
        if *is_last_leader {
            // This is no failure to alert on: a process that was killed has lost nothing.
            tracing::warn!(
                target: "audit", %topic, partition, leader, leader_epoch,
                "the last in-sync replica is leader again after a crash: committed records that \
                 were not fsynced may be lost"
            );
            return;
        }
        self.metrics.cluster().unclean_election();
        tracing::warn!(
            target: "audit", %topic, partition, leader, leader_epoch, ?passed_over,
            "unclean leader election: the new leader was not in the ISR, so committed records \
             may be lost"
        );
    }

    fn led_by(&self, term: u64, leader: Option<NodeId>, is_active: bool) {
        let changed = self.leader.send_if_modified(|known| {
            // A quorum leader that is not active yet refuses commands, and clients retry them.
            std::mem::replace(known, leader) != leader
        });
        if !is_active {
            self.pulse.forget();
        }
        if changed {
            if let Some(leader) = leader {
                tracing::info!(term, leader, "the active controller has changed");
            } else {
                tracing::info!(term, "no active controller is known");
            }
            self.metrics.cluster().quorum_elected();
        } else if is_active {
            tracing::debug!(term, "this controller is active");
        }
    }

    fn show_quorum(&mut self) {
        let status = self.machine.quorum().status();
        let newest = self.machine.quorum().latest_snapshot().map(|snapshot| snapshot.index);
        if newest != self.snapshot.map(|(index, _)| index) {
            self.snapshot = newest.map(|index| (index, self.clock.now()));
        }
        self.metrics.cluster().set_voters(status.voters.iter().map(|it| (it.id.node, it.is_alive)));
        self.metrics.cluster().set_quorum(&QuorumState {
            term: status.term,
            leader: status.leader,
            is_leader: status.is_leader,
            committed_index: status.committed_index,
            log_end_index: status.log_end_index,
            snapshot_age: self.snapshot.map(|(_, since)| self.clock.since(since)),
        });
    }

    /// A candidate must reach the others at once. Followers need no connections to each other until
    /// then.
    fn keep_connected(&self) {
        let status = self.machine.quorum().status();
        for voter in status.voters.iter().filter(|voter| voter.id != status.me) {
            self.peers.keep(voter.id.node);
        }
    }

    /// Repeats messages for the thread while it is blocked on its disk. Runs until `shutdown`.
    pub fn pulse(&self, shutdown: Shutdown) -> impl Future<Output = ()> + use<> {
        let pulse = self.pulse.clone();
        let peers = self.peers.clone();
        let config = self.config.clone();
        let clock = self.clock.clone();
        let interval = config.election_timeout / HEARTBEATS_PER_ELECTION;
        let images = self.images.subscribe();
        let voter = self.voter.subscribe();
        async move {
            let beating = async {
                loop {
                    sleep(interval).await;
                    let extensions = images.borrow().partition_count() / PARTITIONS_PER_EXTENSION;
                    let until = config.election_timeout * SPOKEN_FOR_ELECTIONS * (1 + extensions);
                    for (to, message) in pulse.due(clock.now(), interval, until) {
                        post(&peers, &config, *voter.borrow(), to, message);
                    }
                }
            };
            shutdown.or_stop(beating).await;
        }
    }
}

fn post(peers: &Peers, config: &RunnerConfig, from: VoterId, to: VoterId, message: Bytes) {
    let request = QuorumMessageRequest { cluster_id: config.cluster_id.clone(), from, to };
    peers.post(to.node, &request, message);
}
