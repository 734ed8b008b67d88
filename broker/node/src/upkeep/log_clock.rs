//! Supplies the time to the logs, so that cached batches are verified again once their last
//! verification has expired. Storage does not read a clock itself.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tidemark_runtime::{disk::SegmentFiles, memory::state::Share, tasks::Shutdown};
use tokio::time::{Instant, MissedTickBehavior, interval};

/// Each step costs an open file one more remembered range for its writer, and for each reader.
const STEP: Duration = Duration::from_secs(5);

/// Runs until shutdown. It also updates the metrics of the logs' `indexes`.
pub async fn run(files: SegmentFiles, indexes: Arc<Share>, shutdown: Shutdown) {
    let started = Instant::now();
    let mut ticks = interval(STEP);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    while shutdown.or_stop(ticks.tick()).await.is_some() {
        // Whole seconds, so that the timer's jitter does not delay an expiry by a step.
        files.set_time(started.elapsed().as_secs() * 1000);
        indexes.used_bytes.store(files.index_memory_bytes(), Relaxed);
        indexes.evictions.store(files.index_evictions(), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tidemark_protocol::{
        TopicId,
        batch::{Batch, BatchBuilder, Compression},
    };
    use tidemark_runtime::{disk::Log, tasks::Tasks};
    use tidemark_storage::{LogConfig, LogIdentity, ReadOutcome, Residency, disk::SimDisk};
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_batch_is_hot_for_at_most_thirty_seconds() {
        let files = SegmentFiles::new(SimDisk::new(1).into(), 1);
        let identity = LogIdentity { partition: (TopicId([7; 16]), 0).into() };
        let dir = Path::new("/orders/0");
        let mut log = Log::create(&files, dir, identity, LogConfig::default(), 1).unwrap();
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(0, None, Some(b"value"), &[]);
        let batch = Batch::parse(&mut builder.build().unwrap()).unwrap();
        Tasks::new(Shutdown::new()).spawn("log clock", run(files, Arc::default(), Shutdown::new()));

        sleep(Duration::from_secs(61)).await;
        log.append(&[batch], 0, 1).unwrap();
        let is_hot = || log.reader().read(0, 1, 1, Residency::Hot).unwrap() != ReadOutcome::Cold;
        sleep(Duration::from_secs(25)).await;
        assert!(is_hot());
        sleep(Duration::from_secs(5)).await;
        assert!(!is_hot());
    }
}
