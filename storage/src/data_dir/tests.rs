//! Tests of a data directory on the real disk.

use std::path::Path;

use tidemark_protocol::TopicId;

use super::*;
use crate::disk::RealDisk;

fn identity(node_id: BrokerId) -> DataDirIdentity {
    DataDirIdentity { cluster_id: "c".to_owned(), node_id, directory_id: [7; 16] }
}

fn open(root: &Path) -> DataDir<RealDisk> {
    let locked = LockedDataDir::lock(RealDisk::new(), root, "pid 1").unwrap();
    locked.open(identity(1)).unwrap()
}

fn checkpoint(flushed_offset: u64) -> Checkpoint {
    Checkpoint {
        incarnation: 1,
        log_start: 0,
        flushed_offset,
        sealed: Vec::new(),
        recovery_point: None,
        truncations: 0,
        epochs: Vec::new(),
        summary: None,
        committed: None,
        compaction: None,
        clean: false,
    }
}

const LOG: TopicPartition = TopicPartition { topic_id: TopicId([1; 16]), partition: 3 };

#[test]
fn a_directory_is_created_then_opened_again_by_its_owner() {
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path().join("data");
    drop(open(&root));
    let locked = LockedDataDir::lock(RealDisk::new(), &root, "pid 2").unwrap();
    assert_eq!(locked.identity().unwrap(), Some(identity(1)));
    locked.open(identity(1)).unwrap();
}

#[test]
fn a_locked_directory_is_refused_and_names_the_holder() {
    let temp = tempfile::tempdir().unwrap();
    let _held = open(temp.path());
    let error = LockedDataDir::lock(RealDisk::new(), temp.path(), "pid 2").unwrap_err();
    assert!(matches!(&error, OpenError::Locked { holder, .. } if holder == "pid 1"), "{error}");
}

#[test]
fn the_directory_of_another_node_is_refused() {
    let temp = tempfile::tempdir().unwrap();
    drop(open(temp.path()));
    let locked = LockedDataDir::lock(RealDisk::new(), temp.path(), "pid 2").unwrap();
    let error = locked.open(identity(2)).unwrap_err();
    assert!(matches!(error, OpenError::Foreign { .. }), "{error}");
}

#[test]
fn a_damaged_missing_or_newer_format_file_is_refused() {
    let temp = tempfile::tempdir().unwrap();
    drop(open(temp.path()));
    let path = temp.path().join(FORMAT_FILE);
    let good = std::fs::read(&path).unwrap();
    let refusal = || {
        let locked = LockedDataDir::lock(RealDisk::new(), temp.path(), "pid 2").unwrap();
        locked.open(identity(1)).unwrap_err()
    };
    std::fs::write(&path, &good[..good.len() - 1]).unwrap();
    assert!(matches!(refusal(), OpenError::Damaged { .. }));
    std::fs::remove_file(&path).unwrap();
    assert!(matches!(refusal(), OpenError::Damaged { .. }));
    let mut newer = good[..good.len() - 4].to_vec();
    newer[4..6].copy_from_slice(&(DIRECTORY_VERSION_MAX + 1).to_be_bytes());
    let crc = crc32fast::hash(&newer).to_be_bytes();
    newer.extend_from_slice(&crc);
    std::fs::write(&path, newer).unwrap();
    assert!(
        matches!(refusal(), OpenError::NewerFormat { found, .. } if found > DIRECTORY_VERSION_MAX)
    );
}

#[test]
fn checkpoints_are_loaded_and_only_a_closed_directory_is_clean() {
    let temp = tempfile::tempdir().unwrap();
    let dir = open(temp.path());
    dir.write_checkpoints(&[(LOG, checkpoint(5))]).unwrap();
    drop(dir);
    let dir = open(temp.path());
    let mut checkpoints = dir.recover(1).unwrap();
    assert!(!checkpoints.is_clean());
    assert_eq!(checkpoints.metadata_index(), 0);
    assert_eq!(checkpoints.take_logs().remove(&LOG), Some(checkpoint(5)));
    dir.close(&[(LOG, checkpoint(9))], Some(7), 12).unwrap();
    let dir = open(temp.path());
    let mut checkpoints = dir.recover(1).unwrap();
    assert!(checkpoints.is_clean());
    assert_eq!((checkpoints.clean_epoch(), checkpoints.metadata_index()), (Some(7), 12));
    let closed = checkpoints.take_logs().remove(&LOG);
    assert_eq!(closed, Some(Checkpoint { clean: true, ..checkpoint(9) }));
    let again = dir.recover(1).unwrap();
    assert!(!again.is_clean(), "the marker is deleted");
}

#[test]
fn older_checkpoints_do_not_bring_back_a_forgotten_log() {
    const OTHER: TopicPartition = TopicPartition { partition: 4, ..LOG };
    let temp = tempfile::tempdir().unwrap();
    let dir = open(temp.path());
    let both = [(LOG, checkpoint(5)), (OTHER, checkpoint(6))];
    dir.begin_checkpoints();
    dir.write_checkpoints(&both).unwrap();
    dir.begin_checkpoints();
    dir.forget_checkpoints(&[LOG]).unwrap();
    for write_again in [false, true] {
        if write_again {
            dir.write_checkpoints(&both).unwrap();
        }
        let mut checkpoints = dir.recover(1).unwrap();
        assert!(checkpoints.take_logs().into_keys().eq([OTHER]));
    }
    // Checkpoints that are taken from then on are of another log in the same place.
    dir.begin_checkpoints();
    dir.write_checkpoints(&both).unwrap();
    assert_eq!(dir.recover(1).unwrap().len(), 2);
}

#[test]
fn a_damaged_checkpoint_file_counts_as_missing() {
    let temp = tempfile::tempdir().unwrap();
    let dir = open(temp.path());
    dir.write_checkpoints(&[(LOG, checkpoint(5))]).unwrap();
    let path = temp.path().join(CHECKPOINT_FILE);
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[20] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    let checkpoints = dir.recover(1).unwrap();
    assert!(checkpoints.is_empty() && checkpoints.is_lost());
}

#[test]
fn a_missing_checkpoint_file_is_lost_once_there_are_logs() {
    let temp = tempfile::tempdir().unwrap();
    let dir = open(temp.path());
    assert!(!dir.recover(1).unwrap().is_lost());
    std::fs::create_dir_all(dir.log_dir("orders", 0)).unwrap();
    assert!(!dir.recover(1).unwrap().is_lost(), "the first start has written one");
    std::fs::remove_file(temp.path().join(CHECKPOINT_FILE)).unwrap();
    assert!(dir.recover(1).unwrap().is_lost());
}

#[test]
fn a_new_checkpoint_file_does_not_hide_the_loss_of_the_last_one() {
    let temp = tempfile::tempdir().unwrap();
    let dir = open(temp.path());
    let log_dir = dir.log_dir("orders", 0);
    std::fs::create_dir_all(&log_dir).unwrap();
    std::fs::write(temp.path().join(CHECKPOINT_FILE), "garbage").unwrap();
    dir.forget_checkpoints(&[LOG]).unwrap();
    assert!(dir.recover(1).unwrap().is_lost());
    dir.write_checkpoints(&[]).unwrap();
    assert!(!dir.recover(1).unwrap().is_lost());

    let files = crate::SegmentFiles::new(dir.disk().clone(), 2);
    let (identity, config) = (crate::LogIdentity { partition: LOG }, crate::LogConfig::default());
    let (log, _) = crate::Log::open(&files, &log_dir, identity, config, None).unwrap();
    assert!(log.reader().is_incomplete());
}

#[test]
fn an_identity_is_durable_before_a_second_start_builds_on_it() {
    for operations in 0..20 {
        let (disk, root) = (crate::disk::SimDisk::new(operations), Path::new("/data"));
        let unused =
            DataDirIdentity { cluster_id: String::new(), node_id: 1, directory_id: [1; 16] };
        let start = || LockedDataDir::lock(disk.clone(), root, "pid 1")?.claim(unused.clone());
        disk.create_dir(root).unwrap();
        disk.sync_dir(Path::new("/")).unwrap();
        disk.stop_at(disk.operations() + operations);
        drop(start());
        disk.crash();
        // Nothing else may sync the directory, so the name of the holder is not written.
        let locked = LockedDataDir {
            disk: disk.clone(),
            root: root.to_owned(),
            lock: take_lock(&disk, root).unwrap(),
        };
        locked.claim(unused.clone()).unwrap();
        drop(locked);
        for seed in 0..20 {
            let copy = disk.fork(seed);
            copy.power_loss();
            assert!(copy.exists(&root.join(FORMAT_FILE)).unwrap(), "after {operations} operations");
        }
    }
}
