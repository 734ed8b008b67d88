//! Where the work of a shard is done: on the thread that brings it, if no other thread is at it.
//!
//! Appending a batch costs less than waking another thread for it and being woken by the answer. So whichever thread sends a
//! command does what the shard has to do, under a lock that it never waits for. The shard's own thread keeps the time, does
//! what takes long, and takes over for a while when the disk is slow: then no other thread stands still. Several shards share
//! that thread.

use std::{
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, TryLockError,
        atomic::{AtomicBool, Ordering, fence},
    },
    thread::{self, Thread},
    time::{Duration, Instant},
};

use super::{Command, Shard};
use crate::process::clock::Clock;

/// Shards that share a thread. The more shards there are, the rarer it is that a network thread finds another one at work. That
/// one then copies the batches out of a foreign cache, and their connection needs a second buffer meanwhile.
pub(crate) const SHARDS_PER_THREAD: usize = 4;

/// Times that a thread which has brought work looks for more. After that the shard's thread goes on.
const LOOKS_MAX: usize = 3;
/// Work that takes longer means that the disk is slow.
const SLOW: Duration = Duration::from_millis(20);
/// How long the shard's thread then works alone.
const ALONE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Workplace {
    /// Empty before the shard has its thread, once it has ended, and in a simulation.
    shard: Mutex<Option<Manned>>,
    /// Whether something was sent since a thread has last begun to look for it.
    has_news: AtomicBool,
    /// Whether the shard's thread was called since it has last begun to look.
    is_called: AtomicBool,
    thread: OnceLock<Thread>,
}

/// A shard that has a thread.
struct Manned {
    shard: Shard,
    /// When the thread looks again, if it is not called before.
    thread_looks_at: Instant,
    /// Until when no other thread works here.
    alone_until: Option<Instant>,
}

impl fmt::Debug for Workplace {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Workplace").finish_non_exhaustive()
    }
}

impl Command {
    /// Whether any thread may do it. Others open or delete files.
    pub(super) fn is_quick(&self) -> bool {
        match self {
            Self::Produce(_)
            | Self::Verified(_)
            | Self::WriteMarker(_)
            | Self::FollowerPosition(_)
            | Self::LeaderAnswer(_)
            | Self::IsrAnswered { .. }
            | Self::Barrier { .. }
            | Self::EpochEnd { .. } => true,
            Self::Adopt { .. }
            | Self::Assign { .. }
            | Self::FollowerLost { .. }
            | Self::LeaderConnected { .. }
            | Self::Release { .. }
            | Self::Trim { .. }
            | Self::OpenTransactions { .. }
            | Self::ActiveProducers { .. }
            | Self::Upkeep { .. }
            | Self::BeginCompaction { .. }
            | Self::InstallCompaction { .. }
            | Self::Checkpoints { .. }
            | Self::Close { .. } => false,
        }
    }
}

/// Something was sent to a shard, and is done when this is dropped, unless a thread has come by before.
#[derive(Debug)]
pub(crate) struct PendingWork(Arc<Workplace>);

impl Drop for PendingWork {
    fn drop(&mut self) {
        if self.0.is_announced() {
            self.0.work();
        }
    }
}

impl Workplace {
    pub(super) fn work_later(self: &Arc<Self>) -> PendingWork {
        self.announce();
        PendingWork(Arc::clone(self))
    }

    /// Does what was just sent to the shard, unless another thread is there: that one looks again before it leaves.
    pub(crate) fn work(&self) {
        self.announce();
        for _ in 0..LOOKS_MAX {
            let mut place = match self.shard.try_lock() {
                Ok(place) => place,
                Err(TryLockError::WouldBlock) => return,
                // The shard's thread meets the same, and ends with it.
                Err(TryLockError::Poisoned(_)) => return self.call_thread(),
            };
            let Some(manned) = &mut *place else { return };
            let began = manned.shard.context.clock.now();
            if manned.alone_until.is_some_and(|until| began < until) {
                drop(place);
                return self.call_thread();
            }
            manned.alone_until = None;
            self.has_news.store(false, Ordering::SeqCst);
            if !manned.shard.wake() {
                end(place);
                return self.call_thread();
            }
            let ended = manned.shard.context.clock.now();
            if ended.duration_since(began) > SLOW {
                manned.alone_until = Some(ended + ALONE);
            }
            let is_thread_late = manned.shard.wake_at() < manned.thread_looks_at;
            let is_left = manned.shard.has_more();
            drop(place);
            if is_thread_late || is_left {
                return self.call_thread();
            }
            if !self.is_announced() {
                return;
            }
        }
        self.call_thread();
    }

    /// Leaves what was just sent to the shard's thread.
    pub(crate) fn call_thread(&self) {
        self.announce();
        self.is_called.store(true, Ordering::SeqCst);
        if let Some(thread) = self.thread.get() {
            thread.unpark();
        }
    }

    /// Gives the shard this thread.
    fn man(shard: Shard) -> Arc<Self> {
        let workplace = Arc::clone(&shard.workplace);
        workplace.thread.set(thread::current()).expect("a shard has one thread");
        let thread_looks_at = shard.context.clock.now();
        *workplace.enter() = Some(Manned { shard, thread_looks_at, alone_until: None });
        workplace
    }

    /// Lets the shard's thread do what there is. Returns when it has to look again, or `None` if the shard has ended.
    fn attend(&self) -> Option<Instant> {
        let mut place = self.enter();
        let manned = place.as_mut()?;
        self.has_news.store(false, Ordering::SeqCst);
        if !manned.shard.wake() {
            end(place);
            return None;
        }
        let (looks_at, is_left) = (manned.shard.wake_at(), manned.shard.has_more());
        manned.thread_looks_at = looks_at;
        drop(place);
        if is_left || self.is_announced() {
            self.call_thread();
        }
        Some(looks_at)
    }

    fn enter(&self) -> MutexGuard<'_, Option<Manned>> {
        self.shard.lock().expect("work on a shard does not panic")
    }

    fn announce(&self) {
        self.has_news.store(true, Ordering::SeqCst);
        // Before the look at the lock: either this thread gets it, or the one that has it sees the news.
        fence(Ordering::SeqCst);
    }

    /// Called after the lock was given back.
    fn is_announced(&self) -> bool {
        fence(Ordering::SeqCst);
        self.has_news.load(Ordering::SeqCst)
    }
}

/// Makes this the thread of `shards` until all are told to close. It leaves those alone that have neither called it nor a deadline.
pub(crate) fn serve(shards: Vec<Shard>, clock: &Clock) {
    let mut workplaces: Vec<_> =
        shards.into_iter().map(|it| (Workplace::man(it), clock.now())).collect();
    while let Some(next) = workplaces.iter().map(|(_, looks_at)| *looks_at).min() {
        if !workplaces.iter().any(|(workplace, _)| workplace.is_called.load(Ordering::SeqCst)) {
            thread::park_timeout(next.saturating_duration_since(clock.now()));
        }
        workplaces.retain_mut(|(workplace, looks_at)| {
            if !workplace.is_called.swap(false, Ordering::SeqCst) && clock.now() < *looks_at {
                return true;
            }
            workplace.attend().map(|next| *looks_at = next).is_some()
        });
    }
}

/// Takes the shard away. It goes after the lock: its partitions have handles of it.
fn end(mut place: MutexGuard<'_, Option<Manned>>) {
    let ended = place.take();
    drop(place);
    drop(ended);
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::{
        sync::{Barrier, oneshot},
        task::JoinSet,
        time::timeout,
    };

    use super::*;
    use crate::{
        disk::watch::DiskWatch,
        metrics::Metrics,
        partitions::{
            flusher::Flusher,
            kept::Kept,
            shard::{ShardConfig, ShardHandle},
        },
        process::health::Health,
    };

    const SENDERS: usize = 3;
    const ROUNDS: usize = 20_000;

    /// The thread of this shard looks for work only when it is called.
    fn shard() -> (Shard, ShardHandle) {
        let (clock, health) = (Clock::start(), Health::starting());
        let config =
            ShardConfig { index: 0, queue_max: 10, flush_interval: Duration::from_hours(24) };
        let metrics = Metrics::new(clock.clone(), health.clone());
        let disk_watch = DiskWatch::new("/data".into(), 0, health);
        Shard::new(config, clock, metrics, disk_watch, Flusher::default(), Arc::<Kept>::default())
    }

    /// Shards that share a thread.
    fn served<const N: usize>() -> (thread::JoinHandle<()>, [ShardHandle; N]) {
        let (shards, handles): (Vec<_>, Vec<_>) = (0..N).map(|_| shard()).unzip();
        (thread::spawn(|| serve(shards, &Clock::start())), handles.try_into().unwrap())
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn what_is_sent_while_others_are_at_work_is_done() {
        let (thread, handles) = served::<2>();
        // All wait for the slowest, so that none comes by who would find what was left.
        let (mut senders, round) = (JoinSet::new(), Arc::new(Barrier::new(SENDERS)));
        for sender in 0..SENDERS {
            let (handles, round) = (handles.clone(), Arc::clone(&round));
            senders.spawn(async move {
                for number in 0..ROUNDS {
                    round.wait().await;
                    // Now all at one shard, now not.
                    let handle = &handles[(number >> sender) % 2];
                    if number % 50 == sender {
                        let asked = handle.ask(|reply| Command::OpenTransactions { reply }).await;
                        assert!(asked.unwrap().is_empty());
                    } else {
                        handle.ask(|reply| Command::Barrier { reply }).await.unwrap();
                    }
                }
            });
        }
        timeout(Duration::from_mins(1), senders.join_all()).await.expect("each is answered");
        // The second needs the thread after the first has ended.
        for handle in handles {
            handle.ask(|reply| Command::Close { reply }).await.unwrap();
            assert!(handle.ask(|reply| Command::Barrier { reply }).await.is_err(), "it has ended");
        }
        thread.join().unwrap();
    }

    #[tokio::test]
    async fn the_thread_does_not_wait_for_a_shard_that_has_not_called_it() {
        let (thread, [busy, other]) = served();
        busy.ask(|reply| Command::OpenTransactions { reply }).await.unwrap();
        let ask = || other.ask(|reply| Command::OpenTransactions { reply });
        // After two answers the thread has made a whole round since it was last called to the first shard.
        ask().await.unwrap();
        ask().await.unwrap();
        let ((leave, left), (entered, has_entered)) = (mpsc::channel::<()>(), oneshot::channel());
        let workplace = Arc::clone(&busy.workplace);
        let visitor = thread::spawn(move || {
            let _place = workplace.enter();
            entered.send(()).unwrap();
            left.recv().unwrap_err();
        });
        has_entered.await.unwrap();
        timeout(Duration::from_mins(1), ask()).await.expect("it is answered").unwrap();
        drop(leave);
        visitor.join().unwrap();
        for handle in [busy, other] {
            handle.ask(|reply| Command::Close { reply }).await.unwrap();
        }
        thread.join().unwrap();
    }

    /// As when the last flush ends, on a thread of the flusher.
    #[tokio::test]
    async fn a_shard_that_ends_on_another_thread_ends_its_own() {
        let (thread, [handle]) = served();
        handle.ask(|reply| Command::OpenTransactions { reply }).await.unwrap();
        // Its thread is not called for this.
        let (reply, closed) = oneshot::channel();
        handle.mailbox.try_send(Command::Close { reply }).unwrap();
        handle.workplace.work();
        assert_eq!(closed.await.unwrap().unclean, 0);
        thread.join().unwrap();
    }
}
