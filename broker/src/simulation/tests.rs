//! Starts with metadata that is older than the logs.

mod threads;

use std::{
    path::Path,
    pin::pin,
    task::{Context, Poll, Waker},
};

use tidemark_controller::{FeatureLevel, IncarnationId, Record};
use tidemark_partitions::{
    shard::{AppendRequest, Command, Reply},
    testing::metadata::{EPOCHS, FIRST, ID, OLD, SECOND, history, image},
};
use tidemark_protocol::{
    BrokerEpoch,
    batch::{Batch, BatchBuilder, Compression},
    messages::{Acks, Durability},
};
use tidemark_runtime::{config::NodeConfig, metrics::Protocol};
use tidemark_storage::{DataDirIdentity, Disk as _, disk::SimDisk};
use tokio::sync::oneshot;

use super::*;
use crate::server::{Server, starting::Start};

const ROOT: &str = "/data";
fn identity() -> DataDirIdentity {
    DataDirIdentity { cluster_id: "c".to_owned(), node_id: 1, directory_id: [7; 16] }
}

/// A broker whose tasks do not run: the test takes the steps of its start.
struct Process {
    sim: SimBroker,
    server: Server,
    start: Start,
}

fn start(disk: &SimDisk, incarnation: u8) -> Process {
    let settings = [("data_dir", ROOT), ("roles", "broker"), ("shard_threads", "1")];
    let config = SimBrokerConfig {
        settings: NodeConfig::with(&settings).unwrap(),
        identity: identity(),
        incarnation: IncarnationId([incarnation; 16]),
        voters: None,
        level: FeatureLevel::LATEST,
        bucket: None,
        queue_max: 100,
        first_records: Vec::new(),
        limits: Limits::default(),
        alarm: Waker::noop().clone(),
    };
    let (sim, server, start, _hosts) = SimBroker::assemble(disk, config).unwrap();
    Process { sim, server, start }
}

/// Runs `work` to its end. It waits for nothing but shards and flushes.
fn finish<T>(sim: &mut SimBroker, work: impl Future<Output = T>) -> T {
    let (mut work, mut context) = (pin!(work), Context::from_waker(Waker::noop()));
    for _ in 0..ROUNDS_MAX {
        if let Poll::Ready(done) = work.as_mut().poll(&mut context) {
            return done;
        }
        sim.shards.retain_mut(Shard::wake);
        sim.flusher.run_waiting(&sim.broker.clock, &sim.broker.metrics);
    }
    panic!("it waits for something that no shard does");
}

impl Process {
    fn open_logs(&mut self, image: &Image) {
        finish(&mut self.sim, self.start.assignments.open_existing(image));
    }

    fn registered(&self, epoch: BrokerEpoch) {
        self.start.registration.send_modify(|state| state.epoch = Some(epoch));
    }

    fn follow(&mut self, image: &Image) {
        self.sim.sandbox.images.send_replace(Arc::new(image.clone()));
        finish(&mut self.sim, self.start.assignments.follow(image));
    }

    fn produce(&mut self, value: &[u8]) {
        let mut batch = BatchBuilder::new(Compression::None);
        batch.push(1000, None, Some(value), &[]);
        let (reply, outcome) = oneshot::channel();
        let request = AppendRequest {
            partition: ID,
            batches: [Batch::parse(&mut batch.build().unwrap()).unwrap()].into(),
            leader_epoch: None,
            received: None,
            base_offset: None,
            transactional_id: None,
            keeps_epoch: false,
            orders_retries: false,
            acks: Acks::All,
            durability: Durability::Disk,
            deadline_ms: 1000,
            protocol: Protocol::Native,
            queued_at: self.sim.broker.clock.now(),
            reply: Reply::Alone(reply),
        };
        self.sim.broker.shards[0].send_now(Command::Produce(request));
        finish(&mut self.sim, outcome).unwrap().unwrap();
    }

    fn write_checkpoints(&mut self) {
        finish(&mut self.sim, self.server.maintenance().write_checkpoint());
    }

    fn previous_broker_epoch(&self) -> Option<BrokerEpoch> {
        self.start.previous_broker_epoch(&self.sim.broker)
    }

    fn is_damaged(&self) -> bool {
        self.sim.broker.partitions.get(ID).is_some_and(|view| view.reader.damaged_from().is_some())
    }

    /// Says whether that was a clean shutdown.
    fn close(mut self) -> bool {
        drop(self.start);
        self.sim.kill_tasks();
        finish(&mut self.sim, self.server.stop()).unwrap();
        self.sim.sandbox.disk.exists(&Path::new(ROOT).join("clean")).unwrap()
    }
}

/// The first process, with what it was given on the disk.
fn first_process(disk: &SimDisk) -> Process {
    let mut broker = start(disk, FIRST);
    broker.open_logs(&image(OLD));
    broker.registered(EPOCHS[0]);
    broker.follow(&image(OLD + 1));
    broker.produce(b"a");
    broker.produce(b"b");
    broker
}

/// Damages the last byte that the log has.
fn rot(disk: &SimDisk) {
    let path = Path::new(ROOT).join("topics/t/0/00000000000000000000.log");
    let bytes = disk.read_file(&path, 64 << 20).unwrap().unwrap();
    let last = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    disk.bit_rot(&path, last as u64, 0);
}

/// The second process, until its registration has come to it.
fn follow_on(broker: &mut Process) {
    broker.registered(EPOCHS[1]);
    broker.follow(&image(history().len()));
}

/// Older metadata does not speak of every log that was closed, and to be clean is a claim for all
/// of them. A process that wrote its checkpoints and was killed, and the next one, whose metadata
/// does not speak of its log yet.
fn killed_and_on_old_metadata(disk: &SimDisk) -> Process {
    let mut broker = first_process(disk);
    broker.write_checkpoints();
    drop(broker);
    disk.crash();
    let mut broker = start(disk, SECOND);
    broker.open_logs(&image(OLD));
    broker
}

#[tokio::test]
async fn logs_that_were_closed_in_order_are_opened_by_metadata_that_speaks_of_them_all() {
    let disk = SimDisk::new(1);
    assert!(first_process(&disk).close());
    let mut broker = start(&disk, SECOND);
    assert_eq!(broker.start.opens_from(), image(OLD + 1).metadata_index());
    broker.open_logs(&image(OLD + 1));
    assert_eq!(broker.previous_broker_epoch(), Some(EPOCHS[0]));
    assert!(broker.sim.broker.partitions.get(ID).is_some());
    drop(broker);
    // That was a crash: nothing is claimed, and what there is need not wait.
    disk.crash();
    let broker = start(&disk, SECOND);
    assert_eq!((broker.start.opens_from(), broker.previous_broker_epoch()), (1, None));
}

#[tokio::test]
async fn a_broker_that_stops_before_every_log_was_looked_for_has_not_stopped_cleanly() {
    let disk = SimDisk::new(1);
    let broker = killed_and_on_old_metadata(&disk);
    assert!(!broker.close());
    rot(&disk);
    let mut broker = start(&disk, SECOND);
    broker.open_logs(&image(OLD));
    follow_on(&mut broker);
    assert!(broker.is_damaged(), "its checkpoint was forgotten");
}

/// A partition that comes here again later is another log.
#[tokio::test]
async fn what_is_not_here_any_more_when_this_run_is_registered_is_forgotten() {
    let disk = SimDisk::new(1);
    let mut broker = killed_and_on_old_metadata(&disk);
    assert!(broker.sim.broker.partitions.checkpoint_of(ID).is_some());
    let mut image = image(history().len());
    let gone = Record::TopicDeleted { topic_id: ID.topic_id };
    image.apply(image.metadata_index(), &[gone]).unwrap();
    broker.registered(EPOCHS[1]);
    broker.follow(&image);
    assert_eq!(broker.sim.broker.partitions.checkpoint_of(ID), None);
    assert!(broker.close());
}

#[tokio::test]
async fn damage_in_a_log_that_the_first_metadata_does_not_know_is_not_a_torn_end() {
    for is_killed_again in [false, true] {
        let disk = SimDisk::new(1);
        let mut broker = first_process(&disk);
        broker.write_checkpoints();
        drop(broker);
        disk.crash();
        rot(&disk);
        let mut broker = start(&disk, SECOND);
        broker.open_logs(&image(OLD));
        if is_killed_again {
            broker.write_checkpoints();
            drop(broker);
            disk.crash();
            broker = start(&disk, SECOND);
            broker.open_logs(&image(OLD));
        }
        follow_on(&mut broker);
        assert!(broker.is_damaged(), "killed again: {is_killed_again}");
        let problems = broker.sim.broker.damage();
        let says = |text| problems[0].message.contains(text);
        assert!(says("offsets 1 to 1 are damaged") && says("no other replica"), "{problems:?}");
    }
}
