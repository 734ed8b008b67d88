//! Keeps the producers of offloaded records in the bucket, for a replica that has lost its own copy.
//!
//! Invariants:
//! - Before a floor rises, the bucket has the producers below it, if there are any.
//! - A replica that may lack some stores no snapshot, passes none on, and as a leader appends no batch that
//!   could repeat an offloaded one.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use tidemark_bucket::{BucketError, layout, producers};
use tidemark_partitions::{
    producers::has_producers,
    shard::{Command, OffloadedProducers},
    view::PartitionView,
};
use tidemark_protocol::{ErrorCode, Failure, Offset};
use tokio::{sync::Notify, time::sleep};

use crate::{
    Context, Warnings,
    copier::{Step, Stop},
};

/// So few that `join_all` polls them in a fixed order, which keeps a simulated run repeatable.
const LOADS_IN_FLIGHT: usize = 8;
const PAUSE_MIN: Duration = Duration::from_millis(500);

impl Step<'_> {
    pub(super) async fn upload_producers(&self, floor: Offset) -> Result<(), Stop> {
        let (view, partition) = (self.view(), self.view().id);
        let below = |reply| Command::ProducersBelow { partition, start: floor, reply };
        let batch = view.shard.ask(below).await?.ok_or(Stop::Outdated)?;
        if batch.is_empty() {
            let message = "no more records are offloaded until their producers have been loaded";
            return Err(Failure::new(ErrorCode::NotReady, message).into());
        }
        if has_producers(batch.clone()) {
            let (bucket, dir) = (&self.context.handle.bucket, self.writer.dir());
            producers::store(bucket, dir, self.copier.epoch, floor, batch).await?;
        }
        Ok(())
    }
}

/// Gives replicas of any role the producers that they lack, whenever `is_needed` is notified.
pub(crate) async fn run(context: Context<'_>, is_needed: &Notify) {
    let mut warnings = Warnings::default();
    loop {
        is_needed.notified().await;
        let mut views = context.node.partitions.all();
        views.retain(|view| view.lacks_producers());
        // Producers wait only for leaders.
        views.sort_unstable_by_key(|view| (view.leader_epoch(None).is_err(), view.id));
        let mut failure = None;
        for some in views.chunks(LOADS_IN_FLIGHT) {
            let outcomes = join_all(some.iter().map(|view| load(context, view))).await;
            failure = failure.or(outcomes.into_iter().find_map(Result::err));
        }
        if let Some(failure) = failure {
            if warnings.is_due() {
                tracing::warn!(%failure, "cannot load the producers of offloaded records; retrying");
            }
            sleep(context.handle.timing.commit.max(PAUSE_MIN)).await;
        }
    }
}

async fn load(
    Context { node, handle }: Context<'_>,
    view: &Arc<PartitionView>,
) -> Result<(), Failure> {
    let (partition, start) = (view.id, view.reader.log_start_offset());
    let dir = layout::partition(&node.cluster_id, partition);
    let snapshot = match producers::load(&handle.bucket, &dir, start).await {
        Err(error @ BucketError::Corrupt { .. }) => {
            let consequence = "the retry of an offloaded batch may be stored twice";
            tracing::error!(partition = %view.name(), %error, "{consequence}");
            None
        }
        outcome => outcome?,
    };
    let producers = OffloadedProducers { start, snapshot }.into();
    view.shard.ask(|reply| Command::AdoptProducers { partition, producers, reply }).await
}
