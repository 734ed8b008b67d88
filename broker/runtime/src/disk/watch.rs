//! Whether a data directory accepts writes: enough space, too little, or failed.
//!
//! The state is one atomic that the produce path reads and that a task refreshes from the file
//! system. A full disk recovers by itself, with hysteresis, so that one at the brink does not flap.
//! A failure is final: after a failed fsync the content of the disk is unknown, so the directory
//! accepts no writes until the process restarts and recovers. This module does not touch the disk
//! itself; it receives a function that does.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU8, AtomicU64, Ordering},
    },
    time::Duration,
};

use tidemark_protocol::messages::WantedState;

use crate::{
    health::{Health, Reason},
    tasks::{BlockingWork, Shutdown},
};

/// A full disk accepts writes again when this fraction of the reserve is free on top of the
/// reserve.
const RECOVERY_MARGIN_DIVISOR: u64 = 8;
/// The last part of the reserve, which coordinators may not use either: this fraction of it, and at
/// most this many bytes.
const LAST_PART_DIVISOR: u64 = 8;
const LAST_PART_BYTES_MAX: u64 = 32 << 20;

/// Whether a data directory accepts writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum DiskState {
    Ok = 0,
    /// Less than the reserve is free: the broker refuses records, and everything else works.
    Full = 2,
    /// A write or fsync failed: reads work, and nothing is written until the process restarts.
    Failed = 3,
}

impl DiskState {
    /// Name in responses and documents.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Full => "full",
            Self::Failed => "failed",
        }
    }

    fn from_u8(value: u8) -> Self {
        match value {
            0 => Self::Ok,
            2 => Self::Full,
            3 => Self::Failed,
            other => unreachable!("only states are stored, not {other}"),
        }
    }
}

/// Space in the file system that holds a data directory, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes that an unprivileged process may still write.
    pub free_bytes: u64,
    pub total_bytes: u64,
}

/// The state of one data directory. Clones share it.
#[derive(Clone, Debug)]
pub struct DiskWatch {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    dir: PathBuf,
    reserve_bytes: u64,
    state: AtomicU8,
    free_bytes: AtomicU64,
    total_bytes: AtomicU64,
    failure: OnceLock<String>,
    health: Health,
}

impl DiskWatch {
    /// A directory in good order. The broker refuses records when less than `reserve_bytes` are
    /// free.
    pub fn new(dir: PathBuf, reserve_bytes: u64, health: Health) -> Self {
        Self {
            inner: Arc::new(Inner {
                dir,
                reserve_bytes,
                state: AtomicU8::new(DiskState::Ok as u8),
                free_bytes: AtomicU64::new(0),
                total_bytes: AtomicU64::new(0),
                failure: OnceLock::new(),
                health,
            }),
        }
    }

    pub fn dir(&self) -> &Path {
        &self.inner.dir
    }

    /// One relaxed load: cheap enough for every produce request.
    pub fn state(&self) -> DiskState {
        DiskState::from_u8(self.inner.state.load(Ordering::Relaxed))
    }

    /// The state for what coordinators write: groups and transactions go on in the reserve, down to
    /// its last part. Otherwise no group could read while the disk is full.
    pub fn state_for_coordinators(&self) -> DiskState {
        let last_part = (self.inner.reserve_bytes / LAST_PART_DIVISOR).min(LAST_PART_BYTES_MAX);
        match self.state() {
            DiskState::Full if self.space().free_bytes > last_part => DiskState::Ok,
            state => state,
        }
    }

    /// The role that a broker with this disk can play in its cluster.
    pub fn wanted(&self) -> WantedState {
        match self.state() {
            DiskState::Ok => WantedState::Active,
            DiskState::Full => WantedState::Full,
            DiskState::Failed => WantedState::ReadOnly,
        }
    }

    /// The space at the last [`DiskWatch::observe`]; zeros before the first.
    pub fn space(&self) -> DiskSpace {
        DiskSpace {
            free_bytes: self.inner.free_bytes.load(Ordering::Relaxed),
            total_bytes: self.inner.total_bytes.load(Ordering::Relaxed),
        }
    }

    /// The first reason why the directory failed, if it did.
    pub fn failure(&self) -> Option<&str> {
        self.inner.failure.get().map(String::as_str)
    }

    /// Updates the state from the file system's free space.
    pub fn observe(&self, space: DiskSpace) {
        self.inner.free_bytes.store(space.free_bytes, Ordering::Relaxed);
        self.inner.total_bytes.store(space.total_bytes, Ordering::Relaxed);
        // A file system that reports no size, as ramfs does, is full only when a write fails.
        let reserve = if space.total_bytes == 0 { 0 } else { self.inner.reserve_bytes };
        let recovered = reserve.saturating_add(reserve / RECOVERY_MARGIN_DIVISOR);
        match self.state() {
            DiskState::Ok if space.free_bytes < reserve => self.fill(),
            DiskState::Full if space.free_bytes >= recovered => {
                if self.change(DiskState::Full, DiskState::Ok) {
                    self.inner.health.clear(Reason::DiskFull);
                    let free = readable(space.free_bytes);
                    tracing::info!(dir = %self.inner.dir.display(), free, "disk has space again");
                }
            }
            DiskState::Ok | DiskState::Full | DiskState::Failed => {}
        }
    }

    /// A write failed for lack of space: the disk is full now, whatever the last check at the file
    /// system said.
    pub fn fill(&self) {
        if self.change(DiskState::Ok, DiskState::Full) {
            let (dir, free) = (self.inner.dir.display(), self.space().free_bytes);
            let why = if free < self.inner.reserve_bytes {
                let (free, reserve) = (readable(free), readable(self.inner.reserve_bytes));
                format!("{dir} has {free} free, less than disk_reserve_bytes ({reserve})")
            } else {
                // The last check was before it filled.
                format!("a write to {dir} failed: no space left, or too many open files")
            };
            let sentence = format!("{why}; produce requests are rejected until space is freed");
            tracing::error!("{sentence}");
            self.inner.health.raise(Reason::DiskFull, sentence);
        }
    }

    /// A write or fsync failed. Final for the life of the process; only the first reason is kept.
    pub fn fail(&self, cause: &str) {
        if self.inner.failure.set(cause.to_owned()).is_ok() {
            self.inner.state.store(DiskState::Failed as u8, Ordering::SeqCst);
            let sentence = self.describe_failure(cause);
            tracing::error!("{sentence}");
            self.inner.health.clear(Reason::DiskFull);
            self.inner.health.raise(Reason::DiskFailed, sentence);
        }
    }

    /// A disk that does not respond keeps the node from being ready, like a failed one, but only until
    /// it responds again.
    pub fn set_stalled(&self, is_stalled: bool) {
        let (dir, health) = (self.inner.dir.display(), &self.inner.health);
        if is_stalled {
            let sentence = format!("{dir} has not responded within stall_timeout");
            tracing::error!("{sentence}");
            health.raise(Reason::DiskFailed, sentence);
        } else {
            tracing::info!(%dir, "the disk responds again");
            health.clear(Reason::DiskFailed);
        }
        // A stall often ends with an error, which another thread may have reported meanwhile.
        if let Some(cause) = self.failure() {
            health.raise(Reason::DiskFailed, self.describe_failure(cause));
        }
    }

    fn describe_failure(&self, cause: &str) -> String {
        format!(
            "{}: {cause}; the directory rejects writes until the disk is repaired and tidemarkd is \
             restarted",
            self.inner.dir.display()
        )
    }

    /// Ends all writes like [`Self::fail`], for a node that is about to exit although its disk works.
    /// The caller reports the cause.
    pub fn halt(&self, cause: &str) {
        if self.inner.failure.set(cause.to_owned()).is_ok() {
            self.inner.state.store(DiskState::Failed as u8, Ordering::SeqCst);
        }
    }

    /// Checks the file system every `interval` until shutdown. `space` may block as long as
    /// `statvfs` does, so it runs on tokio's blocking pool.
    pub async fn run<F>(self, space: F, interval: Duration, shutdown: Shutdown)
    where
        F: Fn() -> io::Result<DiskSpace> + Clone + Send + 'static,
    {
        self.run_on(BlockingWork::OnThreads, space, interval, shutdown).await;
    }

    pub async fn run_on(
        self,
        blocking: BlockingWork,
        space: impl Fn() -> io::Result<DiskSpace> + Clone + Send + 'static,
        interval: Duration,
        shutdown: Shutdown,
    ) {
        let mut ticks = tokio::time::interval(interval);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while shutdown.or_stop(ticks.tick()).await.is_some() {
            match blocking.run("disk-watch", space.clone()).await {
                Some(Ok(space)) => self.observe(space),
                Some(Err(error)) => {
                    let dir = self.inner.dir.display();
                    tracing::warn!(%dir, %error, "cannot determine the free disk space");
                }
                None => return,
            }
        }
    }

    /// Compares and swaps, so that a failure in between is never overwritten.
    fn change(&self, from: DiskState, to: DiskState) -> bool {
        let state = &self.inner.state;
        state.compare_exchange(from as u8, to as u8, Ordering::SeqCst, Ordering::SeqCst).is_ok()
    }
}

/// A number of bytes for people: at most two decimals, in the largest unit that fits.
fn readable(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut hundredths = u128::from(bytes) * 100;
    let mut unit = 0;
    while hundredths >= 102_400 && unit + 1 < UNITS.len() {
        hundredths /= 1024;
        unit += 1;
    }
    format!("{}.{:02} {}", hundredths / 100, hundredths % 100, UNITS[unit]).replace(".00 ", " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn watch(reserve_bytes: u64) -> (DiskWatch, Health) {
        let health = Health::starting();
        health.clear(Reason::Starting);
        (DiskWatch::new(PathBuf::from("/data"), reserve_bytes, health.clone()), health)
    }

    fn free(free_bytes: u64) -> DiskSpace {
        DiskSpace { free_bytes, total_bytes: 10_000 }
    }

    #[test]
    fn a_full_disk_recovers_by_itself_but_only_past_the_margin() {
        let (watch, health) = watch(800);
        watch.observe(free(800));
        assert_eq!(watch.state(), DiskState::Ok);
        watch.observe(free(799));
        assert_eq!(watch.state(), DiskState::Full);
        assert!(health.state().reasons.contains_key(&Reason::DiskFull));
        watch.observe(free(899));
        assert_eq!(watch.state(), DiskState::Full, "inside the margin it stays full");
        watch.observe(free(900));
        assert_eq!(watch.state(), DiskState::Ok);
        assert_eq!(health.state().reasons.len(), 0);
    }

    #[test]
    fn coordinators_write_in_the_reserve_down_to_its_last_part() {
        let (watch, _health) = watch(800);
        for (free_bytes, state) in [(101, DiskState::Ok), (100, DiskState::Full)] {
            watch.observe(free(free_bytes));
            assert_eq!((watch.state(), watch.state_for_coordinators()), (DiskState::Full, state));
        }
        watch.fail("fsync of 0.log: Input/output error");
        assert_eq!(watch.state_for_coordinators(), DiskState::Failed);
    }

    #[test]
    fn sizes_are_told_in_units_that_people_read() {
        let sizes = [0, 1023, 1024, 256 << 20, 71_469_468 << 10];
        let told = ["0 B", "1023 B", "1 KiB", "256 MiB", "68.15 GiB"];
        assert_eq!(sizes.map(readable), told);
    }

    #[test]
    fn a_write_without_room_says_so_and_not_how_much_there_was() {
        let (watch, health) = watch(20 << 20);
        watch.observe(free(100 << 20));
        watch.fill();
        let why = health.state().reasons[&Reason::DiskFull].clone();
        assert!(!why.contains("less than"), "100 MiB are not less than 20: {why}");
    }

    #[test]
    fn a_failure_is_final_and_its_first_cause_is_kept() {
        let (watch, health) = watch(800);
        watch.fail("fsync of 0.log: Input/output error");
        watch.fail("something later");
        watch.observe(free(5_000));
        watch.fill();
        assert_eq!(watch.state(), DiskState::Failed);
        assert_eq!(watch.failure(), Some("fsync of 0.log: Input/output error"));
        assert_eq!(
            health.state().reasons.keys().copied().collect::<Vec<_>>(),
            [Reason::DiskFailed]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_task_looks_until_shutdown() {
        let (watch, _health) = watch(800);
        let shutdown = Shutdown::new();
        let space = || Ok(DiskSpace { free_bytes: 1, total_bytes: 2 });
        let stop = async {
            while watch.state() == DiskState::Ok {
                tokio::task::yield_now().await;
            }
            shutdown.start();
        };
        tokio::join!(watch.clone().run(space, Duration::from_secs(1), shutdown.clone()), stop);
        assert_eq!(watch.space(), DiskSpace { free_bytes: 1, total_bytes: 2 });
    }
}
