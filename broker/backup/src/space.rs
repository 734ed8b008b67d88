//! Asks the leaders of this broker's replicas to offload before its disk is full.

use std::time::Duration;

use tidemark_controller::{BrokerRun, ChangeTiering};
use tidemark_partitions::shard::Command;
use tidemark_protocol::Failure;
use tidemark_runtime::disk::watch::{DiskSpace, DiskState};
use tokio::time::sleep;

use crate::{Context, Warnings};

const INTERVAL: Duration = Duration::from_secs(1);
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(5);
/// A disk is short of space below this part of its size, or below twice its reserve.
const FREE_DIVISOR: u64 = 20;

pub(crate) async fn run(context: Context<'_>) {
    let mut warnings = Warnings::default();
    while context.node.config.roles.is_broker() {
        sleep(INTERVAL).await;
        if let Err(failure) = report(context).await
            && warnings.is_due()
        {
            tracing::warn!(%failure, "cannot tell the controller whether the disk is nearly full");
        }
    }
}

async fn report(Context { node, handle }: Context<'_>) -> Result<(), Failure> {
    let was_short = node.image().short_of_space().contains(&node.id);
    let DiskSpace { free_bytes, total_bytes } = node.disk_watch.space();
    let low = (total_bytes / FREE_DIVISOR).max(node.config.disk_reserve_bytes.saturating_mul(2));
    let enough = if was_short { low.saturating_add(low / 4) } else { low };
    let is_short =
        node.disk_watch.state() == DiskState::Full || (total_bytes > 0 && free_bytes < enough);
    if is_short {
        for shard in &node.shards {
            shard.send(Command::RollLarge { bytes: handle.bucket.object_bytes() }).await?;
        }
    }
    if is_short != was_short {
        let run = BrokerRun { broker_id: node.id, broker_epoch: node.registered_epoch().await? };
        let change = ChangeTiering::ShortOfSpace { run, is_short };
        let is_done = |image: &tidemark_controller::Image| {
            image.short_of_space().contains(&node.id) == is_short
        };
        node.change_tiering(change, is_done, CONTROLLER_TIMEOUT).await?;
        if is_short {
            let topics = if handle.offloads_when_full(&node.image()) { "all" } else { "tiered" };
            tracing::warn!(
                free_bytes,
                "the disk is nearly full: {topics} topics drop records that the bucket has; see \
                 `bucket_offload_when_full`"
            );
        }
    }
    Ok(())
}
