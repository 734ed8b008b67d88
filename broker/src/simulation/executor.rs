//! Runs a simulated broker's tasks on the caller's thread, in an order determined by the seed.
//!
//! The wake-up order is ignored, because tokio's channels wake tasks in random order.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher},
    sync::{Arc, Mutex},
    task::{Context, Wake, Waker},
};

use futures_util::future::BoxFuture;

use super::sandbox::lock;

type TaskId = u64;

pub(super) struct Executor {
    seed: u64,
    rounds: u64,
    next_task: TaskId,
    tasks: BTreeMap<TaskId, (BoxFuture<'static, ()>, Waker)>,
    ready: Arc<Ready>,
}

struct Ready {
    tasks: Mutex<BTreeSet<TaskId>>,
    alarm: Waker,
}

struct TaskWaker(TaskId, Arc<Ready>);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        lock(&self.1.tasks).insert(self.0);
        self.1.alarm.wake_by_ref();
    }
}

impl Executor {
    /// `alarm` is woken with every task.
    pub(super) fn new(seed: u64, alarm: Waker) -> Self {
        let ready = Arc::new(Ready { tasks: Mutex::default(), alarm });
        Self { seed, rounds: 0, next_task: 0, tasks: BTreeMap::new(), ready }
    }

    pub(super) fn add(&mut self, task: BoxFuture<'static, ()>) {
        self.next_task += 1;
        let waker = Arc::new(TaskWaker(self.next_task, Arc::clone(&self.ready)));
        self.tasks.insert(self.next_task, (task, waker.into()));
        lock(&self.ready.tasks).insert(self.next_task);
    }

    /// Polls each task that is ready, once.
    pub(super) fn round(&mut self) {
        let mut ready = Vec::from_iter(std::mem::take(&mut *lock(&self.ready.tasks)));
        self.rounds += 1;
        ready.sort_by_cached_key(|id| {
            let mut hasher = DefaultHasher::new();
            (self.seed, self.rounds, id).hash(&mut hasher);
            hasher.finish()
        });
        for id in ready {
            let Some((task, waker)) = self.tasks.get_mut(&id) else { continue };
            if task.as_mut().poll(&mut Context::from_waker(waker)).is_ready() {
                self.tasks.remove(&id);
            }
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        lock(&self.ready.tasks).is_empty()
    }

    pub(super) fn task_count(&self) -> usize {
        self.tasks.len()
    }

    /// Drops every task, as the end of a process does.
    pub(super) fn kill(&mut self) {
        self.tasks.clear();
    }
}
