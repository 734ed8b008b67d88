//! Tests of what readers are told about the records below the local start.

use std::{path::Path, sync::Arc, time::Duration};

use tidemark_controller::TopicConfig;
use tidemark_protocol::{ErrorCode, LeaderEpoch, Offset, TopicId, TopicPartition};
use tidemark_runtime::{
    clock::Clock,
    disk::{Disk, Log, SegmentFiles, watch::DiskWatch},
    health::Health,
    metrics::Metrics,
};
use tidemark_storage::{LogIdentity, disk::SimDisk};
use tidemark_tiering::boundary::Boundary;

use crate::{
    flusher::Flusher,
    shard::{Shard, ShardConfig, log_config},
    testing::port::Kept,
    view::PartitionView,
};

const ID: TopicPartition = TopicPartition { topic_id: TopicId([7; 16]), partition: 0 };
const LOCAL_START: Offset = 40;
const RECOVERED_EPOCH: LeaderEpoch = 100_003;

/// A leader whose log starts at [`LOCAL_START`], and whose metadata has no floor.
fn leader(epoch: LeaderEpoch, has_bucket: bool) -> PartitionView {
    let (clock, health) = (Clock::start(), Health::starting());
    let metrics = Metrics::new(clock.clone(), health.clone());
    let disk_watch = DiskWatch::new("/data".into(), 0, health);
    let config = ShardConfig { index: 0, queue_max: 10, flush_interval: Duration::from_secs(1) };
    let (flusher, port) = (Flusher::default(), Arc::<Kept>::default());
    let (_shard, handle) = Shard::new(config, clock, metrics.clone(), disk_watch, flusher, port);
    let files = SegmentFiles::new(Disk::from(SimDisk::new(1)), 16);
    let (identity, config) = (LogIdentity { partition: ID }, log_config(&TopicConfig::default()));
    let mut log = Log::open(&files, Path::new("/data/t/0"), identity, config, None).unwrap().0;
    log.restart_at(LOCAL_START).unwrap();
    let view = PartitionView::new(ID, "t".into(), metrics.topic("t"), log.reader(), handle);
    if has_bucket {
        view.remote.set_has_bucket();
    }
    view.set_leader_epoch(Some(epoch));
    view
}

#[test]
fn after_a_forced_recovery_readers_retry_unless_the_deletion_is_recorded() {
    let view = leader(RECOVERED_EPOCH, true);
    assert_eq!(view.log_start_offset(), 0, "no offset is out of range");
    assert!(view.is_remote(LOCAL_START - 1) && !view.is_remote(LOCAL_START));
    assert_eq!(view.known_log_start_offset().unwrap_err().code, ErrorCode::NotReady);

    view.remote.set_boundary(Boundary::new(LOCAL_START..LOCAL_START));
    assert_eq!(view.known_log_start_offset(), Ok(LOCAL_START));
}

#[test]
fn without_a_recovery_or_a_bucket_the_local_start_is_the_log_start() {
    assert_eq!(leader(3, true).known_log_start_offset(), Ok(LOCAL_START));
    assert_eq!(leader(RECOVERED_EPOCH, false).known_log_start_offset(), Ok(LOCAL_START));
}

/// Its start may be an offload that it has not recorded, and that its metadata does not show yet.
#[test]
fn a_follower_without_a_summary_stores_none_until_its_start_is_explained() {
    let view = leader(3, true);
    view.remote.set_unknown_producers_end(LOCAL_START);
    assert!(!view.may_lack_producers(), "a leader's floor is current");
    view.set_leader_epoch(None);
    assert!(view.may_lack_producers() && !view.lacks_producers());
    view.remote.set_boundary(Boundary::new(LOCAL_START..LOCAL_START));
    assert!(!view.may_lack_producers(), "the records are deleted");
}
