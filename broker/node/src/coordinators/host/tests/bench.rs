//! A test fixture: a manually driven host, a partition on a simulated disk, and a manual clock.

use std::{path::Path, sync::Arc, time::Duration};

use tidemark_controller::{Image, IncarnationId, Record, TopicConfig};
use tidemark_coordinator::Now;
use tidemark_partitions::{
    flusher::Flusher,
    producers::Producers,
    registry::PartitionRegistry,
    shard::{Adoption, Assigned, Command, Shard, ShardConfig, ShardHandle, log_config},
    testing::port::Kept,
    view::PartitionView,
};
use tidemark_protocol::{
    BrokerId, DirectoryId, Failure, LeaderEpoch, Offset, TopicId, TopicPartition,
    messages::TopicSettings,
};
use tidemark_replication::{Assignment, Config as ReplicaConfig, ReplicaBroker};
use tidemark_runtime::{
    clock::{Clock, ManualClock},
    disk::{Disk, Log, SegmentFiles, watch::DiskWatch},
    health::Health,
    metrics::Metrics,
    tasks::{Shutdown, Tasks},
};
use tidemark_storage::{LogIdentity, disk::SimDisk};
use tokio::sync::oneshot;

use super::{
    super::{BrokerView, Host, State},
    driver::Driver,
};
use crate::{
    coordinators::{Coordinator, Coordinators, Handle, HostTask, channel, testing::Counter},
    testing::{Senders, node},
};

pub(super) const ME: BrokerId = 1;
const OTHER: BrokerId = 2;
pub(super) const ID: TopicPartition = TopicPartition { topic_id: TopicId([7; 16]), partition: 0 };
const LOG_DIR: &str = "/data/topics/__counters/0";

pub(super) type Answer = oneshot::Receiver<Result<Offset, Failure>>;

pub(super) struct Bench {
    driver: Driver,
    pub(super) view: Arc<PartitionView>,
    pub(super) disk: SimDisk,
    image: Image,
    partitions: PartitionRegistry,
    shard: Shard,
    shard_handle: ShardHandle,
    flusher: Flusher,
    clock: Clock,
    metrics: Metrics,
    hands: Arc<ManualClock>,
    now_ms: u64,
    partition_epoch: u32,
}

/// Two brokers, and a topic with a replica on each.
fn image() -> Image {
    let registered = |broker_id| Record::BrokerRegistered {
        broker_id,
        incarnation: IncarnationId([1; 16]),
        directory: DirectoryId([1; 16]),
        host: "here".to_owned(),
        port: 9092,
        rack: None,
        supports_access: true,
    };
    let (name, settings) = (Counter::TOPIC.to_owned(), TopicSettings::default());
    let topic = Record::TopicCreated { id: ID.topic_id, name, settings, given: None };
    let (topic_id, first_partition, replicas) = (ID.topic_id, 0, vec![vec![ME, OTHER]]);
    let partitions = Record::PartitionsAdded { topic_id, first_partition, replicas };
    let mut image = Image::default();
    for (index, records) in
        [vec![registered(ME)], vec![registered(OTHER)], vec![topic, partitions]].iter().enumerate()
    {
        image.apply(index as u64, records).unwrap();
    }
    image
}

impl Bench {
    pub(super) fn new() -> Self {
        let hands = Arc::<ManualClock>::default();
        let clock = Clock::with_hands(Arc::clone(&hands));
        let health = Health::starting();
        let metrics = Metrics::new(clock.clone(), health.clone());
        let disk_watch = DiskWatch::new("/data".into(), 0, health);
        let (flusher, port) = (Flusher::default(), Arc::<Kept>::default());
        let config =
            ShardConfig { index: 0, queue_max: 100, flush_interval: Duration::from_secs(1) };
        let (shard, shard_handle) = Shard::new(
            config,
            clock.clone(),
            metrics.clone(),
            disk_watch,
            flusher.clone(),
            port as Arc<_>,
        );
        let disk = SimDisk::new(1);
        let (view, log) = open(&disk, &metrics, &shard_handle);
        let partitions = PartitionRegistry::default();
        partitions.insert(Arc::clone(&view));
        let mut bench = Self {
            driver: Driver::default(),
            view,
            disk,
            image: image(),
            partitions,
            shard,
            shard_handle,
            flusher,
            clock,
            metrics,
            hands,
            now_ms: 0,
            partition_epoch: 0,
        };
        bench.adopt(log);
        bench
    }

    fn adopt(&mut self, log: Log) {
        let producers = Producers::load_within(
            &log,
            tidemark_runtime::memory::state::ProducerMemory::ample(),
            0,
        )
        .unwrap();
        let replica = ReplicaConfig {
            broker_id: ME,
            durability: tidemark_replication::StorageDurability::Disk,
            min_insync_replicas: 1,
            replica_lag_ms: 10_000,
        };
        let view = Arc::clone(&self.view);
        let adoption =
            Adoption { log, producers, view, replica, assignment: None, committed: None };
        let (reply, mut adopted) = oneshot::channel();
        self.tell(Command::Adopt { adoption: Box::new(adoption), reply });
        adopted.try_recv().expect("it is served");
    }

    fn tell(&mut self, command: Command) {
        self.shard_handle.send_now(command);
        self.work();
    }

    /// Lets the shard do all there is, flushes included. Says whether there were any.
    pub(super) fn work(&mut self) -> bool {
        let mut has_flushed = false;
        loop {
            self.shard.wake();
            if !self.flusher.run_waiting(&self.clock, &self.metrics) {
                return has_flushed;
            }
            has_flushed = true;
        }
    }

    /// The metadata says who leads, who is in sync, and how many are to be.
    pub(super) fn assign(
        &mut self,
        leader: BrokerId,
        leader_epoch: LeaderEpoch,
        (isr, min_insync_replicas): (&[BrokerId], u16),
    ) {
        self.partition_epoch += 1;
        let member = |id| ReplicaBroker { id, broker_epoch: 1, eligible: true, is_stopped: false };
        let assignment = Assignment {
            leader: Some(leader),
            leader_epoch,
            partition_epoch: self.partition_epoch,
            replicas: vec![member(ME), member(OTHER)],
            isr: isr.to_vec(),
            elr: Vec::new(),
        };
        let config = TopicConfig { min_insync_replicas, ..TopicConfig::default() };
        let assigned = Box::new(Assigned { config, assignment });
        self.tell(Command::Assign { partition: ID, assigned });
    }

    /// This broker leads, and is enough for a commit.
    pub(super) fn lead(&mut self, leader_epoch: LeaderEpoch) {
        self.assign(ME, leader_epoch, (&[ME], 1));
    }

    /// The other broker leads.
    pub(super) fn follow(&mut self, leader_epoch: LeaderEpoch) {
        self.assign(OTHER, leader_epoch, (&[OTHER], 1));
    }

    pub(super) fn pass(&mut self, time: Duration) {
        self.now_ms += u64::try_from(time.as_millis()).unwrap();
        self.hands.set(self.now_ms, 0);
    }

    pub(super) fn now(&self) -> Now {
        Now { mono_ms: self.now_ms, wall_ms: 0 }
    }

    /// The host waits for something to happen.
    pub(super) fn assert_is_idle(&mut self) {
        assert!(self.driver.wake_at_ms() > self.now_ms, "there is nothing to wake for");
    }

    pub(super) fn host(&mut self) -> &mut Host<Counter> {
        &mut self.driver.host
    }

    /// Sends a request that the host takes at once.
    pub(super) fn ask(&mut self) -> Answer {
        let (now, (reply, answer)) = (self.now(), oneshot::channel());
        self.host().request(now, ID.partition, (), reply);
        answer
    }

    /// Sends a request that waits for a coordinator that is unavailable.
    pub(super) fn ask_patiently(&mut self) -> Answer {
        let (now, (reply, answer)) = (self.now(), oneshot::channel());
        self.host().request_when_ready(now, ID.partition, (), reply);
        answer
    }

    /// Why a request is refused at once.
    pub(super) fn refusal(&mut self) -> Failure {
        self.ask().try_recv().expect("it is answered at once").unwrap_err()
    }

    /// Lets the host do what has come up, and the shard what that leads to.
    pub(super) fn turn(&mut self) {
        let now = self.now();
        let Self { driver, image, partitions, clock, metrics, .. } = self;
        for command in driver.turn(now, BrokerView { image, partitions }, (clock, metrics)) {
            self.tell(command);
        }
        self.work();
    }

    pub(super) fn is_loading(&mut self) -> bool {
        matches!(self.host().slots[0].state, State::Loading { .. })
    }

    /// Lets the host do everything that comes up within some milliseconds, in which logs are read.
    pub(super) fn settle(&mut self) {
        for _ in 0..10 {
            self.turn();
            self.pass(Duration::from_millis(1));
        }
    }

    /// The same partition on a broker, with the task that serves it.
    pub(super) fn task(&self, shutdown: Shutdown) -> (HostTask<Counter>, Handle<Counter>, Senders) {
        let health = Health::starting();
        let disk_watch = DiskWatch::new("/data".into(), 0, health.clone());
        let around = (self.clock.clone(), self.metrics.clone(), health, disk_watch);
        let known = (image(), PartitionRegistry::default());
        known.1.insert(Arc::clone(&self.view));
        let (node, senders) = node(Tasks::new(shutdown), self.shard_handle.clone(), known, around);
        let (handle, mailbox) = channel();
        let (coordinators, ..) = Coordinators::new(node);
        (HostTask::new(Arc::new(coordinators), mailbox), handle, senders)
    }
}

fn open(disk: &SimDisk, metrics: &Metrics, shard: &ShardHandle) -> (Arc<PartitionView>, Log) {
    let files = SegmentFiles::new(Disk::from(disk.clone()), 16);
    let identity = LogIdentity { partition: ID };
    let config = log_config(&TopicConfig::default());
    let (log, _) = Log::open(&files, Path::new(LOG_DIR), identity, config, None).unwrap();
    let (name, topic) = (Counter::TOPIC, metrics.topic(Counter::TOPIC));
    let view = PartitionView::new(ID, name.into(), topic, log.reader(), shard.clone());
    (Arc::new(view), log)
}

/// Damages the log where its first record is.
pub(super) fn rot(disk: &SimDisk) {
    disk.bit_rot(&Path::new(LOG_DIR).join("00000000000000000000.log"), 70, 0);
}
