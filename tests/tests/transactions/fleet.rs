//! The pipeline's workers: `copier` processes, one per slot, which are killed, paused, replaced and
//! restarted.

use std::{
    io::{BufRead as _, BufReader},
    process::{Child, Command, Stdio},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use tidemark_tests::{cluster::TIMEOUT, random::Random, signals};

/// What the workers have reported so far.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    pub(crate) commits: AtomicU64,
    /// Transactions that were aborted by the worker itself, on purpose.
    pub(crate) aborts: AtomicU64,
    pub(crate) fenced: AtomicU64,
    /// The errors after which a worker started a new session.
    pub(crate) errors: Mutex<Vec<String>>,
}

/// The workers' cluster, topics and group.
#[derive(Clone, Debug)]
pub(crate) struct Task {
    pub(crate) brokers: String,
    pub(crate) from: &'static str,
    pub(crate) to: &'static str,
    pub(crate) group: &'static str,
    /// Whether workers commit offsets after the transaction, which breaks exactly-once on purpose.
    pub(crate) offsets_apart: bool,
}

/// A fixed number of slots, each with a worker that has its own transactional id.
#[derive(Debug)]
pub(crate) struct Fleet {
    task: Task,
    reports: Arc<Reports>,
    random: Random,
    slots: Vec<Worker>,
}

/// A worker process, which is killed when dropped.
#[derive(Debug)]
struct Worker(Child);

impl Drop for Worker {
    fn drop(&mut self) {
        // Errors are ignored, because the process may have exited already.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

impl Worker {
    fn signal(&self, name: &str) -> Result<()> {
        signals::send(name, self.0.id())
    }
}

impl Fleet {
    pub(crate) fn start(task: Task, count: usize, random: Random) -> Result<Self> {
        let mut fleet = Self { task, reports: Arc::default(), random, slots: Vec::new() };
        for slot in 0..count {
            let worker = fleet.spawn(slot)?;
            fleet.slots.push(worker);
        }
        Ok(fleet)
    }

    pub(crate) fn reports(&self) -> &Reports {
        &self.reports
    }

    pub(crate) fn transactional_id(slot: usize) -> String {
        format!("copier-{slot}")
    }

    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    fn spawn(&mut self, slot: usize) -> Result<Worker> {
        let Task { brokers, from, to, group, offsets_apart } = &self.task;
        let mut command = Command::new(env!("CARGO_BIN_EXE_copier"));
        command.args(["--brokers", brokers, "--from", from, "--to", to, "--group", group]);
        command.args(["--transactional-id", &Self::transactional_id(slot)]);
        command.args(["--seed", &self.random.next_u64().to_string()]);
        if *offsets_apart {
            command.arg("--offsets-apart");
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn().context("start copier")?;
        let lines = BufReader::new(child.stdout.take().context("piped")?);
        let reports = Arc::clone(&self.reports);
        thread::Builder::new().name("copier".to_owned()).spawn(move || {
            lines.lines().map_while(Result::ok).for_each(|line| reports.record_line(&line));
        })?;
        Ok(Worker(child))
    }

    /// Kills a worker with SIGKILL, and immediately starts another in its slot.
    pub(crate) fn kill(&mut self, slot: usize) -> Result<()> {
        self.slots[slot].0.kill()?;
        self.slots[slot] = self.spawn(slot)?;
        Ok(())
    }

    /// Pauses a worker for `time`, and then resumes it.
    pub(crate) fn pause(&self, slot: usize, time: Duration) -> Result<()> {
        self.slots[slot].signal("STOP")?;
        thread::sleep(time);
        self.slots[slot].signal("CONT")
    }

    /// Pauses a worker, starts another in its slot, and resumes the first once commits continue.
    /// One of the two must be fenced. That is the first one, unless it was about to start a new
    /// session itself.
    pub(crate) fn replace(&mut self, slot: usize) -> Result<()> {
        self.slots[slot].signal("STOP")?;
        let new = self.spawn(slot)?;
        let mut old = std::mem::replace(&mut self.slots[slot], new);
        self.await_commits(5).context("while a replaced worker is paused")?;
        old.signal("CONT")?;
        let deadline = Instant::now() + TIMEOUT;
        while old.0.try_wait()?.is_none() {
            if self.slots[slot].0.try_wait()?.is_some() {
                self.slots[slot] = old;
                return Ok(());
            }
            ensure!(
                Instant::now() < deadline,
                "neither of two workers with one transactional id was fenced"
            );
            thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    pub(crate) fn await_commits(&self, count: u64) -> Result<()> {
        let wanted = self.reports.commits.load(Ordering::Acquire) + count;
        let deadline = Instant::now() + TIMEOUT;
        while self.reports.commits.load(Ordering::Acquire) < wanted {
            ensure!(Instant::now() < deadline, "nothing is committed any more");
            thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// Makes all workers leave the group. Fails if one has already exited.
    pub(crate) fn finish(mut self) -> Result<Arc<Reports>> {
        for worker in &mut self.slots {
            ensure!(worker.0.try_wait()?.is_none(), "a worker exited unexpectedly");
            drop(worker.0.stdin.take());
        }
        Ok(Arc::clone(&self.reports))
    }
}

impl Reports {
    fn record_line(&self, line: &str) {
        match line.split_once(' ').map_or(line, |(word, _)| word) {
            "commit" => drop(self.commits.fetch_add(1, Ordering::AcqRel)),
            "abort" => drop(self.aborts.fetch_add(1, Ordering::AcqRel)),
            "fenced" => drop(self.fenced.fetch_add(1, Ordering::AcqRel)),
            "anew" => {
                let mut errors = self.errors.lock().unwrap_or_else(PoisonError::into_inner);
                errors.push(line.to_owned());
            }
            _ => {}
        }
    }
}
