//! Compacts logs by key, one at a time in each [`Lane`], which bounds its cores and disk streams.
//! Storage decides when and what to compact; the shard only begins the job and installs its result.

use std::{any::Any, sync::Arc};

use futures_util::FutureExt;
use tidemark_partitions::shard::Command;
use tidemark_protocol::{TopicPartition, is_internal_topic};
use tidemark_runtime::{
    disk::watch::DiskState,
    long_scan::long_scan,
    sandbox::{Compacted, Report},
    tasks::{BlockingWork, Shutdown, simulate_long_work},
};
use tokio::{
    runtime::Handle,
    time::{Instant, MissedTickBehavior},
};

use crate::Node;

/// What a key takes in the table of a pass.
const KEY_BYTES: usize = 19;

/// Topics that are compacted one after the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    Users,
    /// A new coordinator reads its whole log, so these must not wait for a large topic.
    Internal,
}

impl Lane {
    fn of(topic: &str) -> Self {
        if is_internal_topic(topic) { Self::Internal } else { Self::Users }
    }

    fn table_bytes(self, pool_bytes: usize) -> usize {
        match self {
            Self::Users => pool_bytes,
            Self::Internal => pool_bytes / 5,
        }
    }
}

/// Compacts every `retention_interval`, until shutdown.
pub async fn run(node: Arc<Node>, lane: Lane, shutdown: Shutdown) {
    let period = node.config.retention_interval;
    let mut rounds = tokio::time::interval_at(Instant::now() + period, period);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while shutdown.or_stop(rounds.tick()).await.is_some() {
        for partition in compacted(&node, lane) {
            // Compaction writes new segments before it deletes old ones, so it needs free space.
            if shutdown.has_started() || node.disk_watch.state() != DiskState::Ok {
                break;
            }
            compact(&node, lane, partition).await;
        }
    }
}

/// The partitions here whose topics are compacted.
fn compacted(node: &Node, lane: Lane) -> Vec<TopicPartition> {
    let image = node.image();
    let topics = image
        .topics_by_id()
        .filter(|topic| topic.config.cleanup_policy.compact && Lane::of(&topic.name) == lane);
    let mut topics: Vec<_> = long_scan(image.topic_count(), || topics.collect());
    topics.sort_unstable_by_key(|topic| &topic.name);
    let ids = topics.into_iter().flat_map(|topic| {
        let topic_id = topic.id;
        (0..topic.partition_count()).map(move |partition| TopicPartition { topic_id, partition })
    });
    ids.collect()
}

async fn compact(node: &Node, lane: Lane, partition: TopicPartition) {
    let Some(view) = node.partitions.get(partition) else { return };
    if !node.retention_permit().is_complete(partition)
        || node.image().may_have_own_records(partition)
    {
        return;
    }
    let begun = view.shard.ask(|reply| Command::BeginCompaction { partition, reply }).await;
    let Ok(Some(job)) = begun else { return };
    let was_intact = view.reader.damaged_from().is_none();
    let pool = &node.memory.compaction;
    let table = pool.charge(lane.table_bytes(pool.capacity_bytes()));
    let job = job.with_keys_max(table.bytes() / KEY_BYTES);
    let (tasks, memory, runtime) =
        (node.tasks.clone(), Arc::clone(&node.memory), Handle::current());
    let rewrite = move || {
        let _table = table;
        let reserve = || -> Box<dyn Any> {
            let mut claim = memory.claim_decompression();
            // In the simulator it is granted at once.
            Box::new((&mut claim).now_or_never().unwrap_or_else(|| runtime.block_on(claim)))
        };
        let rewritten = |end| tasks.report(Report::Compacted(Compacted::Rewritten(partition, end)));
        job.run_reserving(&reserve).inspect(|done| rewritten(done.cleaned_end()))
    };
    let outcome = match node.tasks.blocking() {
        BlockingWork::OnThreads => node.memory.run_large(&node.tasks, rewrite).await,
        BlockingWork::Inline => Some(simulate_long_work(rewrite).await),
    };
    let Some(outcome) = outcome else { return };
    let done = match outcome {
        Ok(done) => done,
        Err(error) => {
            if was_intact && view.reader.damaged_from().is_some() {
                node.metrics.disk().checksum_failed();
                node.tasks.report(Report::Happened("corruption found by compaction"));
            }
            tracing::warn!(topic = %view.topic, %partition, %error, "compaction failed; the log is unchanged");
            return;
        }
    };
    // An error means that the broker is stopping. The log is unchanged.
    if view.shard.send(Command::InstallCompaction { partition, done }).await.is_ok() {
        node.tasks.report(Report::Compacted(Compacted::Installed(partition)));
    }
}
