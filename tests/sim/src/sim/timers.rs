//! Keeps tokio's clock, which drives the timers of broker tasks, in step with simulated time.
//!
//! The clock is paused, and jumps from one timer to the next. Tokio does not expose the next
//! deadline, so the simulator advances the clock until a task wakes.

use std::{
    collections::BTreeSet,
    future::poll_fn,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard},
    task::{Poll, Wake, Waker},
    time::Duration,
};

use tidemark_protocol::NodeId;
use tokio::{
    runtime::{Builder, Handle, Runtime},
    time::{Instant, sleep_until},
};

/// Identifies a process by its node and incarnation.
type ProcessKey = (NodeId, u64);

pub struct Timers {
    runtime: Runtime,
    began: Instant,
    now_ms: u64,
    woken: Arc<Woken>,
}

/// The processes whose timers have expired, and the waker of [`Timers::advance`]. It is `None`
/// while the clock is not advancing, because then only a process itself wakes its tasks.
#[derive(Default)]
struct Woken(Mutex<Option<(BTreeSet<ProcessKey>, Waker)>>);

struct Alarm(ProcessKey, Arc<Woken>);

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        if let Some((woken, waiter)) = &mut *self.1.lock() {
            woken.insert(self.0);
            waiter.wake_by_ref();
        }
    }
}

impl Woken {
    fn lock(&self) -> MutexGuard<'_, Option<(BTreeSet<ProcessKey>, Waker)>> {
        self.0.lock().expect("nothing panics under this lock")
    }
}

impl Default for Timers {
    fn default() -> Self {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.expect("a runtime without threads or sockets cannot fail");
        let began = runtime.block_on(async { Instant::now() });
        Self { runtime, began, now_ms: 0, woken: Arc::default() }
    }
}

impl Timers {
    /// The runtime that the thread of a simulation has to enter.
    pub fn handle(&self) -> Handle {
        self.runtime.handle().clone()
    }

    /// A waker that a process calls whenever one of its tasks is woken.
    pub fn alarm(&self, process: ProcessKey) -> Waker {
        Arc::new(Alarm(process, Arc::clone(&self.woken))).into()
    }

    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Advances the clock to `until_ms`, or to the first timer if that is earlier. Returns the
    /// processes whose timers have expired.
    pub fn advance(&mut self, until_ms: u64) -> BTreeSet<ProcessKey> {
        let Self { runtime, began, now_ms, woken } = self;
        runtime.block_on(async {
            let mut until = pin!(sleep_until(*began + Duration::from_millis(until_ms)));
            let expired = poll_fn(|context| {
                let is_there = until.as_mut().poll(context).is_ready();
                let mut woken = woken.lock();
                let processes = woken.take().map_or_default(|(processes, _)| processes);
                if is_there || !processes.is_empty() {
                    return Poll::Ready(processes);
                }
                *woken = Some((processes, context.waker().clone()));
                Poll::Pending
            });
            let processes = expired.await;
            *now_ms = u64::try_from(began.elapsed().as_millis()).expect("a run is short");
            processes
        })
    }
}
