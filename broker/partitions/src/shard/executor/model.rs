//! Model-checks `protocol.rs` with loom, which explores thread interleavings and the reorderings
//! that weak memory permits.
//!
//! No timeout ever expires here, so a lost wake-up is a deadlock, which loom reports.

#[path = "protocol.rs"]
#[expect(clippy::duplicate_mod, reason = "the code that ships, on loom's primitives")]
mod protocol;

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use loom::{
    sync::{atomic::AtomicBool, mpsc},
    thread,
};

use self::protocol::{Executor, Work, serve};

/// The most preemptions in one execution. Each further one makes the check about ten times as long.
const PREEMPTIONS_MAX: usize = 2;
const NEVER: Duration = Duration::from_hours(1);

mod sync {
    use std::{sync::Arc, time::Duration};

    use loom::sync::Condvar;
    pub(super) use loom::sync::{
        Mutex, MutexGuard,
        atomic::{AtomicBool, fence},
    };

    /// The token of `std::thread::park`. Loom's own `unpark` also wakes a thread that waits for a
    /// mutex.
    #[derive(Clone, Default)]
    pub(super) struct Thread(Arc<(Mutex<bool>, Condvar)>);

    loom::thread_local! {
        static CURRENT: Thread = Thread::default();
    }

    impl Thread {
        pub(super) fn unpark(&self) {
            let (token, unparked) = &*self.0;
            *token.lock().unwrap() = true;
            unparked.notify_one();
        }
    }

    pub(super) fn current() -> Thread {
        CURRENT.with(Thread::clone)
    }

    pub(super) fn park_timeout(timeout: Duration) {
        let thread = current();
        let (token, unparked) = &*thread.0;
        let mut token = token.lock().unwrap();
        while !std::mem::take(&mut *token) && !timeout.is_zero() {
            token = unparked.wait(token).unwrap();
        }
    }
}

/// The kinds of command, which differ in how they are submitted and executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// A combiner executes it, like a follower's position.
    Combinable,
    /// Its submitter combines later, as for a produce request.
    Enqueued,
    /// Only the shard finds out that it blocks, like a leader's response that truncates.
    FoundBlocking,
    /// Its submitter wakes the shard's thread, as for retention.
    Blocking,
    /// It is enqueued and found to block, like a large batch. Its submitter wakes the shard's thread after the pass.
    EnqueuedAndBlocking,
    /// It completes when its timer fires, like a produce request with a deadline.
    Timed,
}

/// One slot for each command, with the weakest orderings that a channel may have.
struct Mailbox {
    sent: Vec<AtomicBool>,
    is_closed: AtomicBool,
}

struct Shard {
    mailbox: Arc<Mailbox>,
    /// The commands that were not taken from the mailbox yet.
    kinds: Vec<Option<Kind>>,
    /// The numbers of commands and of timers that wait for the shard's thread.
    deferred: usize,
    timers: usize,
    done: mpsc::Sender<()>,
    start: Instant,
}

impl Shard {
    fn take_commands(&mut self) {
        for (kind, sent) in self.kinds.iter_mut().zip(&self.mailbox.sent) {
            match kind.take_if(|_| sent.load(Ordering::Acquire)) {
                None => {}
                Some(Kind::FoundBlocking | Kind::EnqueuedAndBlocking | Kind::Blocking) => {
                    self.deferred += 1;
                }
                Some(Kind::Timed) => self.timers += 1,
                Some(Kind::Combinable | Kind::Enqueued) => self.done.send(()).unwrap(),
            }
        }
    }
}

impl Work for Shard {
    fn combine(&mut self) {
        self.take_commands();
    }

    fn wake(&mut self) -> bool {
        self.take_commands();
        for _ in 0..std::mem::take(&mut self.deferred) + std::mem::take(&mut self.timers) {
            self.done.send(()).unwrap();
        }
        !self.mailbox.is_closed.load(Ordering::Acquire)
    }

    fn has_more(&self) -> bool {
        self.deferred > 0
    }

    fn wake_at(&self) -> Instant {
        if self.timers > 0 { self.start } else { self.start + NEVER }
    }
}

fn send(executor: &Arc<Executor<Shard>>, slot: &AtomicBool, kind: Kind) {
    slot.store(true, Ordering::Release);
    match kind {
        Kind::Enqueued => drop(executor.combine_later()),
        Kind::EnqueuedAndBlocking => executor.combine_later().combine(Work::combine),
        Kind::Blocking => executor.wake_thread(),
        Kind::Combinable | Kind::FoundBlocking | Kind::Timed => {
            executor.try_combine();
        }
    }
}

/// Two threads send one command each while the shard's thread starts. Both commands must get done
/// without any further call, and the shard must end when it is closed.
fn check(kinds: [Kind; 2]) {
    let start = Instant::now();
    let mut model = loom::model::Builder::new();
    model.preemption_bound.get_or_insert(PREEMPTIONS_MAX);
    model.check(move || {
        let sent = kinds.iter().map(|_| AtomicBool::new(false)).collect();
        let mailbox = Arc::new(Mailbox { sent, is_closed: AtomicBool::new(false) });
        let (executor, (done, is_done)) = (Arc::new(Executor::default()), mpsc::channel());
        let shard = Shard {
            mailbox: Arc::clone(&mailbox),
            kinds: kinds.map(Some).into(),
            deferred: 0,
            timers: 0,
            done,
            start,
        };
        let shards = vec![(Arc::clone(&executor), shard)];
        let own = thread::spawn(move || serve(shards, || start, || ()));
        let (other_executor, other_mailbox) = (Arc::clone(&executor), Arc::clone(&mailbox));
        let other = thread::spawn(move || send(&other_executor, &other_mailbox.sent[1], kinds[1]));
        send(&executor, &mailbox.sent[0], kinds[0]);
        other.join().unwrap();
        for _ in kinds {
            is_done.recv().unwrap();
        }
        send(&executor, &mailbox.is_closed, Kind::Blocking);
        own.join().unwrap();
    });
}

#[test]
fn two_combinable_commands_complete() {
    check([Kind::Combinable, Kind::Combinable]);
}

#[test]
fn an_enqueued_command_completes() {
    check([Kind::Combinable, Kind::Enqueued]);
}

#[test]
fn a_blocking_command_completes() {
    check([Kind::Combinable, Kind::Blocking]);
}

#[test]
fn a_command_that_a_combiner_deferred_completes() {
    check([Kind::Combinable, Kind::FoundBlocking]);
}

#[test]
fn an_enqueued_command_that_a_combiner_deferred_completes() {
    check([Kind::EnqueuedAndBlocking, Kind::Combinable]);
}

#[test]
fn a_timer_that_a_combiner_set_fires() {
    check([Kind::Combinable, Kind::Timed]);
}
