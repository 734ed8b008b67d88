//! Stops a workload at each of its disk operations, and simulates a crash of the process or a power
//! loss there. The reopened log must be a prefix of the appended batches, and must have all flushed
//! ones.

use std::path::Path;

use tidemark_protocol::{
    Offset,
    batch::{Batch, Compression},
};
use tidemark_storage::{Checkpoint, Log, LogConfig, StorageError, testing::SimDisk};

use super::model::{Model, Place, batch, flush, small_config};

/// The number of power losses at each operation, each with another seed.
const SEEDS: u64 = 4;

/// What the log must have after the crash.
#[derive(Clone, Default)]
struct Promise {
    model: Model,
    /// Nothing below this offset may be missing.
    flushed: Offset,
    /// The log starts here or above.
    durable_start: Offset,
    checkpoint: Option<Checkpoint>,
    /// A restart to this offset was in progress: the log has either restarted or is unchanged.
    restarting: Option<Offset>,
}

#[derive(Debug)]
struct Stopped;

impl<E: std::error::Error> From<E> for Stopped {
    fn from(_: E) -> Self {
        Self
    }
}

/// The workload. It makes every kind of change, some of them twice.
struct Workload {
    log: Log<SimDisk>,
    promise: Promise,
    now_ms: u64,
}

impl Workload {
    fn append(&mut self, count: usize, value_bytes: usize) -> Result<(), Stopped> {
        let batches: Vec<Batch> = (0..count)
            .map(|index| {
                let fill = (self.promise.model.log_end + index as u64).to_le_bytes()[0];
                batch(Compression::None, 1000, &[vec![fill; value_bytes], vec![fill; 20]])
            })
            .collect();
        let epoch = self.promise.model.latest_epoch();
        // The model comes first: after an interrupted append the batches may be in the log or not.
        for batch in &batches {
            self.promise.model.append(batch, epoch);
        }
        let appended = self.log.append(&batches, epoch, self.now_ms)?;
        assert_eq!(appended.next_offset, self.promise.model.log_end);
        Ok(())
    }

    fn flush(&mut self) -> Result<(), Stopped> {
        let flushed = flush(&mut self.log);
        self.promise.flushed = self.log.flushed_offset();
        flushed?;
        assert_eq!(self.promise.flushed, self.promise.model.log_end);
        Ok(())
    }

    fn checkpoint(&mut self) {
        self.promise.checkpoint = Some(self.log.checkpoint());
    }

    fn new_epoch(&mut self) {
        let (epoch, end) = (self.promise.model.latest_epoch() + 1, self.log.log_end_offset());
        self.log.assign_epoch(epoch, end);
        self.promise.model.assign_epoch(epoch, end);
    }

    fn roll(&mut self) {
        self.now_ms += 20_000;
        self.log.roll_if_due(self.now_ms);
    }

    fn truncate(&mut self, offset: Offset, is_committed: bool) -> Result<(), Stopped> {
        let boundary = self.promise.model.boundary(offset);
        // Once the truncation has begun, the log may have any end from the boundary on.
        self.promise.flushed = self.promise.flushed.min(boundary);
        if is_committed { self.log.truncate_committed(offset) } else { self.log.truncate(offset) }?;
        self.promise.model.truncate(offset);
        // A truncation is durable when it returns, and so are the batches that are left.
        self.promise.flushed = self.log.flushed_offset();
        Ok(())
    }

    fn trim(&mut self, offset: Offset) -> Result<(), Stopped> {
        let trimmed = self.log.trim(offset);
        self.promise.model.log_start = self.promise.model.log_start.max(offset);
        trimmed?;
        self.promise.durable_start = offset;
        self.promise.flushed = self.promise.flushed.max(offset);
        Ok(())
    }

    fn restart(&mut self, offset: Offset) -> Result<(), Stopped> {
        self.promise.restarting = Some(offset);
        self.log.restart_at(offset)?;
        let checkpoint = self.promise.checkpoint.take();
        let (flushed, durable_start) = (offset, offset);
        self.promise = Promise { flushed, durable_start, checkpoint, ..Promise::default() };
        self.promise.model.restart(offset);
        Ok(())
    }

    fn run(&mut self) -> Result<(), Stopped> {
        self.start_over()?;
        self.append(1, 100)?;
        self.append(2, 700)?;
        self.flush()?;
        self.append(3, 600)?;
        self.checkpoint();
        self.append(1, 3000)?;
        self.flush()?;
        self.new_epoch();
        self.append(2, 900)?;
        self.flush()?;
        self.checkpoint();
        self.append(4, 300)?;
        self.roll();
        self.append(1, 50)?;
        self.flush()?;
        self.append(2, 1500)?;
        let end = self.promise.model.log_end;
        self.truncate(end - 3, false)?;
        self.new_epoch();
        self.append(2, 200)?;
        self.flush()?;
        self.checkpoint();
        self.append(1, 100)?;
        self.truncate(self.promise.model.log_end - 3, true)?;
        self.truncate(self.promise.model.log_end * 3 / 4, true)?;
        self.truncate(self.promise.model.log_end - 3, false)?;
        self.append(5, 400)?;
        self.flush()?;
        self.trim(6)?;
        self.append(6, 800)?;
        self.flush()?;
        self.checkpoint();
        self.roll();
        let end = self.log.log_end_offset();
        self.trim(end)?;
        self.append(1, 10)?;
        self.flush()?;
        self.append(1, 20)
    }

    /// Restarts the log several times: to offsets above those of the checkpoint, and back to
    /// offsets where segments had the same names.
    fn start_over(&mut self) -> Result<(), Stopped> {
        self.restart(70)?;
        self.append(3, 900)?;
        self.flush()?;
        self.checkpoint();
        self.append(1, 30)?;
        self.restart(200)?;
        self.append(1, 30)?;
        self.flush()?;
        self.checkpoint();
        self.append(1, 30)?;
        self.restart(0)?;
        self.new_epoch();
        Ok(())
    }
}

fn disk_with_place(seed: u64) -> (SimDisk, Place<SimDisk>) {
    let disk = SimDisk::new(seed);
    let place = Place::prepare(disk.clone(), Path::new("/"));
    (disk, place)
}

/// Runs the workload until it ends or the disk stops.
fn play(place: &Place<SimDisk>, config: &LogConfig) -> (Promise, bool) {
    let log = place.create(config);
    let mut workload = Workload { log, promise: Promise::default(), now_ms: 1000 };
    let completed = workload.run().is_ok();
    (workload.promise, completed)
}

/// Reopens the log and compares it with the promise. Returns the log and its model.
fn reopen(
    place: &Place<SimDisk>,
    promise: &Promise,
    with_checkpoint: bool,
) -> (Log<SimDisk>, Model) {
    let checkpoint = promise.checkpoint.clone().filter(|_| with_checkpoint);
    let (log, recovery) = place.open(&small_config(), checkpoint).expect("it opens");
    assert_eq!(recovery.corrupt, [], "a crash is not corruption");
    let mut promise = promise.clone();
    if let Some(offset) = promise.restarting
        && (log.log_start_offset(), log.log_end_offset()) == (offset, offset)
    {
        promise.model.restart(offset);
        (promise.flushed, promise.durable_start) = (offset, offset);
    }
    let mut model = promise.model.clone();
    let start = log.log_start_offset();
    assert!(start >= promise.durable_start && start <= model.log_start.max(promise.durable_start));
    model.log_start = start;
    model.accept_end(log.log_end_offset(), promise.flushed.max(start));
    model.check(&log);
    (log, model)
}

/// Checks everything that must be true after a crash.
fn check_after_crash(disk: &SimDisk, promise: &Promise, seed: u64) {
    let with_checkpoint = seed.is_multiple_of(2);
    let place = Place { disk: disk.clone(), dir: Path::new("/data/topics/orders/3").into() };
    let (log, model) = reopen(&place, promise, with_checkpoint);
    drop(log);

    // A second recovery has the same result.
    disk.crash();
    let (mut log, again) = reopen(&place, promise, with_checkpoint);
    assert_eq!(again.log_end, model.log_end, "a second recovery finds the same end");
    assert_eq!(again.log_start, model.log_start, "a second recovery finds the same start");

    // The log works, and new flushed batches survive the next power loss.
    let mut model = again;
    let epoch = model.latest_epoch() + 1;
    let more = batch(Compression::None, 5000, &[b"after the crash".to_vec()]);
    log.append(std::slice::from_ref(&more), epoch, 90_000).expect("it takes appends");
    model.append(&more, epoch);
    flush(&mut log).expect("it flushes");
    drop(log);
    disk.power_loss();
    let promise = Promise {
        flushed: model.log_end,
        durable_start: model.log_start,
        model,
        ..Promise::default()
    };
    let (_, last) = reopen(&place, &promise, false);
    assert_eq!(last.log_end, promise.model.log_end);
}

fn describe(disk: &SimDisk, stop_at: u64, seed: u64) -> String {
    let stopped = disk.stopped().unwrap_or_default();
    format!("stopped at operation {stop_at} ({stopped}), seed {seed}\n{:#?}", disk.trace())
}

/// Runs a check, and reports a panic with the operation and the seed.
fn at(disk: &SimDisk, stop_at: u64, seed: u64, check: impl FnOnce()) {
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(check));
    assert!(outcome.is_ok(), "{}", describe(disk, stop_at, seed));
}

fn operations_of_the_workload() -> u64 {
    let (disk, place) = disk_with_place(0);
    let before = disk.operations();
    let (promise, completed) = play(&place, &small_config());
    assert!(completed && promise.model.batches.len() > 20, "the workload runs to its end");
    assert!(disk.operations() - before > 100, "{} operations", disk.operations());
    disk.operations()
}

#[test]
fn after_a_power_loss_at_any_operation_all_flushed_batches_are_there() {
    for stop_at in 4..=operations_of_the_workload() {
        let (disk, place) = disk_with_place(stop_at);
        disk.stop_at(stop_at);
        let (promise, _) = play(&place, &small_config());
        for seed in 0..SEEDS {
            let fork = disk.fork(stop_at << 8 | seed);
            fork.power_loss();
            at(&disk, stop_at, seed, || check_after_crash(&fork, &promise, seed));
        }
    }
}

#[test]
fn after_a_kill_at_any_operation_all_flushed_batches_are_there() {
    for stop_at in 4..=operations_of_the_workload() {
        let (disk, place) = disk_with_place(stop_at);
        disk.stop_at(stop_at);
        let (promise, _) = play(&place, &small_config());
        for seed in 0..2 {
            let fork = disk.fork(stop_at << 8 | seed);
            fork.crash();
            at(&disk, stop_at, seed, || check_after_crash(&fork, &promise, seed));
        }
    }
}

#[test]
fn recovery_may_be_interrupted_anywhere_and_run_again() {
    for stop_at in (4..=operations_of_the_workload()).step_by(3) {
        let (disk, place) = disk_with_place(stop_at);
        disk.stop_at(stop_at);
        let (promise, _) = play(&place, &small_config());
        let crashed = disk.fork(stop_at);
        crashed.power_loss();
        for nested in 0.. {
            let fork = crashed.fork(stop_at << 8 | nested);
            fork.crash();
            fork.stop_at(fork.operations() + nested);
            let place = Place { disk: fork.clone(), ..place.clone() };
            let checkpoint = promise.checkpoint.clone().filter(|_| nested % 2 == 0);
            let opened = place.open(&small_config(), checkpoint);
            let interrupted = fork.stopped().is_some();
            drop(opened);
            fork.power_loss();
            at(&disk, stop_at, nested, || check_after_crash(&fork, &promise, nested));
            if !interrupted {
                break;
            }
        }
    }
}

#[test]
fn a_fenced_log_does_not_raise_its_flushed_offset() {
    use tidemark_storage::{AppendError, FlushError, testing::Faults};
    for seed in 0..20 {
        let (disk, place) = disk_with_place(seed);
        let mut workload = Workload {
            log: place.create(&small_config()),
            promise: Promise::default(),
            now_ms: 1000,
        };
        workload.append(2, 700).unwrap();
        workload.flush().unwrap();
        let flushed = workload.promise.flushed;
        workload.append(3, 1200).unwrap();
        disk.set_faults(Faults { failing_syncs: 1, ..Faults::default() });
        let job = workload.log.flush_job().expect("there is something to flush");
        assert!(matches!(job.run(), Err(FlushError::Failed(_))), "seed {seed}");
        let log = &mut workload.log;
        assert!(log.is_fenced() && log.flush_job().is_none());
        assert_eq!(log.flushed_offset(), flushed, "the flushed offset does not rise");
        assert_eq!(log.checkpoint().flushed_offset, flushed);
        let more = batch(Compression::None, 1, &[b"x".to_vec()]);
        assert!(matches!(log.append(&[more], 1, 1), Err(AppendError::Fenced)));
        assert!(matches!(log.truncate(0), Err(StorageError::Fenced)));
        // The batches that were appended before the failed flush can still be read, although they
        // may not be durable.
        let end = log.log_end_offset();
        assert_eq!(workload.promise.model.log_end, end);

        let mut promise = workload.promise.clone();
        promise.flushed = flushed;
        drop(workload);
        disk.set_faults(Faults::default());
        disk.power_loss();
        at(&disk, 0, seed, || check_after_crash(&disk, &promise, seed));
    }
}

/// A power loss may undo the deletion of any single file, and so leave an empty segment at the
/// start of the log.
#[test]
fn an_empty_segment_at_the_log_start_does_not_stop_retention() {
    for seed in 0..50 {
        let disk = SimDisk::new(seed);
        let place = Place::prepare(disk.clone(), Path::new("/"));
        let (mut log, old) = (place.create(&small_config()), 61_000);
        let append = |log: &mut Log<SimDisk>| {
            log.append(&[batch(Compression::None, 1000, &[vec![0]])], 1, 1000).unwrap();
        };
        for _ in 0..3 {
            append(&mut log);
            log.roll_if_due(old);
        }
        log.apply_retention(3, old).unwrap();
        drop(log);
        disk.power_loss();
        let (mut log, _) = place.open(&small_config(), None).unwrap();
        append(&mut log);
        let end = log.log_end_offset();
        log.apply_retention(end, old).unwrap();
        assert_eq!(log.log_start_offset(), end, "seed {seed}");
    }
}

#[test]
fn a_checkpoint_of_an_empty_segment_does_not_show_that_its_directory_is_durable() {
    let (config, records) = (small_config(), [batch(Compression::None, 1, &[vec![1; 100]])]);
    for seed in 0..32 {
        let place = Place::prepare(SimDisk::new(seed), Path::new("/"));
        let mut log = place.create(&config);
        log.append(&records, 1, 1000).unwrap();
        drop(log);
        // A failed flush loses the batch, and leaves the new files in the page cache.
        let mut files = place.disk.files().into_iter().map(|(path, _)| path);
        let segment = files.find(|path| path.extension().is_some_and(|it| it == "log")).unwrap();
        place.disk.bit_rot(&segment, 30, 0);
        place.disk.crash();
        let (log, _) = place.open(&config, None).unwrap();
        assert_eq!(log.log_end_offset(), 0);
        let checkpoint = log.checkpoint();
        drop(log);
        place.disk.crash();

        let (mut log, _) = place.open(&config, Some(checkpoint.clone())).unwrap();
        log.append(&records, 1, 1000).unwrap();
        flush(&mut log).unwrap();
        drop(log);
        place.disk.power_loss();
        let (log, _) = place.open(&config, Some(checkpoint)).unwrap();
        assert_eq!(log.log_end_offset(), 1, "seed {seed}");
    }
}
