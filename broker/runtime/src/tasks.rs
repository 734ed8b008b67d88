//! Starts every task and thread of the broker under a name, and waits for them at the end.
//!
//! [`Tasks`] is a value that is passed down; [`Shutdown`] is the signal that all of them watch.
//! Nothing here aborts a task: a component stops because it sees the signal, and the log names one
//! that does not.

use std::{
    collections::BTreeMap,
    fmt, io,
    sync::{Arc, Mutex, PoisonError},
    thread,
    time::Duration,
};

use futures_util::future::BoxFuture;
use tokio::{runtime::Handle, task::JoinHandle, time::sleep};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use uuid::Uuid;

use crate::sandbox::{self, Report, Sandbox};

/// The signal to stop. Clones share it. Once given it stays.
#[derive(Clone, Debug, Default)]
pub struct Shutdown {
    token: CancellationToken,
}

impl Shutdown {
    pub fn new() -> Self {
        Self::default()
    }

    /// Gives the signal. Idempotent.
    pub fn start(&self) {
        self.token.cancel();
    }

    pub fn has_started(&self) -> bool {
        self.token.is_cancelled()
    }

    /// Completes when the signal is given, at once if it was.
    pub async fn started(&self) {
        self.token.cancelled().await;
    }

    /// Runs `work` until it completes or the signal is given. `None`: the signal came first.
    pub async fn or_stop<F: Future>(&self, work: F) -> Option<F::Output> {
        self.token.run_until_cancelled(work).await
    }

    /// A signal that is given with this one, and that can be given alone, for one connection or one
    /// partition.
    #[must_use]
    pub fn child(&self) -> Self {
        Self { token: self.token.child_token() }
    }
}

/// Starts tasks and threads, and knows which are running. Clones share the register.
#[derive(Clone, Debug)]
pub struct Tasks {
    tracker: TaskTracker,
    running: Arc<Mutex<BTreeMap<String, usize>>>,
    shutdown: Shutdown,
    /// The runtime of the tasks, whichever thread starts them.
    runtime: Option<Handle>,
    /// `None` outside of the simulator.
    pub sandbox: Option<Arc<dyn Sandbox>>,
}

/// Where work runs that waits for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockingWork {
    /// On the runtime's threads for such work.
    OnThreads,
    /// On the caller's thread, for a simulated disk, which answers at once.
    Inline,
}

impl BlockingWork {
    /// Runs `work`; `None` if it did not come to its end, which is logged under `name`.
    pub async fn run<T, F>(self, name: &str, work: F) -> Option<T>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        if self == Self::Inline {
            return Some(work());
        }
        let done = tokio::task::spawn_blocking(work).await;
        done.inspect_err(|error| tracing::error!(%error, work = name, "a blocking task failed"))
            .ok()
    }
}

/// Runs work that would take seconds on a real disk. Simulated time passes before and after it, so
/// that much can happen meanwhile.
pub async fn simulate_long_work<T>(work: impl FnOnce() -> T) -> T {
    sleep(sandbox::LONG_WORK_PAUSE).await;
    let done = work();
    sleep(sandbox::LONG_WORK_PAUSE).await;
    done
}

/// Some tasks did not stop in time: their names, and how many of each.
#[derive(Debug, thiserror::Error)]
#[error("still running after {waited:?}: {running}")]
pub struct StillRunning {
    pub waited: Duration,
    pub running: RunningTasks,
}

/// The names of running tasks, with the number of each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunningTasks(pub BTreeMap<String, usize>);

impl fmt::Display for RunningTasks {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, (name, count)) in self.0.iter().enumerate() {
            let separator = if position == 0 { "" } else { ", " };
            write!(out, "{separator}{name}")?;
            if *count > 1 {
                write!(out, " x{count}")?;
            }
        }
        Ok(())
    }
}

impl Tasks {
    /// An empty register. `shutdown` tells its tasks to stop. They run on the current tokio
    /// runtime.
    pub fn new(shutdown: Shutdown) -> Self {
        let runtime = Handle::try_current().ok();
        Self {
            tracker: TaskTracker::new(),
            running: Arc::default(),
            shutdown,
            runtime,
            sandbox: None,
        }
    }

    /// Where work runs that waits for the disk.
    pub fn blocking(&self) -> BlockingWork {
        if self.sandbox.is_some() { BlockingWork::Inline } else { BlockingWork::OnThreads }
    }

    /// An id that no other process makes. In the simulator the seed decides it.
    pub fn random_id(&self) -> Uuid {
        self.sandbox.as_ref().map_or_else(Uuid::new_v4, |sandbox| sandbox.next_id())
    }

    /// A seed for the controller's placement of replicas, or for jitter.
    pub fn random_seed(&self) -> u64 {
        let (high, low) = self.random_id().as_u64_pair();
        high ^ low
    }

    /// Tells the simulator's oracles, if this is a simulated broker.
    pub fn report(&self, report: Report<'_>) {
        if let Some(sandbox) = &self.sandbox {
            sandbox.report(report);
        }
    }

    /// The signal that these tasks watch.
    pub fn shutdown(&self) -> &Shutdown {
        &self.shutdown
    }

    /// Starts a task, from any thread. The task should end soon after [`Tasks::shutdown`] is given.
    ///
    /// A name stands for a kind of task (`connection`), not for a single one.
    pub fn spawn<F>(&self, name: &str, future: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        // Boxed, or the compiler makes a copy of tokio's task for each kind of future.
        self.spawn_boxed(name, Box::pin(future))
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "this is the function the rest of the broker uses instead"
    )]
    fn spawn_boxed<T: Send + 'static>(
        &self,
        name: &str,
        future: BoxFuture<'static, T>,
    ) -> JoinHandle<T> {
        let entry = self.enter(name);
        let tracked = self.tracker.track_future(async move {
            let _entry = entry;
            future.await
        });
        if let Some(sandbox) = &self.sandbox {
            return sandbox::spawn(&**sandbox, name, Box::pin(tracked));
        }
        match &self.runtime {
            Some(runtime) => runtime.spawn(tracked),
            None => tokio::spawn(tracked),
        }
    }

    /// Starts an operating-system thread for work that blocks or that owns its data. `top -H` shows
    /// the first 15 bytes of the name.
    pub fn spawn_thread<F>(&self, name: &str, work: F) -> io::Result<thread::JoinHandle<()>>
    where
        F: FnOnce() + Send + 'static,
    {
        let entry = self.enter(name);
        let tracked = self.tracker.token();
        thread::Builder::new().name(name.to_owned()).spawn(move || {
            // Drops in reverse order: when the tracker reports the end, the name must be gone from
            // the register.
            let _tracked = tracked;
            let _entry = entry;
            work();
        })
    }

    /// The tasks that are running now.
    pub fn running(&self) -> RunningTasks {
        RunningTasks(self.running.lock().unwrap_or_else(PoisonError::into_inner).clone())
    }

    /// Waits until everything started here has ended, for at most `timeout`. Does not give the
    /// signal.
    pub async fn finished(&self, timeout: Duration) -> Result<(), StillRunning> {
        self.tracker.close();
        match tokio::time::timeout(timeout, self.tracker.wait()).await {
            Ok(()) => Ok(()),
            Err(_elapsed) => Err(StillRunning { waited: timeout, running: self.running() }),
        }
    }

    fn enter(&self, name: &str) -> Entry {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        *running.entry(name.to_owned()).or_default() += 1;
        Entry { running: Arc::clone(&self.running), name: name.to_owned() }
    }
}

/// Removes a task from the register when it ends, however it ends.
struct Entry {
    running: Arc<Mutex<BTreeMap<String, usize>>>,
    name: String,
}

impl Drop for Entry {
    fn drop(&mut self) {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count) = running.get_mut(&self.name) {
            *count -= 1;
            if *count == 0 {
                running.remove(&self.name);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn tasks_and_threads_that_see_the_signal_are_waited_for() {
        let tasks = Tasks::new(Shutdown::new());
        let shutdown = tasks.shutdown().clone();
        let task = tasks.spawn("listener", async move { shutdown.started().await });
        let (stop, stopped) = std::sync::mpsc::channel::<()>();
        tasks
            .spawn_thread("shard-0", move || {
                stopped.recv().ok();
            })
            .unwrap();
        assert_eq!(tasks.running().to_string(), "listener, shard-0");

        tasks.shutdown().start();
        drop(stop);
        tasks.finished(Duration::from_secs(10)).await.unwrap();
        task.await.unwrap();
        assert_eq!(tasks.running().0.len(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_that_ignores_the_signal_is_named() {
        let tasks = Tasks::new(Shutdown::new());
        tasks.spawn("deaf", std::future::pending::<()>());
        tasks.spawn("deaf", std::future::pending::<()>());
        tasks.shutdown().start();
        let error = tasks.finished(Duration::from_secs(2)).await.unwrap_err();
        assert_eq!(error.to_string(), "still running after 2s: deaf x2");
    }
}
