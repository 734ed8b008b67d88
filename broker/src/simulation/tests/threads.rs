//! Repeats a start with metadata that is older than the logs on real threads.

use std::{path::Path, sync::Arc, time::Duration};

use tidemark_node::{assignments::AssignmentsTask, testing};
use tidemark_partitions::{
    flusher::Flusher,
    log_dirs::LogDirs,
    orphans::OrphanedLogs,
    registry::PartitionRegistry,
    shard::{Command, Shard, ShardConfig, serve},
    testing::{
        metadata::{OLD, history, image},
        port::Kept,
    },
};
use tidemark_runtime::{
    clock::Clock,
    disk::{Disk, SegmentFiles, waits::DiskWaits, watch::DiskWatch},
    health::Health,
    metrics::Metrics,
    tasks::{Shutdown, Tasks},
};
use tidemark_storage::{LockedDataDir, disk::SimDisk};
use tokio::sync::watch;

use super::{ROOT, first_process, identity, rot};

#[tokio::test]
async fn damage_in_a_log_that_the_first_metadata_does_not_know_is_not_a_torn_end() {
    let disk = SimDisk::new(1);
    let mut first = first_process(&disk);
    first.write_checkpoints();
    drop(first);
    disk.crash();
    rot(&disk);

    let locked = LockedDataDir::lock(Disk::from(disk), Path::new(ROOT), "a test").unwrap();
    let data_dir = Arc::new(locked.open(identity()).unwrap());
    let partitions =
        PartitionRegistry::load(&data_dir, data_dir.recover(1).unwrap().take_logs()).unwrap();
    let (clock, health, tasks) = (Clock::start(), Health::starting(), Tasks::new(Shutdown::new()));
    let metrics = Metrics::new(clock.clone(), health.clone());
    let disk_watch = DiskWatch::new(ROOT.into(), 0, health.clone());
    let flusher = Flusher::default();
    flusher.start_threads(&tasks, &clock, &metrics, &DiskWaits::default()).unwrap();
    let config = ShardConfig { index: 0, queue_max: 100, flush_interval: Duration::from_secs(1) };
    let around = (clock, metrics, health, disk_watch);
    let (clock, metrics, _, disk_watch) = around.clone();
    let port = Arc::<Kept>::default();
    let (shard, handle) =
        Shard::new(config, clock, metrics, disk_watch, flusher.clone(), port as Arc<_>);
    drop(tasks.spawn_thread("shard-0", move || serve(vec![shard], &Clock::start())).unwrap());

    let known = (image(history().len()), partitions);
    let (node, _senders) = testing::node(tasks.clone(), handle.clone(), known, around);
    let (disk, topics_dir) = (data_dir.disk().clone(), data_dir.topics_dir());
    let orphans = OrphanedLogs::new(disk.clone(), data_dir.root(), topics_dir.clone());
    let dirs = LogDirs {
        broker_id: 1,
        files: SegmentFiles::new(disk, 16),
        topics_dir,
        orphans,
        case_guard: None,
        has_lost_checkpoint: false,
        producers: tidemark_runtime::memory::state::ProducerMemory::ample(),
    };
    let (assigned_in, assigned) = watch::channel(0);
    let mut assignments = AssignmentsTask::new(Arc::clone(&node), data_dir, dirs, assigned_in);
    assignments.open_existing(&image(OLD)).await;
    assert_eq!((node.partitions.count(), node.partitions.not_open()), (0, 1));
    let image = image(history().len());
    assignments.follow(&image).await;
    assert_eq!(*assigned.borrow(), image.metadata_index());
    assert_eq!((node.partitions.count(), node.partitions.not_open()), (1, 0));
    assert!(node.partitions.are_damaged());

    handle.ask(|reply| Command::Close { reply }).await.unwrap();
    flusher.close();
    tasks.finished(Duration::from_secs(5)).await.unwrap();
}
