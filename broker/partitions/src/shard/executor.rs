//! Runs a shard by flat combining: the thread that submits a command also executes it.
//!
//! Appending a batch costs less than two context switches. A submitter therefore tries the shard's
//! lock, and if it succeeds it is the *combiner*: it executes all queued commands, up to the first
//! one that may touch a file. The shard's own thread executes that command and all timers. Several
//! shards share that thread. A combiner that serves only one producer also writes batches to files.
//!
//! Invariant: [`Shard::combine`] touches no file. Network threads call it, and they must keep serving
//! heartbeats and health checks while the disk hangs. The simulator checks this in every pass.

#[cfg(test)]
mod model;
mod protocol;

/// The synchronization primitives of `protocol`, which `model` replaces with loom's.
mod sync {
    pub(super) use std::{
        sync::{
            Mutex, MutexGuard,
            atomic::{AtomicBool, fence},
        },
        thread::{Thread, current, park_timeout},
    };
}

use std::{slice, sync::Arc, time::Instant};

use tidemark_runtime::clock::Clock;

use super::{AppendRequest, Command, Shard};

/// The number of shards per thread. More shards make contention between network threads rarer. Under contention, the
/// combiner copies batches from another core's cache, and their connection needs a second buffer.
pub const SHARDS_PER_THREAD: usize = 4;

/// The kinds of threads that run a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Thread {
    /// A combiner that must not touch a file.
    #[default]
    Network,
    /// A combiner that serves only one producer's connection, and so may write its batches to files.
    Producer,
    /// The shard's own thread.
    Shard,
}

impl Thread {
    pub(super) fn may_block(self) -> bool {
        self != Self::Network
    }
}

pub(crate) type ShardExecutor = protocol::Executor<Shard>;
pub(crate) type PendingWork = protocol::PendingWork<Shard>;

impl Command {
    /// Whether a combiner may execute the command. The others touch files, or every partition. Some
    /// appends touch a file too, but only the shard can tell which.
    pub(super) fn is_combinable(&self) -> bool {
        match self {
            Self::Produce(_)
            | Self::FollowerPosition(_)
            | Self::LeaderAnswer(_)
            | Self::IsrAnswered { .. }
            | Self::Barrier { .. }
            | Self::Resume { .. }
            | Self::EpochEnd { .. } => true,
            Self::Verified(_)
            | Self::WriteMarker(_)
            | Self::Mirror(_)
            | Self::Adopt { .. }
            | Self::Assign { .. }
            | Self::FollowerLost { .. }
            | Self::LeaderConnected { .. }
            | Self::Release { .. }
            | Self::Trim { .. }
            | Self::DescribeLogs { .. }
            | Self::RaiseLogStart { .. }
            | Self::RefreshUnconfirmed { .. }
            | Self::Offload { .. }
            | Self::AdoptProducers { .. }
            | Self::ProducersBelow { .. }
            | Self::RollLarge { .. }
            | Self::Import(_)
            | Self::OpenTransactions { .. }
            | Self::ActiveProducers { .. }
            | Self::Maintain { .. }
            | Self::Repair { .. }
            | Self::BeginCompaction { .. }
            | Self::InstallCompaction { .. }
            | Self::Checkpoints { .. }
            | Self::Pause { .. }
            | Self::HandOver { .. }
            | Self::Leave { .. }
            | Self::Resign
            | Self::FullBrokers(_)
            | Self::Close { .. } => false,
        }
    }
}

impl Shard {
    /// Whether the current thread has to leave the command to the shard's own.
    pub(super) fn must_defer(&self, command: &Command) -> bool {
        match command {
            _ if self.context.thread == Thread::Shard => false,
            command if self.context.thread == Thread::Producer => !command.is_combinable(),
            Command::Produce(request) => self.appends_may_block(slice::from_ref(request)),
            Command::LeaderAnswer(answer) => {
                let partition = self.partitions.get(&answer.partition());
                partition.is_some_and(|partition| answer.may_block(partition, &self.context))
            }
            command => !command.is_combinable(),
        }
    }

    /// Whether requests for one partition, with the same acks, may touch a file.
    pub(super) fn appends_may_block(&self, group: &[AppendRequest]) -> bool {
        self.partitions.get(&group[0].partition).is_some_and(|partition| {
            let policy = partition.write_policy(group[0].acks, &self.context);
            !partition.stays_in_memory(policy, group.iter().flat_map(|one| &one.batches))
        })
    }
}

impl protocol::Work for Shard {
    fn combine(&mut self) {
        Self::combine(self);
    }

    fn wake(&mut self) -> bool {
        Self::wake(self)
    }

    fn has_more(&self) -> bool {
        let has_deferred = !self.deferred.is_empty()
            || !self.deferred_flushes.is_empty()
            || self.commit.terms.is_some() && self.closing.is_none();
        has_deferred || !self.mailbox.is_empty() || !self.completions.is_empty()
    }

    fn wake_at(&self) -> Instant {
        Self::wake_at(self)
    }
}

/// Runs shards of one broker on the current thread until all of them are closed.
pub fn serve(shards: Vec<Shard>, clock: &Clock) {
    let Some(outputs) = shards.first().map(|shard| shard.context.outputs()) else { return };
    let shards = shards.into_iter().map(|shard| (Arc::clone(&shard.executor), shard));
    protocol::serve(shards.collect(), || clock.now(), || outputs.plug());
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, thread, time::Duration};

    use tidemark_runtime::{disk::watch::DiskWatch, health::Health, metrics::Metrics};
    use tokio::{
        sync::{Barrier, oneshot},
        task::JoinSet,
        time::timeout,
    };

    use super::*;
    use crate::{
        flusher::Flusher,
        shard::{ShardConfig, ShardHandle},
        testing::port::Kept,
    };

    const SENDERS: usize = 3;
    const ROUNDS: usize = 20_000;

    /// Creates a shard without timers that are due soon, so its thread runs only when it is woken.
    fn shard() -> (Shard, ShardHandle) {
        let (clock, health) = (Clock::start(), Health::starting());
        let config =
            ShardConfig { index: 0, queue_max: 10, flush_interval: Duration::from_hours(24) };
        let metrics = Metrics::new(clock.clone(), health.clone());
        let disk_watch = DiskWatch::new("/data".into(), 0, health);
        Shard::new(config, clock, metrics, disk_watch, Flusher::default(), Arc::<Kept>::default())
    }

    /// Starts `N` shards on one thread.
    fn start_shards<const N: usize>() -> (thread::JoinHandle<()>, [ShardHandle; N]) {
        let (shards, handles): (Vec<_>, Vec<_>) = (0..N).map(|_| shard()).unzip();
        (thread::spawn(|| serve(shards, &Clock::start())), handles.try_into().unwrap())
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn no_command_is_lost_under_contention() {
        let (thread, handles) = start_shards::<2>();
        // The barrier ensures that no later command can make up for a lost wake-up.
        let (mut senders, round) = (JoinSet::new(), Arc::new(Barrier::new(SENDERS)));
        for sender in 0..SENDERS {
            let (handles, round) = (handles.clone(), Arc::clone(&round));
            senders.spawn(async move {
                for number in 0..ROUNDS {
                    round.wait().await;
                    // In some rounds all senders contend for one shard, and in others they do not.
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
        timeout(Duration::from_mins(1), senders.join_all()).await.expect("all complete");
        // The thread must keep serving the second shard after the first has closed.
        for handle in handles {
            handle.ask(|reply| Command::Close { reply }).await.unwrap();
            assert!(handle.ask(|reply| Command::Barrier { reply }).await.is_err(), "it is closed");
        }
        thread.join().unwrap();
    }

    #[tokio::test]
    async fn a_busy_combiner_does_not_block_the_other_shards_of_its_thread() {
        let (thread, [busy, other]) = start_shards();
        busy.ask(|reply| Command::OpenTransactions { reply }).await.unwrap();
        let ask = || other.ask(|reply| Command::OpenTransactions { reply });
        // After two responses, the thread has completed a loop since the first shard last woke it.
        ask().await.unwrap();
        ask().await.unwrap();
        let ((release, released), (locked, has_locked)) =
            (mpsc::channel::<()>(), oneshot::channel());
        let executor = Arc::clone(&busy.executor);
        let combiner = thread::spawn(move || {
            let _guard = executor.lock();
            locked.send(()).unwrap();
            released.recv().unwrap_err();
        });
        has_locked.await.unwrap();
        timeout(Duration::from_mins(1), ask()).await.expect("the other shard responds").unwrap();
        drop(release);
        combiner.join().unwrap();
        for handle in [busy, other] {
            handle.ask(|reply| Command::Close { reply }).await.unwrap();
        }
        thread.join().unwrap();
    }

    #[tokio::test]
    async fn a_combiner_wakes_the_shard_thread_for_a_blocking_command() {
        let (thread, [handle]) = start_shards();
        handle.ask(|reply| Command::OpenTransactions { reply }).await.unwrap();
        // This bypasses the handle, which would wake the shard's thread.
        let (reply, closed) = oneshot::channel();
        handle.mailbox.try_send(Command::Close { reply }).unwrap();
        handle.executor.try_combine();
        assert_eq!(closed.await.unwrap().unclean, 0);
        thread.join().unwrap();
    }
}
