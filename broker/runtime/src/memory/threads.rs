//! Threads for work that allocates tens of MiB at a time.
//!
//! glibc gives each thread an arena, which keeps up to 64 MiB of freed memory. Tokio's blocking pool hands work to all its
//! threads in turn, and would leave that much in each. Here the thread that was used last is used again, so there are only as
//! many as have ever run at the same time.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::{
    runtime::Handle,
    sync::{mpsc, oneshot},
};

use crate::tasks::{BlockingWork, Tasks};

type Job = Box<dyn FnOnce() + Send>;

/// The idle threads. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct Threads(Arc<Mutex<Vec<mpsc::Sender<Job>>>>);

impl Threads {
    /// Runs `work`. `None`: the broker is stopping, or no thread can be started.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        tasks: &Tasks,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        if tasks.blocking() == BlockingWork::Inline {
            return Some(work());
        }
        let idle = self.idle().pop();
        let thread = idle.or_else(|| start(tasks))?;
        let ((finish, finished), threads, own) = (oneshot::channel(), self.clone(), thread.clone());
        let job = move || {
            let outcome = work();
            threads.idle().push(own);
            drop(finish.send(outcome));
        };
        thread.try_send(Box::new(job)).ok()?;
        finished.await.ok()
    }

    fn idle(&self) -> MutexGuard<'_, Vec<mpsc::Sender<Job>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn start(tasks: &Tasks) -> Option<mpsc::Sender<Job>> {
    let (thread, mut jobs) = mpsc::channel::<Job>(1);
    let (runtime, stop) = (Handle::current(), tasks.shutdown().clone());
    let serve = move || {
        while let Some(Some(job)) = runtime.block_on(stop.or_stop(jobs.recv())) {
            job();
        }
    };
    let started = tasks.spawn_thread("large-batches", serve);
    started
        .inspect_err(|error| tracing::error!(%error, "cannot start a thread for large batches"))
        .ok()?;
    Some(thread)
}
