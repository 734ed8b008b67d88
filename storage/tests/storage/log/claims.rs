//! Random damage to the header fields that no CRC covers, to the epoch history and to the indexes.
//! Whatever a log serves or claims afterwards is true, and damage costs only what it has hit.

use std::{collections::BTreeSet, ops::Range, path::Path};

use proptest::prelude::*;
use tidemark_protocol::{LeaderEpoch, Offset, batch::Compression};
use tidemark_storage::{
    Checkpoint, Disk, EpochLimit, Log, LogConfig, ReadError, ReadOutcome, RebuildPolicy, Residency,
    SegmentFiles, testing::SimDisk,
};

use super::{
    compaction,
    model::{Model, ModelBatch, Place, batch, cases, flush, identity, small_config},
    scrub::check_sound,
};

const BATCHES: usize = 24;
/// Batches of each leader epoch.
const EPOCH_BATCHES: usize = 7;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Field {
    BaseOffset,
    Length,
    Epoch,
    Magic,
    /// The CRC covers this one.
    Records,
    /// The whole batch reads as zeros, like unused space.
    Zeroed,
}

impl Field {
    fn bytes(self) -> Range<u64> {
        match self {
            Self::BaseOffset => 5..8,
            Self::Length => 9..12,
            Self::Epoch => 15..16,
            Self::Magic => 16..17,
            Self::Records | Self::Zeroed => 70..80,
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Flip {
    batch: usize,
    field: Field,
    /// Taken modulo the bits of the field.
    bit: u8,
}

/// How the last process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    Clean,
    /// Its last checkpoint has this many batches.
    Crash(usize),
    CrashWithoutCheckpoint,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EpochsFile {
    Intact,
    Corrupt,
    /// A lost write has left the content from before the last epoch.
    Outdated,
}

#[derive(Clone, Debug)]
struct Case {
    config: LogConfig,
    log_start: Offset,
    ending: Ending,
    epochs_file: EpochsFile,
    has_indexes: bool,
    has_peers: bool,
    /// Whether its peers, if it has any, are out of sync.
    is_only_candidate: bool,
    flips: Vec<Flip>,
}

fn flips() -> impl Strategy<Value = Vec<Flip>> {
    use Field::{BaseOffset, Epoch, Length, Magic, Records, Zeroed};
    let field =
        prop::sample::select(vec![BaseOffset, Length, Epoch, Epoch, Magic, Records, Zeroed]);
    let near = prop::collection::btree_map(0..3_usize, (field, any::<u8>()), 0..=3);
    (0..BATCHES - 2, near).prop_map(|(first, near)| {
        let flip = |(distance, (field, bit))| Flip { batch: first + distance, field, bit };
        near.into_iter().map(flip).collect()
    })
}

fn case() -> impl Strategy<Value = Case> {
    use EpochsFile::{Corrupt, Intact, Outdated};
    let sizes = (prop_oneof![Just(1500), Just(1 << 20)], prop_oneof![Just(256), Just(1 << 20)]);
    let config = sizes.prop_map(|(segment_bytes, index_interval_bytes)| LogConfig {
        segment_bytes,
        index_interval_bytes,
        ..small_config()
    });
    let ending = prop_oneof![
        2 => Just(Ending::Clean),
        3 => (1..=BATCHES).prop_map(Ending::Crash),
        1 => Just(Ending::CrashWithoutCheckpoint),
    ];
    let log_start = prop_oneof![Just(0), 0..2 * BATCHES as Offset];
    let epochs_file = prop::sample::select(vec![Intact, Intact, Intact, Corrupt, Outdated]);
    (config, log_start, ending, epochs_file, any::<[bool; 3]>(), flips()).prop_map(
        |(config, log_start, ending, epochs_file, [has_indexes, has_peers, is_alone], flips)| {
            Case {
                config,
                log_start,
                ending,
                epochs_file,
                has_indexes,
                has_peers,
                is_only_candidate: is_alone || !has_peers,
                flips,
            }
        },
    )
}

/// A flushed log after its process has ended.
struct Stopped {
    place: Place<SimDisk>,
    model: Model,
    checkpoint: Option<Checkpoint>,
}

impl Stopped {
    fn new(case: &Case) -> Self {
        let place = Place::prepare(SimDisk::new(1), Path::new("/"));
        let (mut log, mut model) = (place.create(&case.config), Model::default());
        let (epochs, mut checkpoint, mut outdated) = (place.dir.join("epochs"), None, None);
        for number in 0..BATCHES {
            let epoch = LeaderEpoch::try_from(1 + number / EPOCH_BATCHES).unwrap();
            if number > 0 && epoch > model.latest_epoch() {
                outdated = place.disk.read_file(&epochs, 1000).unwrap();
            }
            let batch = batch(Compression::None, 1, &[vec![7; 100 + number], vec![8]]);
            log.append(std::slice::from_ref(&batch), epoch, 1000).unwrap();
            model.append(&batch, epoch);
            flush(&mut log).unwrap();
            if case.ending == Ending::Crash(number + 1) {
                checkpoint = Some(log.checkpoint());
            }
        }
        model.log_start = log.trim(case.log_start).unwrap();
        if case.ending == Ending::Clean {
            let mut closed = log.close().unwrap();
            closed.clean = true;
            checkpoint = Some(closed);
        } else {
            drop(log);
        }
        if case.ending == Ending::CrashWithoutCheckpoint {
            place.disk.write_file(&place.dir.join("checkpoint-lost"), &[]).unwrap();
        }
        match case.epochs_file {
            EpochsFile::Intact => {}
            EpochsFile::Corrupt => place.disk.bit_rot(&epochs, 13, 0),
            EpochsFile::Outdated => place.disk.write_file(&epochs, &outdated.unwrap()).unwrap(),
        }
        let stopped = Self { place, model, checkpoint };
        stopped.damage(case);
        stopped
    }

    fn damage(&self, case: &Case) {
        let Place { disk, dir } = &self.place;
        let names: Vec<_> = disk.list(dir).unwrap().into_iter().map(|entry| entry.name).collect();
        let bases = names.iter().filter_map(|name| name.strip_suffix(".log")?.parse().ok());
        let bases: Vec<Offset> = bases.collect();
        for flip in &case.flips {
            let offset = self.model.batches[flip.batch].base;
            // The trim may have deleted its segment.
            let Some(base) = bases.iter().rfind(|base| **base <= offset) else { continue };
            let before = self.model.batches[..flip.batch].iter().filter(|it| it.base >= *base);
            let position: u64 = before.map(|it| it.bytes.len() as u64).sum();
            let path = dir.join(format!("{base:020}.log"));
            if flip.field == Field::Zeroed {
                let (mut content, start) =
                    (disk.content(&path), usize::try_from(position).unwrap());
                content[start..][..self.model.batches[flip.batch].bytes.len()].fill(0);
                disk.overwrite(&path, &content);
                continue;
            }
            let bytes = flip.field.bytes();
            let byte = bytes.start + u64::from(flip.bit / 8) % (bytes.end - bytes.start);
            disk.bit_rot(&path, position + byte, flip.bit % 8);
        }
        for name in names.iter().filter(|name| !case.has_indexes && name.contains(".index")) {
            disk.delete(&dir.join(name));
        }
        disk.evict();
    }

    /// `None`: the log is refused, and a broker would copy it again.
    fn open(&self, case: &Case) -> Option<Log<SimDisk>> {
        let files = SegmentFiles::new(self.place.disk.clone(), 2);
        let (log, mut policy) =
            ((identity(), case.config.clone()), RebuildPolicy::new(case.has_peers, true));
        policy.known_epoch = self.model.latest_epoch();
        policy.epoch_limit =
            case.is_only_candidate.then_some(EpochLimit::Current(self.model.latest_epoch()));
        match Log::open_rebuilding(&files, &self.place.dir, log, self.checkpoint.as_ref(), policy) {
            Ok((mut log, _)) => {
                flush(&mut log).unwrap();
                Some(log)
            }
            Err(error) => {
                let has_two_faults =
                    case.epochs_file != EpochsFile::Intact && !case.flips.is_empty();
                assert!(error.is_damage() && case.has_peers && has_two_faults, "{error}");
                None
            }
        }
    }

    /// Every live batch that was not `hit` is still in some file, if only in `torn/`.
    fn check_nothing_destroyed(&self, hit: &BTreeSet<Offset>) {
        let disk = &self.place.disk;
        let files: Vec<_> = disk.files().iter().map(|(path, _)| disk.content(path)).collect();
        let log_bytes: usize = self.model.batches.iter().map(|batch| batch.bytes.len()).sum();
        for batch in self.model.visible().filter(|batch| !hit.contains(&batch.base)) {
            let mut stored =
                files.iter().flat_map(|it| it.windows(batch.bytes.len()).take(log_bytes));
            assert!(stored.any(|it| *it == batch.bytes), "batch {} is destroyed", batch.base);
        }
    }

    /// The batches that the checkpoint covers end here.
    fn checkpointed_end(&self) -> Offset {
        self.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.flushed_offset)
    }
}

/// The bytes that a log serves for a batch. `None`: it reports them as corrupt.
fn served(log: &Log<SimDisk>, batch: &ModelBatch) -> Option<bytes::Bytes> {
    let offset = batch.base.max(log.log_start_offset());
    match log.reader().read(offset, Offset::MAX, 1, Residency::Any) {
        Ok(ReadOutcome::Batches { bytes, .. }) => Some(bytes),
        Err(ReadError::Corrupt { range }) if range.contains(&offset) => None,
        other => panic!("at {offset}: {other:?}"),
    }
}

fn check(case: &Case) {
    let stopped = Stopped::new(case);
    let Some(log) = stopped.open(case) else { return };
    let (model, checkpointed_end) = (&stopped.model, stopped.checkpointed_end());
    let live = case.flips.iter().filter(|flip| model.batches[flip.batch].next > model.log_start);
    let hit: BTreeSet<_> = live.clone().map(|flip| model.batches[flip.batch].base).collect();
    // After a crash, a log without a current history or a peer has no second source for the epochs
    // after its checkpoint. It keeps these batches, and with peers it is marked as incomplete.
    let lacks_source = case.is_only_candidate || log.reader().is_incomplete();
    let is_unconfirmed = |flip: &&Flip| {
        lacks_source
            && flip.field == Field::Epoch
            && model.batches[flip.batch].base >= checkpointed_end
    };
    let unconfirmed_from = live.clone().find(is_unconfirmed).map(|it| model.batches[it.batch].base);
    let mut refused = BTreeSet::new();
    for batch in model.visible().filter(|batch| batch.next <= log.log_end_offset()) {
        let bytes = served(&log, batch);
        refused.extend(bytes.is_none().then_some(batch.base));
        if unconfirmed_from.is_some_and(|from| batch.base >= from) {
            assert!(bytes.is_none_or(|it| it[16..] == batch.bytes[16..]), "at {}", batch.base);
        } else if let Some(bytes) = bytes {
            assert_eq!(bytes, batch.bytes, "at {}", batch.base);
            let claimed = log.epochs().epoch_at(batch.next - 1);
            assert_eq!(claimed, Some(batch.epoch), "the epoch at {}", batch.base);
        }
    }
    if unconfirmed_from.is_none() || case.is_only_candidate {
        assert!(log.epochs().latest() <= Some(model.latest_epoch()), "{:?}", log.epochs());
    }
    assert!(log.log_end_offset() >= checkpointed_end);
    if case.ending == Ending::CrashWithoutCheckpoint {
        let is_whole = log.log_end_offset() == model.log_end;
        assert!(is_whole || log.reader().is_incomplete(), "the loss of the end is silent");
    }

    if log.log_end_offset() < model.log_end {
        stopped.check_nothing_destroyed(&hit);
    }

    // The write of the last epoch was lost after the checkpoint, which peers can make up for.
    let may_be_short = !case.is_only_candidate
        && case.epochs_file == EpochsFile::Outdated
        && checkpointed_end <= model.epochs.last().unwrap().1;
    // Without a checkpoint, nothing that a segment follows is removed, so those batches are refused.
    let is_refused_instead =
        may_be_short && case.ending == Ending::CrashWithoutCheckpoint && !refused.is_empty();
    if hit.is_empty() && is_refused_instead {
        assert!(refused.first() >= Some(&model.epochs.last().unwrap().1), "{refused:?}");
        assert!(log.reader().is_incomplete());
    } else if hit.is_empty() {
        assert_eq!(refused, hit, "no live batch is damaged");
        assert!(may_be_short || log.log_end_offset() == model.log_end);
        check_sound(&log.reader());
        assert_eq!(log.reader().ranges_to_repair(), []);
    }
    let has_hit = |field| live.clone().any(|flip| flip.field == field);
    // Without a header, the quarantine reaches to the next index entry.
    let is_exact = !has_hit(Field::Zeroed) && (hit.len() == 1 || !has_hit(Field::Length));
    if checkpointed_end == model.log_end && is_exact {
        let is_alone = hit.len() == case.flips.len();
        assert!(refused == hit || !is_alone, "{refused:?} are refused, {hit:?} are damaged");
    }
}

/// A log without indexes. The tests below are cases that too few random ones reach.
fn unindexed(log_start: Offset, ending: Ending, flips: Vec<Flip>) -> Case {
    Case {
        config: LogConfig { segment_bytes: 1500, ..small_config() },
        log_start,
        ending,
        epochs_file: EpochsFile::Intact,
        has_indexes: false,
        has_peers: false,
        is_only_candidate: true,
        flips,
    }
}

fn flip(batch: usize, field: Field, bit: u8) -> Flip {
    Flip { batch, field, bit }
}

#[test]
fn a_corrupt_batch_costs_no_other_although_the_checkpoint_is_lost() {
    let case = unindexed(0, Ending::CrashWithoutCheckpoint, vec![flip(5, Field::Records, 0)]);
    let stopped = Stopped::new(&case);
    let log = stopped.open(&case).unwrap();
    assert_eq!(log.log_end_offset(), stopped.model.log_end);
    assert_eq!(log.reader().quarantined()[..], [Range { start: 10, end: 12 }]);
}

#[test]
fn a_corrupt_batch_before_a_corrupt_base_offset_costs_no_later_batch() {
    let flips = vec![flip(5, Field::Records, 0), flip(6, Field::BaseOffset, 22)];
    let config =
        LogConfig { segment_bytes: 1 << 20, index_interval_bytes: 1 << 20, ..small_config() };
    check(&Case { config, has_indexes: true, ..unindexed(0, Ending::Clean, flips) });
}

#[test]
fn only_current_metadata_shows_that_a_higher_epoch_is_corrupt() {
    let case = unindexed(0, Ending::Crash(1), vec![flip(BATCHES - 1, Field::Epoch, 6)]);
    let stopped = Stopped::new(&case);
    let Stopped { place, checkpoint, .. } = &stopped;
    let (files, mut policy) = (SegmentFiles::new(place.disk.clone(), 2), RebuildPolicy::default());
    policy.epoch_limit = Some(EpochLimit::AtLeast(1));
    let log = (identity(), case.config.clone());
    let refused = Log::open_rebuilding(&files, &place.dir, log, checkpoint.as_ref(), policy);
    assert!(!refused.unwrap_err().is_damage());
    let log = stopped.open(&case).unwrap();
    assert_eq!(log.reader().quarantined()[..], [Range { start: 46, end: 48 }]);
}

#[test]
fn the_recovery_point_leads_past_destroyed_headers_of_deleted_batches() {
    let flips = vec![flip(9, Field::Length, 0), flip(10, Field::BaseOffset, 0)];
    check(&unindexed(24, Ending::Crash(11), flips));
}

#[test]
fn a_corrupt_epoch_of_the_batch_with_the_log_start_is_not_confirmed() {
    let flips = vec![flip(22, Field::Epoch, 2), flip(23, Field::BaseOffset, 0)];
    check(&unindexed(45, Ending::Clean, flips));
}

#[test]
fn the_epochs_of_deleted_batches_show_that_a_history_is_outdated() {
    let trimmed = unindexed(46, Ending::Crash(22), Vec::new());
    check(&Case {
        epochs_file: EpochsFile::Outdated,
        has_peers: true,
        is_only_candidate: false,
        ..trimmed
    });
}

#[test]
fn an_index_corrects_a_history_that_became_outdated_after_the_checkpoint() {
    // With some of these sizes, the segment of the recovery point is sealed in the last epoch.
    for segment_bytes in (3800..4800).step_by(100) {
        check(&Case {
            config: LogConfig { segment_bytes, ..small_config() },
            epochs_file: EpochsFile::Outdated,
            has_indexes: true,
            has_peers: true,
            is_only_candidate: false,
            ..unindexed(0, Ending::Crash(3 * EPOCH_BATCHES), Vec::new())
        });
    }
}

#[test]
fn a_log_that_was_never_flushed_keeps_only_the_epochs_that_its_partition_has_had() {
    for (flips, claimed) in [(Vec::new(), Some(1)), (vec![flip(0, Field::Epoch, 3)], None)] {
        let case = unindexed(0, Ending::Crash(0), flips);
        let case = Case { has_peers: true, is_only_candidate: false, ..case };
        let (place, mut model) =
            (Place::prepare(SimDisk::new(1), Path::new("/")), Model::default());
        let batch = batch(Compression::None, 1, &[vec![7]]);
        place.create(&case.config).append(std::slice::from_ref(&batch), 1, 1000).unwrap();
        model.append(&batch, 1);
        place.disk.crash();
        let stopped = Stopped { place, model, checkpoint: None };
        stopped.damage(&case);
        assert_eq!(stopped.open(&case).unwrap().epochs().latest(), claimed);
    }
}

proptest! {
    #![proptest_config(cases(1500))]

    #[test]
    fn a_damaged_log_claims_only_what_is_true_and_keeps_what_is_intact(case in case()) {
        check(&case);
    }

    #[test]
    fn a_crash_keeps_what_may_be_committed_whatever_the_durability_is_by_then(
        steps in prop::collection::vec(prop::sample::select(&Step::ALL[..]), 0..16),
    ) {
        check_commits(&steps);
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Append,
    NewLeader,
    Flush,
    ToggleDurability,
    Crash,
}

impl Step {
    const ALL: [Self; 5] =
        [Self::Append, Self::NewLeader, Self::Flush, Self::ToggleDurability, Self::Crash];
}

/// Each recovery finds that the topic now has `durability=disk`.
fn check_commits(steps: &[Step]) {
    let place = Place::prepare(SimDisk::new(1), Path::new("/"));
    let mut log = place.create(&small_config());
    let (mut epoch, mut is_memory, mut committed) = (1, false, 0);
    for step in steps.iter().chain(&[Step::Crash, Step::Flush]) {
        match step {
            Step::Append => {
                log.append(&[batch(Compression::None, 1, &[vec![7]])], epoch, 1000).unwrap();
            }
            Step::NewLeader => epoch += 1,
            Step::Flush => flush(&mut log).unwrap(),
            Step::ToggleDurability => is_memory = !is_memory,
            Step::Crash => {
                drop(log);
                place.disk.crash();
                let files = SegmentFiles::new(place.disk.clone(), 2);
                let (opened, policy) =
                    ((identity(), small_config()), RebuildPolicy::new(true, true));
                log = Log::open_rebuilding(&files, &place.dir, opened, None, policy).unwrap().0;
                assert!(log.log_end_offset() >= committed, "{log:?} lacks {committed}");
                is_memory = false;
            }
        }
        log.allow_unflushed_commits(is_memory).unwrap();
        committed =
            committed.max(if is_memory { log.log_end_offset() } else { log.flushed_offset() });
    }
    assert!(!place.disk.exists(&place.dir.join("unflushed-commits")).unwrap());
}

#[test]
fn a_lost_history_is_rebuilt_from_a_segment_that_was_compacted_after_the_checkpoint() {
    let (place, config) = (Place::prepare(SimDisk::new(1), Path::new("/")), compaction::config());
    let (mut log, mut now_ms) = (place.create(&config), 1000);
    let append = |log: &mut Log<SimDisk>, key, epoch, now_ms| {
        let batch = compaction::keyed(Compression::None, 1000, &[(Some(key), Some(50))]);
        log.append(&[batch], epoch, now_ms).unwrap();
        flush(log).unwrap();
    };
    append(&mut log, 1, 1, now_ms);
    append(&mut log, 1, 1, now_ms);
    let checkpoint = log.checkpoint();
    append(&mut log, 2, 4, now_ms);
    compaction::roll(&mut log, &mut now_ms);
    append(&mut log, 3, 4, now_ms);
    compaction::compact(&mut log, now_ms, usize::MAX).unwrap().expect("a pass is due");
    let epochs = log.epochs().clone();
    drop(log);
    place.disk.bit_rot(&place.dir.join("epochs"), 0, 0);
    let (log, recovery) = place.open(&config, Some(checkpoint)).unwrap();
    assert_eq!((log.epochs(), recovery.corrupt), (&epochs, vec![]));
}
