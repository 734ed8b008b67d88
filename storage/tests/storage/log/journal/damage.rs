//! Damages each file of a data directory in each way, after a clean stop and after a power loss.
//!
//! The directory must open. Then it must have exactly what was acknowledged, or say from where it is
//! damaged. It never serves a trimmed record, and never raises its log start.

use std::path::{Path, PathBuf};

use tidemark_protocol::{Offset, batch::BatchHeader};
use tidemark_storage::{
    Disk, Log, LogIdentity, OpenError, ReadError, ReadOutcome, RebuildPolicy, Residency,
    SegmentFiles,
    testing::{Faults, SimDisk},
};

use super::node::{COMPACTED, Node, ROOT, config, data_dir, id, path};
use crate::log::model::{all, flush};

const LOGS: usize = 3;

/// What a log has acknowledged.
#[derive(Debug, PartialEq)]
struct Contents {
    start: Offset,
    removals_end: Offset,
    /// The batch for each offset from the start on. `None`: it is quarantined.
    batches: Vec<Option<bytes::Bytes>>,
}

fn contents(log: &Log<SimDisk>) -> Contents {
    let (start, end) = (log.log_start_offset(), log.log_end_offset());
    let batch = |offset| match log.reader().read(offset, end, 1, Residency::Any) {
        Ok(ReadOutcome::Batches { bytes, .. }) => Some(bytes.to_vec().into()),
        Err(ReadError::Corrupt { .. }) => None,
        other => panic!("{other:?}"),
    };
    Contents { start, removals_end: log.removals_end(), batches: (start..end).map(batch).collect() }
}

/// A stopped node whose logs have every kind of file. Each was changed after the last checkpoint.
fn stopped(is_clean: bool) -> (SimDisk, Vec<Contents>) {
    let disk = SimDisk::new(1);
    let mut node = Node::warm(&disk, LOGS);
    for round in 0..2 {
        for partition in 0..LOGS {
            for number in 0..10 {
                node.append(partition, (number % 3, number.into()), 1000).unwrap();
            }
            let log = &mut node.logs[partition];
            log.truncate(log.log_end_offset() - 1).unwrap();
            flush(log).unwrap();
        }
        node.logs[1].trim(2 + 4 * round).unwrap();
        let log = &mut node.logs[COMPACTED];
        let done = log.compaction_job(all(log), 1).unwrap().run().unwrap();
        log.install_compaction(done).unwrap();
        log.note_removals(2).unwrap();
        if round == 0 {
            node.write_checkpoints().unwrap();
        }
    }
    node.logs.iter_mut().for_each(|log| flush(log).unwrap());
    (1..=3).for_each(|number| node.commit(0..LOGS, number));
    let acknowledged = node.logs.iter().map(contents).collect();
    if is_clean {
        let closed =
            node.logs.drain(..).map(|log| (log.identity().partition, log.close().unwrap()));
        let closed: Vec<_> = closed.collect();
        node.journal.close(&node.dir).unwrap();
        node.dir.close(&closed, Some(1), 1).unwrap();
    } else {
        drop(node);
    }
    disk.power_loss();
    (disk, acknowledged)
}

/// Opens the logs as a broker does. Also returns whether the shutdown counts as clean.
fn start(disk: &SimDisk, has_peers: bool) -> (Vec<Result<Log<SimDisk>, OpenError>>, bool) {
    let dir = data_dir(disk).unwrap();
    let mut checkpoints = dir.recover_salvaging(1).unwrap();
    let (known, files) = (checkpoints.take_logs(), SegmentFiles::new(disk.clone(), 64));
    let open = |index| {
        let (partition, policy) = (id(index), RebuildPolicy::new(has_peers, true));
        let (dir, identity) =
            (dir.log_dir("orders", partition.partition), LogIdentity { partition });
        Log::open_rebuilding(&files, &dir, (identity, config(index)), known.get(&partition), policy)
    };
    ((0..LOGS).map(|index| open(index).map(|it| it.0)).collect(), checkpoints.is_clean())
}

/// `may_be_short`: after a crash the controller compares the ends of the replicas' logs.
fn check(log: &Log<SimDisk>, expected: &Contents, may_be_short: bool, context: &str) {
    let found = contents(log);
    assert!(found.start <= expected.start, "{context}: the start rose to {}", found.start);
    let is_gone = found.batches.iter().all(Option::is_none);
    assert!(is_gone || found.removals_end >= expected.removals_end, "{context}");
    for (offset, batch) in (found.start..).zip(&found.batches) {
        let index = offset.checked_sub(expected.start).map(|it| usize::try_from(it).unwrap());
        let wanted = index.and_then(|index| expected.batches.get(index));
        assert!(batch.is_none() || Some(batch) == wanted, "{context}: wrong data at {offset}");
    }
    if log.damaged_from().is_none() {
        assert_eq!(found.start, expected.start, "{context}");
        assert!(found.batches.iter().all(Option::is_some), "{context}");
        assert!(may_be_short || found.batches == expected.batches, "{context}: records are lost");
    }
}

type Harm = fn(&SimDisk, &Path, u64);
const HARMS: [(&str, Harm); 5] = [
    ("a flipped bit", |disk, path, len| disk.bit_rot(path, 70.min(len - 1), 0)),
    ("cut in half", |disk, path, len| disk.truncate(path, len / 2)),
    ("emptied", |disk, path, _| disk.truncate(path, 0)),
    ("deleted", |disk, path, _| disk.delete(path)),
    ("a bad sector", |disk, path, len| disk.make_unreadable(path, 0..len.min(512))),
];

#[test]
fn any_damage_to_one_file_is_repaired_or_reported() {
    for is_clean in [true, false] {
        let (original, expected) = stopped(is_clean);
        let mut files = original.files();
        files.retain(|(file, len)| *len > 0 && *file != path("format"));
        let dirs = ["topics", "topics/orders/1", "journal"].map(|dir| (path(dir), 0));
        files.extend(dirs.into_iter().filter(|(dir, _)| original.exists(dir).unwrap()));
        for name in ["log-start", "truncations", "compacted", "removals", "epochs", "checkpoint"] {
            assert!(files.iter().any(|(file, _)| file.ends_with(name)), "{name} is covered");
        }
        for (file, len) in &files {
            for (harm, apply) in HARMS.iter().filter(|(harm, _)| *len > 0 || *harm == "deleted") {
                let disk = original.fork(7);
                apply(&disk, file, *len);
                check_starts(&disk, &expected, file, &format!("{file:?} {harm}, clean {is_clean}"));
            }
        }
    }
}

fn check_starts(disk: &SimDisk, expected: &[Contents], file: &Path, context: &str) {
    let is_segment = file.extension().is_some_and(|it| it == "log");
    let mut was_damaged = [false; LOGS];
    for again in [false, true] {
        let (logs, is_clean) = start(disk, true);
        for (index, (log, expected)) in logs.into_iter().zip(expected).enumerate() {
            let context = format!("{context}, log {index}, again {again}");
            let own_dir = path("topics/orders").join(index.to_string());
            let is_hit = file.starts_with(&own_dir) || own_dir.starts_with(file);
            let mut log = match log {
                Ok(log) => log,
                // The broker sets such a log aside.
                Err(error) if error.is_damage() && is_hit && !is_clean => continue,
                Err(error) => panic!("{context}: {error}"),
            };
            flush(&mut log).unwrap();
            check(&log, expected, is_hit && is_segment && !is_clean, &context);
            let is_damaged = log.damaged_from().is_some();
            assert!(is_damaged || !was_damaged[index], "{context}: the damage was forgotten");
            let is_certain = is_clean && !is_segment && file.parent() == Some(&own_dir);
            let is_spared = !is_hit && file.starts_with(path("topics"));
            assert!(!(is_damaged && (is_certain || is_spared)), "{context}: it is intact");
            was_damaged[index] = is_damaged;
        }
        disk.power_loss();
    }
}

#[test]
fn the_only_replica_discards_journal_entries_only_with_consent() {
    let (disk, _) = stopped(false);
    disk.bit_rot(&path("topics/orders/0/truncations"), 13, 0);
    let open = || start(&disk, false).0.remove(0);
    let refusal = open().unwrap_err().to_string();
    assert!(refusal.contains("truncations") && refusal.contains("`incomplete`"), "{refusal}");
    let marker = path("topics/orders/0/incomplete");
    disk.create(&marker, 0, 0).unwrap();
    let log = open().unwrap();
    assert_eq!(log.damaged_from(), Some(log.log_end_offset()));
    assert!(disk.exists(&path("topics/orders/0/journal-entries.damaged")).unwrap());
    disk.unlink(&marker).unwrap();
    log.reader().check_incomplete_marker();
    assert_eq!(log.damaged_from(), None);
}

#[test]
fn a_follower_that_truncates_to_the_damage_is_no_longer_incomplete() {
    let (disk, _) = stopped(false);
    disk.delete(&path("journal/0000"));
    let mut log = start(&disk, true).0.remove(0).unwrap();
    log.truncate(log.damaged_from().unwrap()).unwrap();
    drop(log);
    disk.power_loss();
    assert_eq!(start(&disk, true).0.remove(0).unwrap().damaged_from(), None);
}

#[test]
fn corrupt_deferred_entries_and_a_corrupt_quarantine_do_not_hide_damage() {
    let (disk, _) = stopped(false);
    let unreadable = vec![path("topics/orders/0/partition.meta")];
    disk.set_faults(Faults { unreadable, ..Faults::default() });
    data_dir(&disk).unwrap().recover(1).unwrap();
    disk.set_faults(Faults::default());
    disk.bit_rot(&path("topics/orders/0/journal-entries"), 70, 0);
    assert!(start(&disk, true).0[0].as_ref().unwrap().reader().is_incomplete());

    let (disk, _) = stopped(true);
    disk.bit_rot(&segment(0), 70, 0);
    disk.write_file(&path("topics/orders/0/quarantine"), b"corrupt").unwrap();
    assert_eq!(start(&disk, true).0[0].as_ref().unwrap().damaged_from(), Some(0));
}

fn segment(base: Offset) -> PathBuf {
    Path::new(ROOT).join(format!("topics/orders/0/{base:020}.log"))
}

#[test]
fn a_corrupt_leader_epoch_in_the_last_batch_is_not_believed() {
    let disk = SimDisk::new(1);
    let node = Node::warm(&disk, LOGS);
    let batch = contents(&node.logs[0]).batches.remove(0).unwrap();
    let last = BatchHeader::parse(&batch).unwrap().batch_bytes as u64;
    drop(node);
    disk.power_loss();
    disk.bit_rot(&segment(0), last + 13, 0);
    let log = start(&disk, true).0.remove(0).unwrap();
    assert_eq!((log.epochs().latest(), log.log_end_offset()), (Some(0), 1));
}

#[test]
fn the_journal_shows_that_an_epoch_history_is_outdated() {
    let (disk, epochs) = (SimDisk::new(1), path("topics/orders/0/epochs"));
    let mut node = Node::warm(&disk, LOGS);
    let outdated = disk.content(&epochs);
    node.logs[0].assign_epoch(5, 2);
    flush(&mut node.logs[0]).unwrap();
    node.commit([0], 1);
    drop(node);
    disk.power_loss();
    disk.overwrite(&epochs, &outdated);
    let log = start(&disk, true).0.remove(0).unwrap();
    assert_eq!((log.epochs().latest(), log.log_end_offset()), (Some(5), 3));
}
