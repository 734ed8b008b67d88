//! Makes the manifest agree with the log: in the records that both have, and in those that are deleted.

use std::ops::Range;

use tidemark_bucket::{Entry, Manifest, Moment, Retention};
use tidemark_controller::settings::TopicDurability;
use tidemark_node::bucket::millis;
use tidemark_partitions::shard::Command;
use tidemark_protocol::{ErrorCode, Failure, Offset, batch::BatchHeader};
use tidemark_storage::{EpochEnd, ReadOutcome, Residency};
use tidemark_tiering::deletions::Deletion;

use crate::copier::{Step, Stop};

impl Step<'_> {
    /// Removes from the manifest what this leader's log does not have, which is nothing unless an
    /// election has lost committed records. What is removed can still be restored by its time.
    pub(super) async fn reconcile(&self, next: &mut Manifest) -> Result<(), Stop> {
        if self.copier.is_reconciled {
            return Ok(());
        }
        let (view, now) = (self.view(), self.now());
        let local_start = view.reader.log_start_offset();
        if let Some(common) = self.lost_from(next).await? {
            tracing::warn!(
                partition = %view.name(), from = common, to = next.end,
                "the bucket has records that this leader's log lacks; they leave the backup, and \
                 `tidemark topic restore --at` can still recover them"
            );
            if common > next.start {
                next.supersede(now);
                next.truncate(&self.context.handle.bucket, common).await?;
            } else {
                next.start_over(view.remote.tiering().floor.max(local_start), now);
            }
        }
        if let Some(start) = view.start().deleted_below.filter(|start| *start > next.start) {
            // An earlier leader has deleted them, and when is not known here.
            self.copier.lead(|it| {
                if it.deletions.pending().last().is_none_or(|last| last.start < start) {
                    it.note_deletion(Deletion { start, at_ms: now.wall_ms, is_trim: true });
                }
            });
        }
        Ok(())
    }

    /// The offset from which the manifest has records that the log lacks. Fails unless the cluster has
    /// accepted their loss.
    pub(super) async fn lost_from(&self, manifest: &Manifest) -> Result<Option<Offset>, Stop> {
        let (view, bucket) = (self.view(), &self.context.handle.bucket);
        let tiering = view.remote.tiering();
        // Records below the floor never change, and those below the local start cannot be compared.
        let trusted = tiering.floor.max(view.reader.log_start_offset());
        // Damage may hide the marker of a transaction, and only a reconciled backup can repair that.
        let hides_markers = view.reader.damaged_from().is_some() && !self.may_have_lost(manifest);
        let compared =
            trusted..if hides_markers { view.high_watermark() } else { view.last_stable_offset() };
        if tiering.is_importing
            || manifest.end <= trusted
            || self.common_end(&manifest.entries, &compared).await? == Some(manifest.end)
        {
            return Ok(None);
        }
        if let Some(offset) = view.reader.damaged_from() {
            let message = format!(
                "the bucket has records that the log of {} lacks, and that log is damaged from \
                 offset {offset}; the backup is kept as it is until the damage is repaired",
                view.name()
            );
            return Err(Failure::new(ErrorCode::CorruptData, message).into());
        }
        if !self.may_have_lost(manifest) {
            let evidence = format!(
                "the bucket has records up to offset {} that the log lacks, and no unclean election \
                 explains that",
                manifest.end
            );
            return Err(self.copier.outdated(&evidence));
        }
        let common = self.common_end(&bucket.entries(manifest).await?, &compared).await?;
        Ok(Some(common.unwrap_or(0).max(tiering.floor)))
    }

    /// Whether committed records of the manifest may have been given up since they were written.
    fn may_have_lost(&self, manifest: &Manifest) -> bool {
        let Self { image, topic, .. } = self;
        let Some(last) = manifest.entries.last() else { return true };
        image.loss_epoch(self.view().id).is_some_and(|epoch| epoch > last.last_epoch)
            || topic.config.durability == TopicDurability::Memory
            || image.mirror_state(topic.id).is_some()
    }

    /// The end of the last of these entries that the log agrees with. Two logs with a record of the
    /// same epoch at the same offset are equal up to there.
    async fn common_end(
        &self,
        entries: &[Entry],
        compared: &Range<Offset>,
    ) -> Result<Option<Offset>, Stop> {
        let (view, partition, mut known) = (self.view(), self.view().id, None);
        for entry in entries.iter().rev() {
            let (end, epoch) = (entry.end, entry.last_epoch);
            if end <= compared.start {
                return Ok(Some(end));
            }
            if known.is_none_or(|(asked, _)| asked != epoch) {
                let ask = |reply| Command::EpochEnd { partition, epoch, reply };
                known = Some((epoch, view.shard.ask(ask).await?));
            }
            let has_it = |it: EpochEnd| it.epoch == epoch && it.end_offset >= end;
            if end <= compared.end
                && known.and_then(|(_, found)| found).is_some_and(has_it)
                && self.has_last_batch(entry).await?
            {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    /// Whether the log has the entry's last batch, as far as it can be read.
    async fn has_last_batch(&self, entry: &Entry) -> Result<bool, Failure> {
        let (reader, last) = (self.view().reader.clone(), entry.end - 1);
        let reading = move || match reader.read(last, Offset::MAX, 1, Residency::Any) {
            Ok(ReadOutcome::Batches { bytes, .. }) => BatchHeader::parse(&bytes).ok(),
            _ => None,
        };
        let header = self.context.node.cold_reads.run(reading).await?;
        Ok(header.is_none_or(|header| header.base_offset > last || entry.may_end_with(&header)))
    }

    /// Whether deletions should reach the manifest now. Otherwise they wait for the next upload.
    pub(super) fn is_deletion_due(&self) -> bool {
        let Self { context, copier, .. } = self;
        let old_ms = context.node.clock.wall_ms() - millis(context.handle.timing.upload);
        let asked = context.handle.state().copy_asked.map(|at| context.node.clock.since(at));
        let asked_ms = asked.map_or(0, |ago| context.node.clock.wall_ms() + 1 - millis(ago));
        let is_due = copier.lead(|it| {
            let first = it.deletions.pending().first();
            it.deletions.is_awaited()
                || first.is_some_and(|first| first.at_ms <= old_ms.max(asked_ms))
        });
        // Readers get the start of offloaded records from the manifest.
        is_due == Some(true) || !copier.is_reconciled || self.view().remote.tiering().is_remote
    }

    /// Raises the manifest's start to the log start, after applying retention to offloaded records.
    pub(super) async fn apply_deletions(&self, next: &mut Manifest) -> Result<(), Stop> {
        if *next == **self.writer.manifest() && !self.is_deletion_due() {
            return Ok(());
        }
        let (view, now) = (self.view(), self.now());
        let deletions =
            self.copier.lead(|it| it.deletions.pending().to_vec()).ok_or(Stop::Outdated)?;
        for Deletion { start, at_ms, is_trim } in deletions {
            next.delete_below(start.min(next.end), Moment::new(now.store_ms, at_ms), is_trim);
        }
        if view.remote_end().is_some()
            && self.is_retention_due()
            && let Some(now_ms) = self.context.node.retention_permit().of(view.id)
        {
            let config = &self.topic.config;
            let retention = Retention::new(config.retention_ms, config.retention_bytes);
            let (bucket, now_ms) = (&self.context.handle.bucket, now_ms.cast_signed());
            let expired = match retention.last_expired(bucket, next, next.start, now_ms).await {
                // Retention passes a lost manifest page when all of it has expired.
                Err(error) if error.is_damage() => None,
                expired => expired?,
            };
            // Local retention takes over from the floor.
            let start = expired.map_or(0, |it| it.end.min(view.remote.tiering().floor));
            next.delete_below(start, now, false);
        }
        Ok(())
    }

    /// Applying a limit may cost a request, so it happens less often than steps do.
    pub(super) fn is_retention_due(&self) -> bool {
        let Self { context, copier, .. } = self;
        let interval = context.node.config.retention_interval.max(context.handle.timing.grace / 60);
        copier.retained_at.is_none_or(|at| at.elapsed() >= interval)
    }
}
