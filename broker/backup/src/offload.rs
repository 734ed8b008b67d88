//! Drops local records that the bucket has: by local retention, or because a disk is nearly full.
//!
//! The order is manifest, objects, producers, floor, disk. The controller accepts a floor only from the current
//! leader, so every later leader knows of each record that a replica may have dropped.

use std::{future::ready, ops::Range, time::Duration};

use futures_util::{
    FutureExt as _, StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use tidemark_bucket::{BucketError, Entry, Retention};
use tidemark_controller::{ChangeTiering, Image};
use tidemark_partitions::shard::{Command, Trim};
use tidemark_protocol::{BrokerId, ErrorCode, Failure, Offset, messages::BackupProgressRequest};
use tidemark_tiering::boundary::Settlement;
use tokio::time::Instant;

use crate::{
    copier::{Step, Stop},
    wrong_store,
};

const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(10);
/// Between two drops for a nearly full disk, so that the first can show in its free space.
const PRESSURE_INTERVAL: Duration = Duration::from_secs(2);
/// Objects that are read back at the same time.
const READS_IN_FLIGHT: usize = 4;

impl Step<'_> {
    pub(super) async fn offload(&mut self) -> Result<(), Stop> {
        let (partition, leader_epoch) = (self.view().id, self.copier.epoch);
        let is_pressed = self.is_short_of_space()
            && self.copier.relieved_at.is_none_or(|at| at.elapsed() >= PRESSURE_INTERVAL);
        if is_pressed {
            self.copier.relieved_at = Some(Instant::now());
        }
        if is_pressed || self.is_retention_due() {
            self.copier.retained_at = Some(Instant::now());
            if let Some(wanted) = self.last_to_drop(is_pressed).await?
                && self.prepare_deletions()
                && let Some(Entry { object, end, last_epoch, .. }) =
                    self.last_intact(wanted.end).await?
            {
                self.writer.confirm().await?;
                wrong_store::recheck(self.context).await?;
                self.require_shared(object).await?;
                self.upload_producers(end).await?;
                let floor = (end, last_epoch);
                let change = ChangeTiering::Offload { partition, leader_epoch, floor };
                self.submit(change, |image| image.tiering(partition).floor >= end).await?;
            }
        }
        self.drop_to_floor().await
    }

    /// Returns whether the floor may rise. Otherwise the next step tries again, after its commit.
    fn prepare_deletions(&mut self) -> bool {
        let is_prepared = self.copier.lead(|it| it.deletions.prepare_offload()) == Some(true);
        if !is_prepared {
            (self.copier.retained_at, self.copier.relieved_at) = (None, None);
            self.copier.has_more = true;
        }
        is_prepared
    }

    /// Makes the floor agree with the local start, which after a forced recovery it may not. Until it
    /// does, the manifest must not change.
    pub(super) async fn settle_local_start(&self) -> Result<(), Stop> {
        let (view, manifest) = (self.view(), self.writer.manifest());
        let (partition, leader_epoch) = (view.id, self.copier.epoch);
        let ((start, below), floor) = (view.below(), view.remote.tiering().floor);
        match below.settlement(start, floor, manifest.start..manifest.end) {
            None => Ok(()),
            Some(Settlement::RaiseFloor) => {
                let entries = self.context.handle.bucket.entries_from(manifest, start - 1).await?;
                let floor = (start, entries.first().map_or(0, |last| last.last_epoch));
                let change = ChangeTiering::Offload { partition, leader_epoch, floor };
                self.submit(change, |image| image.tiering(partition).floor >= start).await
            }
            Some(Settlement::RecordDeletion) => {
                let trim = Trim::before(Some(start));
                view.shard.ask(|reply| Command::Trim { partition, trim, reply }).await??;
                Ok(())
            }
            Some(Settlement::AskOperator { from }) => {
                let trim = format!(
                    "tidemark topic trim {} --partition {}",
                    view.topic, partition.partition
                );
                let message = format!(
                    "the forced recovery has left it unclear whether offsets {from} to {} were deleted or \
                     offloaded, so they are not served and the backup waits: delete them with `{trim} \
                     --before {start}`, or keep them with `{trim} --before {from} --keep-offloaded`",
                    start - 1
                );
                Err(Failure::new(ErrorCode::NotReady, message).into())
            }
        }
    }

    /// Whether a running broker with a replica of this partition has asked for space, and may get it.
    pub(super) fn is_short_of_space(&self) -> bool {
        let short = self.image.short_of_space();
        self.config.may_offload
            && self.has_consent()
            && self.running_replicas().any(|it| short.contains(&it))
    }

    /// Whether a setting allows offloading beyond the local retention.
    fn has_consent(&self) -> bool {
        self.config.is_tiered || self.context.handle.offloads_when_full(self.image)
    }

    fn running_replicas(&self) -> impl Iterator<Item = BrokerId> {
        let replicas = self.image.partition(self.view().id).map_or(&[][..], |it| &it.replicas);
        replicas.iter().copied().filter(|id| self.image.broker(*id).is_some_and(|it| !it.fenced))
    }

    /// The first offset that the disks have not been told to drop.
    fn first_kept(&self) -> Offset {
        self.view().reader.log_start_offset().max(self.view().remote.tiering().floor)
    }

    /// The entries of the manifest pages that hold these offsets. A page is downloaded only when it is reached,
    /// so that the time of a step does not grow with the number of objects that wait to be offloaded.
    fn entries(&self, offsets: Range<Offset>) -> BoxStream<'_, Result<Entry, BucketError>> {
        let (bucket, manifest) = (&self.context.handle.bucket, self.writer.manifest());
        let page = move |from| async move {
            if from >= offsets.end {
                return Ok::<_, BucketError>(None);
            }
            let entries = bucket.entries_from(manifest, from).await?;
            let end = entries.last().map(|last| last.end);
            Ok(end.map(|end| (stream::iter(entries).map(Ok), end)))
        };
        stream::try_unfold(offsets.start, page).try_flatten().boxed()
    }

    /// The last entry up to `end` whose object can be read back intact, like all before it.
    async fn last_intact(&mut self, end: Offset) -> Result<Option<Entry>, Stop> {
        let this = &*self;
        let is_damaged = |it: &Entry| this.copier.lead(|led| led.damaged.contains_key(&it.base));
        let is_wanted = |it: &Entry| ready(Ok(it.end <= end && is_damaged(it) == Some(false)));
        let entries = this.entries(this.first_kept()..end).try_take_while(is_wanted);
        let read = |entry: Entry| async move { Ok((this.read(&entry).await, entry)) }.boxed();
        let mut reading = entries.map_ok(read).try_buffered(READS_IN_FLIGHT).boxed();
        let (mut last, mut damage, mut is_late) = (None, None, false);
        while let Some((outcome, entry)) = reading.try_next().await?.filter(|_| !is_late) {
            match outcome {
                Ok(()) => last = Some(entry),
                Err(error) if error.is_damage() => {
                    damage = Some((entry, error));
                    break;
                }
                Err(error) => return Err(error.into()),
            }
            is_late = Instant::now() >= this.deadline;
        }
        drop(reading);
        if let Some((entry, error)) = damage {
            self.note_damage(&entry, &error);
        } else if is_late {
            (self.copier.retained_at, self.copier.has_more) = (None, true);
        }
        Ok(last)
    }

    /// The other running replicas, or else one other broker: this leader's own store may be the wrong one.
    fn witnesses(&self) -> Result<Vec<BrokerId>, Failure> {
        let own = self.context.node.id;
        let replicas: Vec<_> = self.running_replicas().filter(|id| *id != own).collect();
        if !replicas.is_empty() || self.image.brokers().len() <= 1 {
            return Ok(replicas);
        }
        let other = self.image.brokers().find(|it| it.id != own && !it.fenced);
        let message = "no records are offloaded until another broker runs and sees them";
        other.map(|it| vec![it.id]).ok_or_else(|| Failure::new(ErrorCode::NotReady, message))
    }

    /// Fails unless every running replica finds this data object in its bucket. A replica that
    /// does not could not serve the records after a failover.
    async fn require_shared(&self, object: String) -> Result<(), Stop> {
        let (node, handle) = (self.context.node, self.context.handle);
        let mut request = BackupProgressRequest::default();
        // Data objects have unique names. A separate store could have a manifest of the same name.
        request.object = object;
        let witnesses = self.witnesses()?;
        if witnesses.is_empty() {
            wrong_store::check(self.context).await.map_err(|error| {
                Failure::new(ErrorCode::NotReady, format!("no records are offloaded: {error}"))
            })?;
        }
        for id in witnesses {
            let seen_at = handle.state().shared_at.get(&id).copied();
            if seen_at.is_some_and(|at| node.clock.since(at) < handle.timing.commit) {
                continue;
            }
            let why = match node.control.peers().call(id, &request, CONTROLLER_TIMEOUT).await {
                Ok(response) if !response.sees_object => {
                    "all nodes need the same `bucket_url`, and a directory must be shared"
                        .to_owned()
                }
                Err(failure) => failure.message,
                Ok(_) => {
                    handle.state().shared_at.insert(id, node.clock.now());
                    continue;
                }
            };
            let message =
                format!("no records are offloaded, because broker {id} does not see them: {why}");
            return Err(Failure::new(ErrorCode::NotReady, message).into());
        }
        Ok(())
    }

    async fn last_to_drop(&self, is_pressed: bool) -> Result<Option<Entry>, Stop> {
        let (view, manifest) = (self.view(), self.writer.manifest());
        let (bucket, now_ms) = (&self.context.handle.bucket, self.context.node.clock.wall_ms());
        let from = self.first_kept();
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
        if !self.config.may_offload
            || view.remote.tiering().is_importing
            || view.junction(manifest).is_err()
            || retention == Retention::default()
        {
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

    /// Tells the controller when no record is only in the bucket any more. `is_uploaded`: the backup has
    /// been brought up to date, which an import needs.
    pub(super) async fn end_tiering(&self, is_uploaded: bool) -> Result<(), Stop> {
        let (partition, leader_epoch) = (self.view().id, self.copier.epoch);
        let tiering = self.view().remote.tiering();
        let is_deleted = tiering.is_remote && self.writer.manifest().start >= tiering.floor;
        if is_deleted || (tiering.is_importing && is_uploaded) {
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
