//! Where the work of a shard is done: on the thread that brings it, if no other thread is at it.
//!
//! Appending a batch costs less than waking another thread for it and being woken by the answer. So whichever thread sends a
//! command visits the shard, under a lock that it never waits for. A visitor stops at the first command that may block on the
//! disk. The shard's own thread handles that command and all timers, and takes over for a while when appends are slow. Several
//! shards share that thread.

#[cfg(test)]
mod model;
mod protocol;

/// What `protocol` synchronizes with.
mod sync {
    pub(super) use std::{
        sync::{
            Mutex, MutexGuard,
            atomic::{AtomicBool, fence},
        },
        thread::{Thread, current, park_timeout},
    };
}

use std::{sync::Arc, time::Instant};

use super::{Command, Shard};
use crate::process::clock::Clock;

/// Shards that share a thread. The more shards there are, the rarer it is that a network thread finds another one at work. That
/// one then copies the batches out of a foreign cache, and their connection needs a second buffer meanwhile.
pub(crate) const SHARDS_PER_THREAD: usize = 4;

pub(crate) type ShardExecutor = protocol::Executor<Shard>;
pub(crate) type PendingWork = protocol::PendingWork<Shard>;

impl Command {
    /// Whether its sender visits the shard. The others open, sync or delete files, or touch every
    /// partition. Some `LeaderAnswer`s block too, but only the shard can tell which.
    pub(super) fn is_combinable(&self) -> bool {
        match self {
            Self::Produce(_)
            | Self::Verified(_)
            | Self::WriteMarker(_)
            | Self::Mirror(_)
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
            | Self::DescribeLogs { .. }
            | Self::RaiseLogStart { .. }
            | Self::Offload { .. }
            | Self::RollLarge { .. }
            | Self::Import(_)
            | Self::OpenTransactions { .. }
            | Self::ActiveProducers { .. }
            | Self::Maintain { .. }
            | Self::Repair { .. }
            | Self::BeginCompaction { .. }
            | Self::InstallCompaction { .. }
            | Self::Checkpoints { .. }
            | Self::Close { .. } => false,
        }
    }
}

impl Shard {
    /// Whether only the shard's own thread may handle the command.
    pub(super) fn may_block(&self, command: &Command) -> bool {
        match command {
            Command::LeaderAnswer(answer) => {
                let partition = self.partitions.get(&answer.partition());
                partition.is_some_and(|partition| answer.may_block(&partition.log))
            }
            command => !command.is_combinable(),
        }
    }
}

impl protocol::Work for Shard {
    fn now(&self) -> Instant {
        self.context.clock.now()
    }

    fn combine(&mut self) {
        Self::combine(self);
    }

    fn wake(&mut self) -> bool {
        Self::wake(self)
    }

    fn has_more(&self) -> bool {
        self.deferred.is_some() || !self.mailbox.is_empty() || !self.flushes.is_empty()
    }

    fn wake_at(&self) -> Instant {
        Self::wake_at(self)
    }
}

/// Makes this the thread of `shards` until all are told to close.
pub(crate) fn serve(shards: Vec<Shard>, clock: &Clock) {
    let shards = shards.into_iter().map(|shard| (Arc::clone(&shard.executor), shard));
    protocol::serve(shards.collect(), || clock.now());
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, thread, time::Duration};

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
        let executor = Arc::clone(&busy.executor);
        let visitor = thread::spawn(move || {
            let _place = executor.lock();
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

    #[tokio::test]
    async fn a_visitor_calls_the_thread_for_a_command_that_it_may_not_handle() {
        let (thread, [handle]) = served();
        handle.ask(|reply| Command::OpenTransactions { reply }).await.unwrap();
        // Its thread is not called for this.
        let (reply, closed) = oneshot::channel();
        handle.mailbox.try_send(Command::Close { reply }).unwrap();
        handle.executor.try_combine();
        assert_eq!(closed.await.unwrap().unclean, 0);
        thread.join().unwrap();
    }
}
