//! Copies compacted logs.
//!
//! Compaction removes a record because of a later one, so an upload counts only as a whole. It is made
//! from an extract, which later compactions do not change, and may take many steps.

use std::{ops::Range, sync::Arc};

use tidemark_bucket::{Entry, Manifest, Mark};
use tidemark_node::bucket::millis;
use tidemark_partitions::{remote::Extract, view::PartitionView};
use tidemark_protocol::{Offset, TimestampMs};

use crate::{
    copier::{Step, Stop},
    upload::Upload,
};

/// A backup is replaced at most this often within `bucket_keep_deleted`, unless it has to be. A manifest
/// can keep twice as many.
const REWRITES_MAX: u32 = 128;

/// The uploads of one partition that are in progress.
#[derive(Debug, Default)]
pub(super) struct Jobs {
    /// Continues the backup.
    append: Option<Job>,
    /// Replaces it, up to its own end. Appends go on meanwhile.
    rewrite: Option<Job>,
    pub(super) wants_rewrite: bool,
    /// Whether the backup cannot be continued, only replaced.
    is_broken: bool,
}

#[derive(Debug)]
struct Job {
    extract: Extract,
    offsets: Range<Offset>,
    /// The end of the manifest when it began.
    follows: Offset,
    /// The decided end when the extract was read, and the time.
    decided: (Offset, TimestampMs),
    since_ms: TimestampMs,
    compaction_mark: u64,
    entries: Vec<Entry>,
}

impl Jobs {
    /// The objects that are uploaded, and not committed yet.
    pub(super) fn uploaded(&self) -> Vec<&Entry> {
        self.append.iter().chain(&self.rewrite).flat_map(|job| &job.entries).collect()
    }

    pub(super) fn forgo_rewrite(&mut self) {
        *self = Self { append: self.append.take(), ..Self::default() };
    }

    /// Drops those whose files compaction may have deleted.
    pub(super) fn drop_compacted(&mut self, view: &PartitionView) {
        for job in [&mut self.append, &mut self.rewrite] {
            job.take_if(|job| view.remote.compaction_mark() != Some(job.compaction_mark));
        }
    }
}

impl Job {
    fn uploaded_end(&self) -> Offset {
        self.entries.last().map_or(self.offsets.start, |last| last.end)
    }

    fn into_entries(mut self) -> Vec<Entry> {
        for entry in self.entries.iter_mut().filter(|entry| entry.base < self.extract.holes_end) {
            entry.compacted_to = self.decided.0;
        }
        self.entries
    }
}

impl Step<'_> {
    pub(super) async fn upload_compacted(
        &mut self,
        next: &mut Manifest,
        is_due: bool,
    ) -> Result<(), Stop> {
        self.copier.jobs.append.take_if(|job| job.follows != next.end);
        let (is_importing, decided) = (self.view().remote.tiering().is_importing, self.decided());
        let jobs = &self.copier.jobs;
        if is_due && decided > next.end && jobs.append.is_none() && !jobs.is_broken && !is_importing
        {
            self.begin_append(next).await?;
        }
        if let Some(mut job) = self.copier.jobs.append.take() {
            let outcome = self.advance(&mut job).await;
            if job.uploaded_end() < job.offsets.end {
                self.copier.jobs.append = Some(job);
                return outcome;
            }
            self.append(next, job.into_entries());
        }
        if self.view().is_offloaded() {
            return Ok(());
        }
        let is_worthwhile = self.is_housekeeping && self.is_rewrite_due(next);
        let jobs = &mut self.copier.jobs;
        jobs.is_broken |= is_importing;
        jobs.wants_rewrite |= is_worthwhile;
        if jobs.rewrite.is_none() && (jobs.is_broken || jobs.wants_rewrite) {
            let end = if jobs.is_broken { decided } else { next.end };
            let start = self.view().reader.log_start_offset();
            self.copier.jobs.rewrite = Some(self.extract(start..end.max(start), next, 0).await?);
        }
        let Some(mut job) = self.copier.jobs.rewrite.take() else { return Ok(()) };
        let outcome = self.advance(&mut job).await;
        let is_covered = self.copier.jobs.is_broken || next.end >= job.decided.0;
        if job.uploaded_end() < job.offsets.end || !is_covered {
            self.copier.jobs.rewrite = Some(job);
            return outcome;
        }
        self.finish_rewrite(next, job).await
    }

    /// Whether the backup has twice the size of the log, or has records that were compacted long ago.
    fn is_rewrite_due(&self, manifest: &Manifest) -> bool {
        let (log, backup) = (self.view().reader.size_bytes(), manifest.size_bytes());
        let live = manifest.spans().find(|span| span.end > manifest.start);
        let age_ms = live.map_or(0, |first| self.writer.now_ms() - first.copied_ms);
        let keep_deleted = self.context.handle.timing.keep_deleted;
        (backup >= 2 * log && backup > 0 && age_ms >= millis(keep_deleted / REWRITES_MAX))
            || (backup > log && age_ms >= millis(keep_deleted))
    }

    async fn begin_append(&mut self, next: &Manifest) -> Result<(), Stop> {
        let mut base_min = self.copier.jobs.rewrite.as_ref().map_or(0, |job| job.offsets.end);
        let job = loop {
            let reopened = self.reopened(next, base_min);
            let base = reopened.first().map_or(next.end, |first| first.base);
            let job = self.extract(base..self.decided(), next, self.since_ms(&reopened)).await?;
            // A restore to an earlier time needs the records as they were first copied.
            if base == next.end || job.extract.holes_end <= base {
                break job;
            }
            base_min = job.extract.holes_end;
        };
        // A tombstone that was never copied is gone, and the bucket has the value that it deleted.
        if self.view().reader.removals_end() > next.end && !next.entries.is_empty() {
            (self.copier.jobs.is_broken, self.copier.jobs.rewrite) = (true, None);
        } else {
            self.copier.jobs.append = Some(job);
        }
        Ok(())
    }

    /// Reads these offsets with no compaction in between, as far as the log has them.
    async fn extract(
        &self,
        offsets: Range<Offset>,
        manifest: &Manifest,
        since_ms: TimestampMs,
    ) -> Result<Job, Stop> {
        let (node, view) = (self.context.node, Arc::clone(self.view()));
        let compaction_mark = view.remote.compaction_mark().ok_or(Stop::Outdated)?;
        let start = view.reader.log_start_offset().clamp(offsets.start, offsets.end);
        let (wanted, part_bytes, metrics) =
            (start..offsets.end, self.context.handle.link.part_bytes(), node.metrics.clone());
        // Compaction goes by the same offset, so none that is installed has seen later records.
        let decided = (view.last_stable_offset(), self.now().wall_ms);
        let reading = move || Extract::read(&view, wanted, part_bytes, |_, _| false, &metrics);
        let extract = node.tasks.blocking().run("read for the bucket", reading).await;
        let extract = extract.ok_or(Stop::Outdated)??;
        let is_whole = extract.end().unwrap_or(start) == offsets.end;
        if !is_whole || self.view().remote.compaction_mark() != Some(compaction_mark) {
            return Err(Stop::Outdated);
        }
        let (follows, entries) = (manifest.end, Vec::new());
        Ok(Job { extract, offsets, follows, decided, since_ms, compaction_mark, entries })
    }

    async fn advance(&mut self, job: &mut Job) -> Result<(), Stop> {
        let upload = Upload {
            offsets: job.uploaded_end()..job.offsets.end,
            extract: Some(&job.extract),
            may_skip: job.follows..job.offsets.end,
            since_ms: job.since_ms,
        };
        let mut entries = Vec::new();
        let outcome = self.copy(&upload, &mut entries).await;
        job.entries.append(&mut entries);
        job.extract.forget_below(job.uploaded_end());
        self.copier.has_more |= job.uploaded_end() < job.offsets.end && outcome.is_ok();
        outcome
    }

    /// Replaces the entries below the job's end, and keeps the manifest from before for restores.
    async fn finish_rewrite(&mut self, next: &mut Manifest, job: Job) -> Result<(), Stop> {
        let Range { start, end } = job.offsets;
        let mut later: Vec<Entry> = Vec::new();
        while !self.copier.jobs.is_broken
            && let from = later.last().map_or(end, |last| last.end)
            && from < next.end
        {
            match self.context.handle.bucket.entries_from(next, from).await {
                Ok(entries) if entries.first().is_some_and(|first| first.base == from) => {
                    later.extend(entries);
                }
                Err(error) if !error.is_damage() => {
                    self.copier.jobs.rewrite = Some(job);
                    return Err(error.into());
                }
                Ok(_) | Err(_) => {
                    self.copier.jobs.is_broken = true;
                    return Err(Stop::Outdated);
                }
            }
        }
        let (now, mark, deleted_to) = (self.now(), Mark::new(0, job.decided.1, end), next.start);
        let committed = Arc::clone(self.writer.manifest());
        next.complete_ms = self.complete_ms(&committed);
        next.start_over(start, now);
        for mut entry in job.into_entries() {
            entry.set_marks(&[mark]);
            next.push(entry);
        }
        for entry in later {
            next.push(entry);
        }
        next.start = deleted_to.clamp(start, next.end);
        self.copier.lead(|it| self.repaired.extend(it.damaged.range(..end).map(|(base, _)| base)));
        (self.copier.jobs, self.copier.verifying) = (Jobs::default(), None);
        Ok(())
    }
}
