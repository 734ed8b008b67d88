//! Periodic maintenance: rolls segments, applies retention, writes checkpoints.
//!
//! It visits a few partitions at a time and waits for each group, so that a shard with ten thousand
//! partitions serves its producers in between. There is no timer or task per partition.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tidemark_partitions::{
    flusher::Flusher,
    orphans::OrphanedLogs,
    shard::{CheckpointBatch, Command, Maintained, store_summaries},
};
use tidemark_protocol::TopicPartition;
use tidemark_runtime::{disk::Disk, tasks::Shutdown};
use tidemark_storage::DataDir;
use tokio::{
    sync::oneshot,
    time::{Instant, MissedTickBehavior},
};

use crate::Node;

/// Partitions handled by one command to a shard.
const PARTITIONS_PER_COMMAND: usize = 64;
/// While the balancer is off, `partition balance` looks for traffic in the last one or two such periods.
const TRAFFIC_WINDOW: Duration = Duration::from_mins(5);

pub struct Maintenance {
    pub node: Arc<Node>,
    pub flusher: Flusher,
    pub data_dir: Arc<DataDir<Disk>>,
    pub orphans: OrphanedLogs,
}

impl Maintenance {
    /// Runs until shutdown.
    pub async fn run(self, shutdown: Shutdown) {
        let config = &self.node.config;
        let mut checkpoints = interval(config.checkpoint_interval);
        let mut retention = interval(config.retention_interval);
        let mut traffic = interval(TRAFFIC_WINDOW);
        // Recovery has flushed the rest of a crash. Without this checkpoint, a broker that is
        // killed again and again before its first regular one would read more at every start.
        self.write_checkpoint().await;
        loop {
            tokio::select! {
                biased;
                () = shutdown.started() => return,
                _ = retention.tick() => {
                    self.apply_retention().await;
                    self.delete_left_behind().await;
                    // This branch has priority. Restart its interval, so a slow pass cannot starve checkpoints.
                    retention.reset();
                }
                _ = traffic.tick() => self.begin_traffic_windows(),
                _ = checkpoints.tick() => self.checkpoint().await,
                () = self.flusher.checkpoint_due() => {
                    self.checkpoint().await;
                    checkpoints.reset();
                }
            }
        }
    }

    async fn apply_retention(&self) {
        let mut paused = 0;
        let ask = |ids: Vec<TopicPartition>, reply| {
            let permit = self.node.retention_permit();
            // At time 0 no record has expired, but a limit on the size still applies.
            let time_ms = |id: TopicPartition| {
                permit
                    .of(id)
                    .map(|ms| if self.node.keeps_old_records(id.topic_id) { 0 } else { ms })
            };
            let partitions: Vec<_> = ids
                .into_iter()
                .map(|id| Maintained { id, retention_time_ms: time_ms(id) })
                .collect();
            let is_paused = |it: &&Maintained| {
                !permit.is_complete(it.id) && self.node.partitions.led(it.id).is_some()
            };
            paused += partitions.iter().filter(is_paused).count() as u64;
            Command::Maintain { partitions, reply }
        };
        self.ask_in_turn(ask, |()| {}).await;
        self.node.monitor.retention_paused.store(paused, Ordering::Relaxed);
    }

    fn begin_traffic_windows(&self) {
        if !self.node.image().balancing().settings().is_enabled {
            let now_ms = self.node.clock.monotonic_ms();
            self.node.partitions.all().iter().for_each(|view| view.traffic.begin_window(now_ms));
        }
    }

    /// Writes a checkpoint, if anything became durable since the last one.
    async fn checkpoint(&self) {
        if self.flusher.take_progress() {
            self.write_checkpoint().await;
        }
    }

    pub async fn write_checkpoint(&self) {
        let mut summaries = Vec::new();
        self.data_dir.begin_checkpoints();
        let mut logs = self.node.partitions.not_open_checkpoints();
        let ask = |partitions, reply| Command::Checkpoints { partitions, reply };
        let note = |some: CheckpointBatch| {
            logs.extend(some.checkpoints);
            summaries.extend(some.summaries);
        };
        self.ask_in_turn(ask, note).await;
        let data_dir = Arc::clone(&self.data_dir);
        let write = move || {
            store_summaries(summaries);
            data_dir.write_checkpoints(&logs.into_iter().collect::<Vec<_>>())
        };
        let written = self.node.tasks.blocking().run("write checkpoints", write).await;
        if let Some(Err(error)) = written {
            // Nothing is lost: the next start reads more.
            tracing::warn!(%error, "the checkpoint file was not written");
        }
    }

    async fn delete_left_behind(&self) {
        let Some(now_ms) = self.node.confirmed_time_ms() else { return };
        let orphans = self.orphans.clone();
        let delete = move || orphans.delete_old(now_ms);
        let deleted = self.node.tasks.blocking().run("delete orphans", delete).await;
        if let Some(Err(error)) = deleted {
            tracing::warn!(%error, "what was left behind is not deleted");
        }
    }

    /// Sends a command for every partition to its shard, a few partitions at a time.
    async fn ask_in_turn<T>(
        &self,
        mut command: impl FnMut(Vec<TopicPartition>, oneshot::Sender<T>) -> Command,
        mut answer: impl FnMut(T),
    ) {
        let mut by_shard: BTreeMap<usize, Vec<TopicPartition>> = BTreeMap::new();
        for view in self.node.partitions.all() {
            by_shard.entry(view.shard.index).or_default().push(view.id);
        }
        for (index, mut partitions) in by_shard {
            // The registry has them in random order, and a simulation must be repeatable.
            partitions.sort_unstable();
            for some in partitions.chunks(PARTITIONS_PER_COMMAND) {
                let asked =
                    self.node.shards[index].ask(|reply| command(some.to_vec(), reply)).await;
                if let Ok(answered) = asked {
                    answer(answered);
                }
            }
        }
    }
}

fn interval(period: Duration) -> tokio::time::Interval {
    let mut interval = tokio::time::interval_at(Instant::now() + period, period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}

/// The free space of the data directory, for the disk watch.
pub fn space(data_dir: &DataDir<Disk>) -> io::Result<tidemark_runtime::disk::watch::DiskSpace> {
    let space = data_dir.space().map_err(io::Error::other)?;
    Ok(tidemark_runtime::disk::watch::DiskSpace {
        free_bytes: space.free_bytes,
        total_bytes: space.total_bytes,
    })
}
