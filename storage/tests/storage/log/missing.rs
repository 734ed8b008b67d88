//! A segment that is missing or too short is damage. It never moves the log start.

use std::path::{Path, PathBuf};

use tidemark_protocol::{Offset, batch::Compression};
use tidemark_storage::{
    Checkpoint, Disk, Log, LogConfig, ReadError, RebuildPolicy, Residency, SegmentFiles,
    testing::{Faults, SimDisk},
};

use super::model::{Model, Place, batch, flush, small_config};

const END: Offset = 30;

/// A flushed log of several segments, its model, and checkpoints from its beginning and its end.
fn filled() -> (Place<SimDisk>, Log<SimDisk>, Model, [Checkpoint; 2]) {
    let place = Place::prepare(SimDisk::new(1), Path::new("/"));
    let (mut log, mut model) = (place.create(&small_config()), Model::default());
    let mut early = None;
    for index in 0..END {
        let batch = batch(Compression::None, 1000 * index.cast_signed(), &[vec![7; 450]]);
        log.append(std::slice::from_ref(&batch), 1, 1000).unwrap();
        model.append(&batch, 1);
        flush(&mut log).unwrap();
        early.get_or_insert_with(|| log.checkpoint());
    }
    let checkpoints = [early.unwrap(), log.checkpoint()];
    (place, log, model, checkpoints)
}

fn segments(place: &Place<SimDisk>) -> Vec<(Offset, PathBuf)> {
    let names = place.disk.list(&place.dir).unwrap().into_iter().map(|entry| entry.name);
    let segment =
        |name: String| Some((name.strip_suffix(".log")?.parse().ok()?, place.dir.join(name)));
    names.filter_map(segment).collect()
}

/// The offsets that cannot be read. All others must be as in the model.
fn refused(log: &Log<SimDisk>, model: &Model) -> Vec<Offset> {
    let is_refused = |offset: &Offset| {
        let read = log.reader().read(*offset, END, 1, Residency::Any);
        if read.is_ok() {
            model.check_read(&log.reader(), *offset, END, 1);
        }
        matches!(read, Err(ReadError::Corrupt { .. }))
    };
    (0..END).filter(is_refused).collect()
}

#[test]
fn retention_without_limits_does_not_pass_segments_that_have_lost_their_records() {
    let (place, log, _, _) = filled();
    drop(log);
    for (_, path) in &segments(&place)[..2] {
        place.disk.shrink(path, 0).unwrap();
    }
    let config = LogConfig { retention_ms: None, retention_bytes: None, ..small_config() };
    let (mut log, _) = place.open(&config, None).unwrap();
    log.apply_retention(END, 1000).unwrap();
    assert_eq!((log.log_start_offset(), log.damaged_from()), (0, Some(0)));
}

#[test]
fn a_short_or_missing_segment_is_quarantined_until_it_is_copied_again() {
    for (victim, left) in (0..2).flat_map(|it| [None, Some(0), Some(1700)].map(|left| (it, left))) {
        for how in ["clean", "current", "early", "none"] {
            let context = format!("segment {victim} has {left:?} bytes; checkpoint: {how}");
            let (place, log, model, [early, mut current]) = filled();
            drop(log);
            let all = segments(&place);
            let ((base, path), next) = (all[victim].clone(), all[victim + 1].0);
            match left {
                None => place.disk.unlink(&path).unwrap(),
                Some(bytes) => place.disk.shrink(&path, bytes).unwrap(),
            }
            current.clean = how == "clean";
            let checkpoint = match how {
                "early" => Some(early),
                "none" => None,
                _ => Some(current),
            };
            let first = base + left.unwrap_or(0) / model.batches[0].bytes.len() as u64;
            let (mut log, _) = place.open(&small_config(), checkpoint).unwrap();
            for _ in 0..2 {
                assert_eq!((log.log_start_offset(), log.log_end_offset()), (0, END), "{context}");
                assert_eq!(log.damaged_from(), Some(first), "{context}");
                assert_eq!(refused(&log, &model), (first..next).collect::<Vec<_>>(), "{context}");
                let search = log.reader().offset_for_timestamp(1000 * first.cast_signed(), END);
                assert!(matches!(search, Err(ReadError::Corrupt { .. })), "{context}: {search:?}");
                // The next start finds the damage again, even without the quarantine file.
                let checkpoint = log.close().unwrap();
                place.disk.unlink(&place.dir.join("quarantine")).unwrap();
                log = place.open(&small_config(), Some(checkpoint)).unwrap().0;
            }

            drop(log.truncate(first + 1));
            assert_eq!(log.log_start_offset(), 0, "{context}");
            log.truncate(first).unwrap();
            drop(log);
            let (mut log, _) = place.open(&small_config(), None).unwrap();
            assert_eq!((log.log_end_offset(), log.damaged_from()), (first, None), "{context}");
            for copied in model.batches.iter().filter(|it| it.base >= first) {
                log.append_as_follower(&[super::model::parse(copied.bytes.clone())], 1000).unwrap();
            }
            model.check(&log);
        }
    }
}

#[test]
fn retention_does_not_take_missing_records_for_expired() {
    let (place, log, _, [_, checkpoint]) = filled();
    drop(log);
    let (missing, path) = segments(&place).remove(1);
    place.disk.unlink(&path).unwrap();
    let (mut log, _) = place.open(&small_config(), Some(checkpoint)).unwrap();
    // Only the records of the first segment are old enough.
    let now_ms = 1000 * missing + small_config().retention_ms.unwrap();
    assert_eq!(log.apply_retention(END, now_ms).unwrap().log_start, missing);
    assert_eq!(log.damaged_from(), Some(missing));
}

#[test]
fn a_full_disk_records_the_log_start_before_it_deletes_segments() {
    for which in 0..3 {
        let (place, mut log, mut model, checkpoints) = filled();
        place.disk.set_faults(Faults { capacity_bytes: Some(0), ..Faults::default() });
        for start in [10, 17] {
            model.log_start = log.trim(start).unwrap();
        }
        assert!(segments(&place)[0].0 > 10);
        drop(log);
        place.disk.power_loss();
        let (mut log, _) = place.open(&small_config(), checkpoints.get(which).cloned()).unwrap();
        assert_eq!(log.damaged_from(), None);
        model.check(&log);

        place.disk.set_faults(Faults::default());
        log.restart_at(3).unwrap();
        drop(log);
        place.disk.power_loss();
        assert_eq!(place.open(&small_config(), None).unwrap().0.log_start_offset(), 3);
    }
}

#[test]
fn a_lower_epoch_after_a_truncation_to_the_log_start_is_not_a_torn_write() {
    let (place, mut log, _, _) = filled();
    log.trim(END - 1).unwrap();
    log.truncate(END - 1).unwrap();
    let batch = batch(Compression::None, 1, &[vec![1]]);
    log.append(&[batch.clone(), batch], 0, 1000).unwrap();
    flush(&mut log).unwrap();
    drop(log);
    place.disk.power_loss();
    let (log, _) = place.open(&small_config(), None).unwrap();
    assert_eq!((log.log_end_offset(), log.epochs().latest()), (END + 1, Some(0)));
}

#[test]
fn trimmed_batches_do_not_make_the_first_batch_of_a_new_epoch_a_torn_write() {
    for is_rolled in [false, true] {
        let place = Place::prepare(SimDisk::new(1), Path::new("/"));
        let mut log = place.create(&small_config());
        let batch = batch(Compression::None, 1, &[vec![1], vec![2]]);
        log.append(&[batch.clone(), batch.clone()], 1, 1000).unwrap();
        flush(&mut log).unwrap();
        log.trim(3).unwrap();
        if is_rolled {
            log.roll_if_larger(0);
        }
        log.append(&[batch], 2, 1000).unwrap();
        flush(&mut log).unwrap();
        let identity = (log.identity(), small_config());
        drop(log);
        place.disk.power_loss();
        let (files, policy) =
            (SegmentFiles::new(place.disk.clone(), 2), RebuildPolicy::new(true, true));
        let (log, _) = Log::open_rebuilding(&files, &place.dir, identity, None, policy).unwrap();
        assert_eq!((log.log_end_offset(), log.epochs().latest()), (6, Some(2)));
    }
}

#[test]
fn no_earlier_version_of_a_state_file_undoes_a_trim() {
    for name in ["log-start", "epochs"] {
        for has_checkpoint in [false, true] {
            let (place, mut log, model, _) = filled();
            log.trim(1).unwrap();
            let path = place.dir.join(name);
            let (earlier, checkpoint) = (place.disk.content(&path), log.checkpoint());
            log.trim(3).unwrap();
            let identity = (log.identity(), small_config());
            drop(log);
            place.disk.overwrite(&path, &earlier);
            let (files, policy) =
                (SegmentFiles::new(place.disk.clone(), 2), RebuildPolicy::new(false, true));
            let checkpoint = has_checkpoint.then_some(&checkpoint);
            let (log, _) =
                Log::open_rebuilding(&files, &place.dir, identity, checkpoint, policy).unwrap();
            let undeleted: Vec<_> = (log.log_start_offset()..3).collect();
            assert_eq!(refused(&log, &model), undeleted, "{name}, checkpoint: {has_checkpoint}");
        }
    }
}

#[test]
fn a_replica_without_its_files_claims_only_the_offsets_whose_epochs_it_knows() {
    let place = Place::prepare(SimDisk::new(1), Path::new("/"));
    let log = place.create(&small_config());
    let (identity, mut checkpoint) = ((log.identity(), small_config()), log.checkpoint());
    log.delete().unwrap();
    // The journal proves an end, but no epochs.
    checkpoint.flushed_offset = END;
    let (files, policy) =
        (SegmentFiles::new(place.disk.clone(), 2), RebuildPolicy::new(true, true));
    let (log, _) =
        Log::open_rebuilding(&files, &place.dir, identity, Some(&checkpoint), policy).unwrap();
    assert_eq!((log.log_end_offset(), log.reader().ranges_to_repair()), (0, Vec::new()));
    assert!(log.reader().is_incomplete());
}
