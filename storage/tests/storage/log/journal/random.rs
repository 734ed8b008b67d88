//! Random operations on three logs that share a journal, with commits and syncs in flight. After
//! every step a copy of the disk may lose power, and each process ends with a fault. Nothing that
//! was flushed may be missing afterwards, and nothing that was removed may return. Most appends may
//! use the write cache, and the others must survive a kill.

use std::collections::{BTreeMap, VecDeque};

use proptest::{prelude::*, test_runner::TestRng};
use tidemark_protocol::Offset;
use tidemark_storage::{
    CommitJob, FlushJob, FlushOutcome, JournalReceipt, Journaled, Log, WritePolicy,
    testing::{Faults, SimDisk},
};

use super::node::{COMPACTED, Node, Value, id, records};
use crate::log::model::{all, cases, flush};

const LOGS: usize = 3;
const PROCESSES: usize = 4;
const STEPS_MAX: u64 = 250;

/// What a log must have after a crash.
#[derive(Clone, Debug, Default)]
struct Promise {
    /// Everything that was appended and not removed.
    records: BTreeMap<Offset, Value>,
    start: Offset,
    flushed: Offset,
    /// Below this offset compaction may have removed records.
    compacted_end: Offset,
}

impl Promise {
    fn is_kept_by(&self, log: &Log<SimDisk>) -> bool {
        let (start, end) = (log.log_start_offset(), log.log_end_offset());
        let found: BTreeMap<_, _> = records(log).into_iter().collect();
        let may_be_missing = |offset: Offset, key: u8| {
            let later = self.records.range(offset + 1..self.compacted_end.max(offset + 1));
            later.into_iter().any(|(_, value)| value.0 == key)
        };
        start == self.start
            && end >= self.flushed
            && found.iter().all(|(offset, value)| self.records.get(offset) == Some(value))
            && (self.records.range(start..end)).all(|(offset, value)| {
                found.contains_key(offset) || may_be_missing(*offset, value.0)
            })
    }
}

#[derive(Debug)]
struct Stopped;

impl<E: std::error::Error> From<E> for Stopped {
    fn from(_: E) -> Self {
        Self
    }
}

enum Sync {
    Waiting(FlushJob<SimDisk>),
    Done(FlushOutcome),
}

/// What outlives a process.
struct World {
    disk: SimDisk,
    rng: TestRng,
    promises: Vec<Promise>,
    /// The log that a change was interrupted in, and its promise if the change took effect.
    changing: Option<(usize, Promise)>,
    next_number: u32,
    replayed_frames: u64,
}

struct Process {
    node: Node,
    commit: Option<CommitJob<SimDisk>>,
    receipts: VecDeque<(usize, JournalReceipt)>,
    syncs: [Option<Sync>; LOGS],
}

impl World {
    fn below(&mut self, bound: u64) -> u64 {
        self.rng.random_range(0..bound)
    }

    /// The promise that each log of a recovered node keeps. Panics if there is none.
    fn check(&self, node: &Node) -> Vec<Promise> {
        assert_eq!(node.replayed.corrupt_frames, 0, "a power loss is not corruption");
        let kept = |(partition, log): (usize, &Log<SimDisk>)| {
            assert_eq!(*log.reader().quarantined(), [], "partition {partition}");
            let changed = self.changing.iter().filter(|it| it.0 == partition).map(|it| &it.1);
            let mut candidates = [&self.promises[partition]].into_iter().chain(changed);
            candidates.find(|promise| promise.is_kept_by(log)).cloned().unwrap_or_else(|| {
                let promise = &self.promises[partition];
                panic!("{log:?} has {:?}, not {promise:?} or {:?}", records(log), self.changing)
            })
        };
        node.logs.iter().enumerate().map(kept).collect()
    }

    fn check_power_loss(&mut self) {
        let seed = self.rng.next_u64();
        let copy = self.disk.fork(seed);
        copy.set_faults(Faults::default());
        copy.power_loss();
        self.check(&Node::start(&copy, LOGS).unwrap());
    }

    fn check_kill(&mut self, partition: usize, end: Offset) {
        let copy = self.disk.fork(self.rng.next_u64());
        copy.set_faults(Faults::default());
        copy.crash();
        let node = Node::start(&copy, LOGS).unwrap();
        self.check(&node);
        assert_eq!(node.logs[partition].log_end_offset(), end);
    }

    /// Starts a process, after some attempts that are interrupted.
    fn start(&mut self) -> Process {
        self.disk.set_faults(Faults::default());
        while self.below(3) == 0 {
            let operation = self.disk.operations() + self.below(40);
            self.disk.stop_at(operation);
            drop(Node::start(&self.disk, LOGS));
            self.crash();
        }
        let mut node = Node::start(&self.disk, LOGS).unwrap();
        self.replayed_frames += node.replayed.frames;
        (self.promises, self.changing) = (self.check(&node), None);
        for (log, promise) in node.logs.iter_mut().zip(&mut self.promises) {
            flush(log).unwrap();
            promise.flushed = log.log_end_offset();
            promise.records.split_off(&promise.flushed);
        }
        Process { node, commit: None, receipts: VecDeque::new(), syncs: Default::default() }
    }

    fn crash(&mut self) {
        if self.below(2) == 0 { self.disk.crash() } else { self.disk.power_loss() }
    }

    fn run_process(&mut self) {
        let mut process = self.start();
        let (operations, syncs) = (self.below(900), u32::try_from(self.below(150)).unwrap());
        match self.below(4) {
            0 => self.disk.set_faults(Faults {
                failing_syncs: 1,
                sound_syncs: syncs,
                ..Faults::default()
            }),
            1 => {
                let capacity_bytes = Some(self.disk.used_bytes() + operations * 256);
                self.disk.set_faults(Faults { capacity_bytes, ..Faults::default() });
            }
            _ => self.disk.stop_at(self.disk.operations() + operations),
        }
        for _ in 0..STEPS_MAX {
            if self.step(&mut process).is_err() {
                break;
            }
            for (log, promise) in process.node.logs.iter().zip(&mut self.promises) {
                promise.flushed = promise.flushed.max(log.flushed_offset());
            }
            if self.below(25) == 0 {
                self.check_power_loss();
            }
        }
        drop(process);
        self.crash();
    }

    fn step(&mut self, process: &mut Process) -> Result<(), Stopped> {
        let partition = usize::try_from(self.below(LOGS as u64)).unwrap();
        match self.below(100) {
            0..40 => {
                let words = if self.below(12) == 0 { 2100 } else { 1 + self.below(200) };
                self.next_number += 1;
                let value = (u8::try_from(self.below(4)).unwrap(), self.next_number);
                let end = process.node.logs[partition].log_end_offset();
                self.promises[partition].records.insert(end, value);
                let is_through = self.below(5) == 0;
                process.node.policy =
                    if is_through { WritePolicy::Through } else { WritePolicy::Behind };
                process.node.append(partition, value, usize::try_from(words).unwrap())?;
                if is_through && self.below(5) == 0 {
                    self.check_kill(partition, end + 1);
                }
                if self.below(5) > 0 {
                    process.flush(partition)?;
                }
            }
            40..66 => process.commit()?,
            66..76 => process.sync(partition)?,
            76..78 => process.node.logs[partition].write_cached()?,
            78..88 => process.node.maintain()?,
            88..91 => process.node.write_checkpoints()?,
            91 => {
                let log = &mut process.node.logs[partition];
                log.assign_epoch(log.epochs().latest().unwrap_or(0) + 1, log.log_end_offset());
            }
            92..96 => self.compact(&mut process.node.logs[COMPACTED])?,
            _ => self.remove(process, partition)?,
        }
        Ok(())
    }

    fn compact(&mut self, log: &mut Log<SimDisk>) -> Result<(), Stopped> {
        let Some(job) = log.compaction_job(all(log), 1) else { return Ok(()) };
        self.promises[COMPACTED].compacted_end = log.flushed_offset();
        log.install_compaction(job.run()?)?;
        Ok(())
    }

    /// Truncates, trims, restarts, or deletes and creates a log.
    fn remove(&mut self, process: &mut Process, partition: usize) -> Result<(), Stopped> {
        let mut after = self.promises[partition].clone();
        let end = process.node.logs[partition].log_end_offset();
        let offset = end.saturating_sub(self.below(6)).max(after.start).max(after.compacted_end);
        let kind = self.below(6);
        match kind {
            0..3 => {
                after.records.split_off(&offset);
                after.flushed = after.flushed.min(offset);
            }
            3 => (after.start, after.flushed) = (offset, after.flushed.max(offset)),
            4 => after = Promise { start: offset, flushed: offset, ..Promise::default() },
            _ => after = Promise::default(),
        }
        if kind == 3 {
            // A trim on a full disk may stop at any segment, which a promise cannot express.
            self.disk.set_faults(Faults::default());
        }
        if self.below(6) == 0 {
            self.disk.stop_at(self.disk.operations() + self.rng.random_range(0..16));
        }
        self.changing = Some((partition, after));
        let log = &mut process.node.logs[partition];
        match kind {
            0 | 1 => log.truncate(offset)?,
            2 => log.truncate_committed(offset)?,
            3 => drop(log.trim(offset)?),
            4 => log.restart_at(offset)?,
            _ => process.replace_log(partition)?,
        }
        self.promises[partition] = self.changing.take().unwrap().1;
        Ok(())
    }
}

impl Process {
    fn flush(&mut self, partition: usize) -> Result<(), Stopped> {
        match self.node.logs[partition].write_to_journal(&self.node.journal) {
            Journaled::Queued(receipt) => self.receipts.push_back((partition, receipt)),
            Journaled::Covered => {}
            Journaled::NoRoom | Journaled::Bypassed => {
                (0..3).try_for_each(|_| self.sync(partition))?;
            }
        }
        Ok(())
    }

    /// Takes the next of the two steps of a commit.
    fn commit(&mut self) -> Result<(), Stopped> {
        let journal = &self.node.journal;
        match self.commit.take() {
            None => self.commit = journal.commit_job(),
            Some(job) => drop(job.run()?),
        }
        while let Some((partition, receipt)) =
            self.receipts.pop_front_if(|(_, receipt)| journal.is_committed(receipt.sequence()))
        {
            self.node.logs[partition].finish_journal_write(journal, receipt);
        }
        Ok(())
    }

    /// Takes the next of the three steps of a sync.
    fn sync(&mut self, partition: usize) -> Result<(), Stopped> {
        let log = &mut self.node.logs[partition];
        self.syncs[partition] = match self.syncs[partition].take() {
            None => log.flush_job().map(Sync::Waiting),
            Some(Sync::Waiting(job)) => Some(Sync::Done(job.run()?)),
            Some(Sync::Done(done)) => {
                log.finish_flush(done);
                None
            }
        };
        Ok(())
    }

    fn replace_log(&mut self, partition: usize) -> Result<(), Stopped> {
        self.receipts.retain(|receipt| receipt.0 != partition);
        self.syncs[partition] = None;
        self.node.dir.forget_checkpoints(&[id(partition)])?;
        self.node.logs.remove(partition).delete()?;
        self.node.logs.insert(partition, self.node.create(partition)?);
        Ok(())
    }
}

proptest! {
    #![proptest_config(cases(120))]

    #[test]
    fn nothing_flushed_is_lost_and_nothing_removed_returns(
        mut rng in Just(()).prop_perturb(|(), rng| rng),
    ) {
        let disk = SimDisk::new(rng.next_u64());
        let promises = vec![Promise::default(); LOGS];
        let mut world =
            World { disk, rng, promises, changing: None, next_number: 0, replayed_frames: 0 };
        let mut processes = 0;
        while processes < PROCESSES || world.replayed_frames == 0 {
            world.run_process();
            processes += 1;
            prop_assert!(processes < 50, "the journal is never replayed");
        }
        world.start();
    }
}
