//! Repair of corrupt and missing segments with the batches of another replica.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use tidemark_protocol::{
    LeaderEpoch, Offset,
    batch::{BatchBuilder, Compression},
};
use tidemark_storage::{
    Checkpoint, Disk, Log, LogConfig, ReadOutcome, RepairError, RepairJob, RepairStep, Residency,
    testing::SimDisk,
};

use super::{
    compaction::{DELETE_RETENTION_MS, History, compact, config, contents, keyed},
    model::{Place, batch, flush, parse, small_config},
};

type SimLog = Log<SimDisk>;

/// A log of five segments. Its batches from the 15th on are of `later_epoch`.
fn filled(seed: u64, later_epoch: LeaderEpoch) -> (Place<SimDisk>, SimLog) {
    let place = Place::prepare(SimDisk::new(seed), Path::new("/"));
    let mut log = place.create(&small_config());
    for index in 0..30_u8 {
        let batch = batch(Compression::None, i64::from(index), &[vec![index; 450], vec![index]]);
        log.append(&[batch], if index < 15 { 1 } else { later_epoch }, 1000).unwrap();
    }
    flush(&mut log).unwrap();
    (place, log)
}

fn segment_paths(place: &Place<SimDisk>) -> Vec<PathBuf> {
    let paths = place.disk.list(&place.dir).unwrap().into_iter().map(|it| place.dir.join(it.name));
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "log")).collect()
}

/// Closes the log, damages its files, opens it, and reads everything.
fn damaged(
    place: &Place<SimDisk>,
    log: SimLog,
    damage: impl FnOnce(&[PathBuf]),
) -> (SimLog, Checkpoint) {
    let (config, checkpoint): (LogConfig, _) = (log.config().clone(), log.close().unwrap());
    damage(&segment_paths(place));
    place.disk.sync_dir(&place.dir).unwrap();
    let (log, _) = place.open(&config, Some(checkpoint.clone())).unwrap();
    for offset in log.log_start_offset()..log.log_end_offset() {
        drop(log.reader().read(offset, Offset::MAX, 1, Residency::Any));
    }
    assert!(log.damaged_from().is_some());
    (log, checkpoint)
}

fn batch_at(log: &SimLog, offset: Offset) -> Bytes {
    match log.reader().read(offset, Offset::MAX, 1, Residency::Any).unwrap() {
        ReadOutcome::Batches { bytes, .. } => bytes,
        ReadOutcome::Cold => panic!("this read may block"),
    }
}

fn job(log: &mut SimLog, offset: Offset) -> Result<RepairJob<SimDisk>, RepairError> {
    if let Some(job) = log.repair_job(offset, 2000)? {
        return Ok(job);
    }
    flush(log)?;
    Ok(log.repair_job(offset, 2000)?.expect("the log is flushed"))
}

/// Runs and installs a job. Returns its end, its `cleaned_end`, and the bytes that it took from `peer`.
fn run(
    log: &mut SimLog,
    mut job: RepairJob<SimDisk>,
    peer: &SimLog,
) -> Result<(Offset, Offset, usize), RepairError> {
    let mut fetched = 0;
    loop {
        match job.step()? {
            RepairStep::Needs(wanted) => {
                let bytes = batch_at(peer, wanted.start);
                fetched += bytes.len();
                job.add(bytes, wanted.end, peer.compaction_state())?;
            }
            RepairStep::Copied(_) => {}
            RepairStep::Complete => break,
        }
    }
    let outcome = (job.remaining().start, job.cleaned_end(), fetched);
    assert!(log.install_repair(&job.finish()?)?);
    Ok(outcome)
}

/// Repairs everything. Returns the bytes that it took from `peer`.
fn repair(log: &mut SimLog, peer: &SimLog) -> Result<usize, RepairError> {
    let mut fetched = 0;
    while let Some(range) = log.reader().ranges_to_repair().first() {
        let job = job(log, range.start)?;
        fetched += run(log, job, peer)?.2;
    }
    Ok(fetched)
}

fn replace_below(log: &mut SimLog, end: Offset, peer: &SimLog) {
    let (mut offset, mut cleaned_end) = (log.log_start_offset(), Offset::MAX);
    while offset < end {
        let job = job(log, offset).unwrap().replacing_below(end, cleaned_end);
        (offset, cleaned_end, _) = run(log, job, peer).unwrap();
    }
}

type Damage = fn(&SimDisk, &[PathBuf]);

const DAMAGES: [Damage; 9] = [
    |disk, paths| disk.bit_rot(&paths[1], 800, 0),
    // The leader epoch of the first batch.
    |disk, paths| disk.bit_rot(&paths[1], 15, 2),
    |disk, paths| disk.bit_rot(&paths[4], 100, 0),
    |disk, paths| disk.shrink(&paths[0], 1500).unwrap(),
    |disk, paths| disk.shrink(&paths[2], 1500).unwrap(),
    |disk, paths| disk.shrink(&paths[4], 700).unwrap(),
    |disk, paths| disk.shrink(&paths[4], 0).unwrap(),
    |disk, paths| paths[1..4].iter().for_each(|path| disk.unlink(path).unwrap()),
    |disk, paths| paths.iter().for_each(|path| disk.unlink(path).unwrap()),
];

#[test]
fn every_kind_of_damage_is_repaired_for_good() {
    for (kind, damage) in DAMAGES.into_iter().enumerate() {
        // The second log start is inside a batch.
        for log_start in [0, 3] {
            let ((place, mut log), (_, mut peer)) = (filled(1, 2), filled(2, 2));
            log.trim(log_start).unwrap();
            peer.trim(log_start).unwrap();
            let (mut log, _) = damaged(&place, log, |paths| damage(&place.disk, paths));
            repair(&mut log, &peer).unwrap();
            assert_eq!(contents(&log), contents(&peer), "damage {kind}");
            for log in [&mut log, &mut peer] {
                log.append(&[batch(Compression::None, 99, &[vec![9]])], 2, 3000).unwrap();
            }
            let checkpoint = log.close().unwrap();
            place.disk.power_loss();
            for checkpoint in [Some(checkpoint), None] {
                let disk = place.disk.fork(3);
                let place = Place { disk, dir: place.dir.clone() };
                let (log, _) = place.open(&small_config(), checkpoint).unwrap();
                assert_eq!(contents(&log), contents(&peer), "damage {kind}");
                assert_eq!((log.damaged_from(), log.epochs()), (None, peer.epochs()));
            }
        }
    }
}

#[test]
fn a_filled_gap_survives_a_truncation_below_the_checkpoint() {
    // The first checkpoint has the gap. The second still lists the lost segment as its last sealed
    // one, and the log starts inside it.
    for (log_start, lost) in [(0, 1), (44, 0)] {
        let ((place, mut log), (_, mut peer)) = (filled(1, 2), filled(2, 2));
        log.trim(log_start).unwrap();
        peer.trim(log_start).unwrap();
        let (mut log, before) = damaged(&place, log, |paths| place.disk.delete(&paths[lost]));
        let checkpoint = if log_start == 0 { log.checkpoint() } else { before };
        repair(&mut log, &peer).unwrap();
        log.truncate(58).unwrap();
        peer.truncate(58).unwrap();
        drop(log);
        place.disk.power_loss();
        let (log, _) = place.open(&small_config(), Some(checkpoint)).unwrap();
        assert_eq!(log.damaged_from(), None, "log start {log_start}");
        assert_eq!(contents(&log), contents(&peer));
    }
}

#[test]
fn only_the_corrupt_batch_is_fetched() {
    let ((place, log), (_, peer)) = (filled(1, 2), filled(2, 2));
    let (mut log, _) = damaged(&place, log, |paths| place.disk.bit_rot(&paths[1], 800, 0));
    assert_eq!(repair(&mut log, &peer).unwrap(), batch_at(&peer, 16).len());
}

#[test]
fn a_power_loss_at_any_step_loses_no_intact_record() {
    let (_, peer) = filled(2, 2);
    let readable = |log: &SimLog| -> Vec<Offset> {
        let read = |offset: &Offset| log.reader().read(*offset, Offset::MAX, 1, Residency::Any);
        (0..60).filter(|offset| read(offset).is_ok()).collect()
    };
    for (kind, damage) in DAMAGES.into_iter().enumerate() {
        for step in 0.. {
            let (place, log) = filled(step, 2);
            let (mut log, checkpoint) = damaged(&place, log, |paths| damage(&place.disk, paths));
            let intact = readable(&log);
            place.disk.stop_at(place.disk.operations() + step);
            let is_complete = repair(&mut log, &peer).is_ok() && !place.disk.is_stopped();
            drop(log);
            place.disk.power_loss();
            let (mut log, _) = place.open(&small_config(), Some(checkpoint)).unwrap();
            let left = readable(&log);
            assert!(intact.iter().all(|it| left.contains(it)), "damage {kind}, step {step}");
            assert!(!is_complete || log.damaged_from().is_none(), "damage {kind} is back");
            repair(&mut log, &peer).unwrap();
            assert_eq!(contents(&log), contents(&peer), "damage {kind}, step {step}");
            if is_complete {
                break;
            }
        }
    }
}

#[test]
fn other_records_at_the_same_offsets_are_refused() {
    let ((place, log), (_, diverged)) = (filled(1, 2), filled(2, 3));
    let (mut log, _) = damaged(&place, log, |paths| place.disk.bit_rot(&paths[3], 800, 0));
    let offset = log.damaged_from().unwrap();
    assert!(matches!(repair(&mut log, &diverged), Err(RepairError::Diverged { .. })));

    let (_, peer) = filled(3, 2);
    let mut job = job(&mut log, offset).unwrap();
    while job.remaining().start < offset {
        job.step().unwrap();
    }
    let mut flipped = batch_at(&peer, offset).to_vec();
    flipped[100] ^= 1;
    for bytes in [flipped.into(), batch_at(&peer, offset + 2), Bytes::from(vec![7; 99])] {
        assert!(job.add(bytes, offset + 2, peer.compaction_state()).is_err());
    }
    assert_eq!((job.remaining().start, log.damaged_from()), (offset, Some(offset)));
}

#[test]
fn a_last_segment_that_was_repaired_after_the_checkpoint_counts_as_flushed() {
    let ((place, log), (_, mut peer)) = (filled(1, 2), filled(2, 2));
    let flip = |paths: &[PathBuf]| place.disk.bit_rot(paths.last().unwrap(), 100, 0);
    let (mut log, checkpoint) = damaged(&place, log, flip);
    for log in [&mut log, &mut peer] {
        log.append(&[batch(Compression::None, 99, &[vec![9]])], 2, 1000).unwrap();
    }
    repair(&mut log, &peer).unwrap();
    drop(log);
    place.disk.power_loss();
    let (mut log, _) = place.open(&small_config(), Some(checkpoint)).unwrap();
    flush(&mut log).unwrap();
    assert_eq!(log.flushed_offset(), peer.log_end_offset());
}

#[test]
fn a_repair_is_not_installed_after_a_truncation() {
    let ((place, log), (_, peer)) = (filled(1, 2), filled(2, 2));
    let (mut log, _) = damaged(&place, log, |paths| place.disk.unlink(&paths[3]).unwrap());
    let offset = log.damaged_from().unwrap();
    let mut job = job(&mut log, offset).unwrap();
    job.add(batch_at(&peer, offset), offset + 2, peer.compaction_state()).unwrap();
    let done = job.finish().unwrap();
    log.truncate(10).unwrap();
    assert!(!log.install_repair(&done).unwrap());
}

fn write_and_delete_a_key(log: &mut SimLog) -> History {
    let mut history = History::default();
    for index in 0..30 {
        let entry = if index == 10 { (Some(0), None) } else { (Some(index), Some(480)) };
        history.append(log, &keyed(Compression::None, 1000, &[entry]), 1000).unwrap();
    }
    flush(log).unwrap();
    history
}

/// A compacted log with a value of key 0 in its first segment and its tombstone in a later one.
/// The first pass removes the value, and the second one the tombstone.
fn with_a_deleted_key(seed: u64, passes: u64) -> (Place<SimDisk>, SimLog, History) {
    let place = Place::prepare(SimDisk::new(seed), Path::new("/"));
    let mut log = place.create(&config());
    let history = write_and_delete_a_key(&mut log);
    for pass in 1..=passes {
        compact(&mut log, 1000 + pass * DELETE_RETENTION_MS, 1000).unwrap().expect("a pass is due");
    }
    (place, log, history)
}

#[test]
fn a_replica_that_has_dropped_a_tombstone_supplies_the_records_before_it_too() {
    let ((place, log, history), (_, peer, _)) =
        (with_a_deleted_key(1, 0), with_a_deleted_key(2, 2));
    let (mut log, _) = damaged(&place, log, |paths| place.disk.unlink(&paths[1]).unwrap());
    assert!(matches!(repair(&mut log, &peer), Err(RepairError::CompactedFurther)));
    let end = log.reader().ranges_to_repair()[0].end;
    replace_below(&mut log, end, &peer);
    history.check(&log);
}

#[test]
fn replicas_that_are_compacted_differently_and_corrupt_in_one_segment_repair_each_other() {
    let ((place, log, history), (peer_place, peer, _)) =
        (with_a_deleted_key(1, 0), with_a_deleted_key(2, 2));
    let corrupt = |place: &Place<SimDisk>, log: SimLog, offset| {
        let batch = batch_at(&log, offset).to_vec();
        let flip = |paths: &[PathBuf]| {
            for path in paths {
                let bytes = place.disk.read_file(path, 1 << 20).unwrap().unwrap();
                if let Some(at) = bytes.windows(batch.len()).position(|it| it == batch) {
                    place.disk.bit_rot(path, at as u64 + 65, 0);
                }
            }
        };
        damaged(place, log, flip).0
    };
    // The tombstone here, and a later record of the same segment there.
    let (mut log, mut peer) = (corrupt(&place, log, 10), corrupt(&peer_place, peer, 12));
    assert!(matches!(repair(&mut log, &peer), Err(RepairError::CompactedFurther)));
    let first = job(&mut log, 10).unwrap();
    assert!(first.remaining().contains(&12));
    replace_below(&mut log, first.damaged_end(), &peer);
    repair(&mut peer, &log).unwrap();
    history.check(&log);
    history.check(&peer);
}

#[test]
fn a_record_whose_tombstone_was_dropped_does_not_come_back() {
    let (place, log, history) = with_a_deleted_key(1, 2);
    let (mut log, _) = damaged(&place, log, |paths| place.disk.bit_rot(&paths[0], 30, 0));
    let (uncompacted, compacted) = (with_a_deleted_key(2, 0).1, with_a_deleted_key(3, 1).1);
    assert!(matches!(repair(&mut log, &uncompacted), Err(RepairError::CompactedLess)));
    repair(&mut log, &compacted).unwrap();
    history.check(&log);
}

#[test]
fn a_transaction_is_not_separated_from_its_marker() {
    let log_with = |seed, has_transaction: bool| {
        let place = Place::prepare(SimDisk::new(seed), Path::new("/"));
        let mut log = place.create(&config());
        for index in 0..30 {
            let mut builder = BatchBuilder::new(Compression::None);
            if index == 0 && has_transaction {
                builder.set_producer(7, 0, 0);
                builder.set_transactional();
            }
            builder.push(1000, Some(&[index]), Some(&[index; 480]), &[]);
            log.append(&[parse(builder.build().unwrap())], 1, 1000).unwrap();
        }
        // As if a marker at offset 9 had been dropped.
        log.note_removals(10).unwrap();
        (place, log)
    };
    let ((place, log), (_, peer)) = (log_with(1, false), log_with(2, true));
    let (mut log, _) = damaged(&place, log, |paths| place.disk.bit_rot(&paths[0], 100, 0));
    assert!(matches!(repair(&mut log, &peer), Err(RepairError::CompactedFurther)));
}

#[test]
fn a_replica_compacts_on_request_what_another_one_needs_for_its_repair() {
    let (place, log, history) = with_a_deleted_key(1, 2);
    let (mut log, _) = damaged(&place, log, |paths| place.disk.bit_rot(&paths[0], 30, 0));
    // Its last segment, which is never compacted, has all records.
    let place = Place::prepare(SimDisk::new(2), Path::new("/"));
    let mut one_segment = config();
    one_segment.segment_bytes = 1 << 20;
    let mut peer = place.create(&one_segment);
    write_and_delete_a_key(&mut peer);
    assert!(compact(&mut peer, 1000, 1000).unwrap().is_none());
    let offset = log.damaged_from().unwrap();
    let needed = job(&mut log, offset).unwrap().cleaned_end_needed();
    assert!(peer.request_compaction(needed, 1000).unwrap());
    flush(&mut peer).unwrap();
    compact(&mut peer, 1000, 1000).unwrap().expect("a pass was requested");
    repair(&mut log, &peer).unwrap();
    history.check(&log);
}
