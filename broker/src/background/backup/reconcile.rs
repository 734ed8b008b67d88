//! Makes the manifest agree with the log: in the records that both have, and in those that are deleted.

use tidemark_bucket::{Entry, Manifest, Retention};
use tidemark_protocol::{ErrorCode, Failure, Offset};
use tidemark_storage::EpochEnd;

use super::copier::{Step, Stop};
use crate::partitions::shard::Command;

impl Step<'_> {
    /// Removes from the manifest what this leader's log does not have, which is nothing unless an
    /// election has lost committed records. What is removed can still be restored by its time.
    pub(super) async fn reconcile(&self, next: &mut Manifest) -> Result<(), Stop> {
        let (view, bucket) = (self.view(), &self.context.handle.bucket);
        let local_start = view.reader.log_start_offset();
        let tiering = view.remote.tiering();
        // Records below the floor never change, and those below the local start cannot be compared.
        let trusted = tiering.floor.max(local_start);
        if self.copier.is_reconciled || tiering.is_importing || next.end <= trusted {
            return Ok(());
        }
        if self.common_end(&next.entries, trusted).await? == Some(next.end) {
            return Ok(());
        }
        if let Some(offset) = view.reader.damaged_from() {
            let message = format!(
                "the bucket has records that the log of {} lacks, and that log is damaged from \
                 offset {offset}; the backup is kept as it is until the damage is repaired",
                view.name()
            );
            return Err(Failure::new(ErrorCode::CorruptData, message).into());
        }
        let common = self.common_end(&bucket.entries(next).await?, trusted).await?;
        let common = common.unwrap_or(0).max(tiering.floor);
        tracing::warn!(
            partition = %view.name(), from = common, to = next.end,
            "the bucket has records that this leader's log lacks; they leave the backup, and \
             `tidemark topic restore --at` can still recover them"
        );
        let now_ms = self.writer.now_ms();
        if common > next.start {
            next.supersede(now_ms);
            next.truncate(bucket, common).await?;
        } else {
            next.start_over(trusted, now_ms);
        }
        Ok(())
    }

    /// The end of the last of these entries that the log agrees with. Two logs with a record of the
    /// same epoch at the same offset are equal up to there.
    async fn common_end(&self, entries: &[Entry], trusted: Offset) -> Result<Option<Offset>, Stop> {
        let (view, mut known) = (self.view(), None);
        let (partition, stable) = (view.id, view.last_stable_offset());
        for Entry { end, last_epoch: epoch, .. } in entries.iter().rev() {
            let (end, epoch) = (*end, *epoch);
            if end <= trusted {
                return Ok(Some(end));
            }
            if known.is_none_or(|(asked, _)| asked != epoch) {
                let ask = |reply| Command::EpochEnd { partition, epoch, reply };
                known = Some((epoch, view.shard.ask(ask).await?));
            }
            let has_it = |it: EpochEnd| it.epoch == epoch && it.end_offset >= end;
            if end <= stable && known.and_then(|(_, found)| found).is_some_and(has_it) {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    /// Raises the manifest's start to the log start, after applying retention to offloaded records.
    pub(super) async fn apply_deletions(&self, next: &mut Manifest) -> Result<(), Stop> {
        let view = self.view();
        let local_start = view.reader.log_start_offset();
        let is_offloaded = view.is_offloaded(local_start);
        let deleted_to = self.copier.lead(|it| it.deleted_to).ok_or(Stop::Outdated)?;
        let mut start = if is_offloaded { deleted_to } else { local_start };
        if is_offloaded && self.is_retention_due() {
            let config = &self.topic.config;
            let retention = Retention::new(config.retention_ms, config.retention_bytes);
            let (bucket, now_ms) = (&self.context.handle.bucket, self.context.node.clock.wall_ms());
            let expired =
                retention.last_expired(bucket, next, start.max(next.start), now_ms).await?;
            // Local retention takes over from the floor.
            start = start.max(expired.map_or(0, |it| it.end.min(view.remote.tiering().floor)));
        }
        next.raise_start(start, self.writer.now_ms());
        Ok(())
    }

    /// Applying a limit may cost a request, so it happens less often than steps do.
    pub(super) fn is_retention_due(&self) -> bool {
        let Self { context, copier, .. } = self;
        let interval = context.node.config.retention_interval.max(context.handle.timing.grace / 60);
        copier.retained_at.is_none_or(|at| at.elapsed() >= interval)
    }
}
