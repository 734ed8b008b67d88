//! Drops local records that the bucket has: by local retention, or because a disk is nearly full.
//!
//! The order is manifest, floor, disk. The controller accepts a floor only from the current leader, so
//! every later leader knows of each record that a replica may have dropped.

use std::time::Duration;

use tidemark_bucket::{Entry, Retention};
use tidemark_controller::{ChangeTiering, Image};
use tokio::time::Instant;

use super::copier::{Step, Stop};
use crate::partitions::shard::Command;

const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(10);
/// Between two drops for a nearly full disk, so that the first can show in its free space.
const PRESSURE_INTERVAL: Duration = Duration::from_secs(2);

impl Step<'_> {
    pub(super) async fn offload(&mut self) -> Result<(), Stop> {
        let (partition, leader_epoch) = (self.view().id, self.copier.epoch);
        let is_pressed = self.is_short_of_space()
            && self.copier.retained_at.is_none_or(|at| at.elapsed() >= PRESSURE_INTERVAL);
        if is_pressed || self.is_retention_due() {
            self.copier.retained_at = Some(Instant::now());
            if let Some(Entry { end, last_epoch, .. }) = self.last_to_drop(is_pressed).await? {
                self.writer.confirm().await?;
                let floor = (end, last_epoch);
                let change = ChangeTiering::Offload { partition, leader_epoch, floor };
                self.submit(change, |image| image.tiering(partition).floor >= end).await?;
            }
        }
        self.drop_to_floor().await
    }

    /// Whether a running broker with a replica of this partition has asked for space.
    pub(super) fn is_short_of_space(&self) -> bool {
        let (image, short) = (self.image, self.image.short_of_space());
        let is_short = |id| short.contains(id) && image.broker(*id).is_some_and(|it| !it.fenced);
        let replicas = image.partition(self.view().id).map_or(&[][..], |it| &it.replicas);
        self.config.may_offload && replicas.iter().any(is_short)
    }

    async fn last_to_drop(&self, is_pressed: bool) -> Result<Option<Entry>, Stop> {
        let (view, manifest) = (self.view(), self.writer.manifest());
        let (bucket, now_ms) = (&self.context.handle.bucket, self.context.node.clock.wall_ms());
        let tiering = view.remote.tiering();
        let from = view.reader.log_start_offset().max(tiering.floor);
        let mut retention =
            Retention::new(self.config.local_retention_ms, self.config.local_retention_bytes);
        if is_pressed {
            // A quarter at a time, or all if that is less than an object.
            let copied =
                manifest.spans().filter(|it| it.end > from).map(|it| it.bytes).sum::<u64>();
            let local = copied.min(view.reader.size_bytes());
            let kept = (local - local / 4).min(local.saturating_sub(bucket.object_bytes()));
            retention.bytes = Some(retention.bytes.map_or(kept, |bytes| bytes.min(kept)));
        }
        if retention == Retention::default() || !self.config.may_offload || tiering.is_importing {
            return Ok(None);
        }
        let last = retention.last_expired(bucket, manifest, from, now_ms).await?;
        // Followers have other segments, so under pressure it need not free one here.
        Ok(last.filter(|last| is_pressed || view.reader.has_segment_below(last.end)))
    }

    /// Also completes the drop of an earlier leader.
    async fn drop_to_floor(&self) -> Result<(), Stop> {
        let view = self.view();
        let floor = view.remote.tiering().floor;
        if view.remote_end().is_some_and(|start| start < floor)
            && self.writer.manifest().end >= floor
        {
            view.shard.ask(|reply| Command::Offload { partition: view.id, reply }).await??;
        }
        Ok(())
    }

    /// Tells the controller when no record is only in the bucket any more.
    pub(super) async fn end_tiering(&self) -> Result<(), Stop> {
        let (partition, leader_epoch) = (self.view().id, self.copier.epoch);
        let tiering = self.view().remote.tiering();
        let is_deleted = tiering.is_remote && self.writer.manifest().start >= tiering.floor;
        if is_deleted || tiering.is_importing {
            self.drop_to_floor().await?;
            let change = ChangeTiering::Local { partition, leader_epoch, floor: tiering.floor };
            self.submit(change, |image| image.tiering(partition) != tiering).await?;
        }
        Ok(())
    }

    async fn submit(
        &self,
        change: ChangeTiering,
        is_done: impl Fn(&Image) -> bool,
    ) -> Result<(), Stop> {
        let (node, view) = (self.context.node, self.view());
        node.change_tiering(change, is_done, CONTROLLER_TIMEOUT).await?;
        let image = node.image();
        view.remote.set_tiering(image.metadata_index(), image.tiering(view.id));
        Ok(())
    }
}
