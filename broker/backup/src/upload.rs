//! Copies decided records into data objects: those that are committed, and in no open transaction.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use tidemark_bucket::{Entry, Manifest, Mark, ObjectBuilder};
use tidemark_node::bucket::{link::Transfer, millis};
use tidemark_partitions::{remote::Extract, view::PartitionView};
use tidemark_protocol::{ErrorCode, Failure, Offset, TimestampMs, batch::BatchError};
use tokio::time::Instant;

use crate::copier::{Step, Stop};

/// Most objects in one step, so that a backlog is committed as it shrinks.
const OBJECTS_MAX: usize = 32;
const UPLOADS_IN_FLIGHT: usize = 4;
/// With this many parts of trimmed records, their upload is due.
const TRIMMED_PARTS: usize = 256;

/// Offsets to upload.
pub(super) struct Upload<'a> {
    pub(super) offsets: Range<Offset>,
    /// Has their records. Without it they are read from the log, or are among the trimmed ones.
    pub(super) extract: Option<&'a Extract>,
    /// Where deleted records may become a gap.
    pub(super) may_skip: Range<Offset>,
    /// See [`Entry::since_ms`].
    pub(super) since_ms: TimestampMs,
}

impl From<BatchError> for Stop {
    fn from(error: BatchError) -> Self {
        Self::Other(Failure::new(
            ErrorCode::CorruptData,
            format!("the local log is corrupt: {error}"),
        ))
    }
}

impl Step<'_> {
    /// Uploads what is due, and adds it to the manifest. After an error, that has what was uploaded.
    pub(super) async fn upload(&mut self, next: &mut Manifest, is_due: bool) -> Result<(), Stop> {
        let local_start = self.view().reader.log_start_offset();
        if next.entries.is_empty() && next.complete_ms == 0 && next.end < local_start {
            // They were deleted before the backup began.
            let last =
                self.copier.lead(|it| it.deletions.pending().last().map(|it| it.at_ms)).flatten();
            next.begin_at(local_start, last.unwrap_or(self.now().wall_ms), self.now());
        }
        let holes_end = self.copier.lead(|it| it.holes_end).unwrap_or(0);
        let compacted_end = holes_end.max(self.view().reader.removals_end());
        let is_whole = self.topic.config.cleanup_policy.compact
            || self.view().remote.tiering().is_importing
            || compacted_end > next.end
            || self.copier.jobs.wants_rewrite;
        if is_whole && !self.view().is_offloaded() {
            return Box::pin(self.upload_compacted(next, is_due)).await;
        }
        self.view().junction(next)?;
        if holes_end > next.end && !self.view().remote.tiering().is_importing {
            // The log lacks its offloaded records, so it can only continue the backup.
            self.copier.jobs.forgo_rewrite();
            return Box::pin(self.upload_compacted(next, is_due)).await;
        }
        self.copier.jobs = crate::compacted::Jobs::default();
        let decided = self.decided();
        if !is_due || decided <= next.end {
            return Ok(());
        }
        // If the topic was compacted before, those objects have records that the log lacks.
        let (end, reopened) = (next.end, self.reopened(next, compacted_end));
        let upload = Upload {
            offsets: reopened.first().map_or(end, |first| first.base)..decided,
            extract: None,
            may_skip: end..decided,
            since_ms: self.since_ms(&reopened),
        };
        let mut entries = Vec::new();
        let outcome = self.copy(&upload, &mut entries).await;
        if entries.last().is_some_and(|last| last.end > end) {
            self.append(next, entries);
        }
        self.copier.has_more |= next.end < decided && outcome.is_ok();
        outcome
    }

    /// The end of the decided records whose times are known.
    pub(super) fn decided(&self) -> Offset {
        self.copier.lead(|it| it.progress.decided_end()).unwrap_or(0)
    }

    /// The small entries at the end that the next upload should include again, from `base_min` on.
    pub(super) fn reopened(&self, manifest: &Manifest, base_min: Offset) -> Vec<Entry> {
        let view = self.view();
        let base_min =
            base_min.max(view.reader.log_start_offset()).max(view.remote.tiering().floor);
        let bytes = estimate(view, manifest, self.decided());
        let bytes_max = self.context.handle.link.object_bytes();
        let mut taken = manifest.clone().take_small(bytes, bytes_max, base_min);
        // An entry has the times of all its records, or of none.
        let kept = taken.iter().rposition(|it| it.marks.is_empty() || it.is_gap);
        taken.drain(..kept.map_or(0, |at| at + 1));
        taken
    }

    /// Adds uploaded entries with their times, in place of those that they include again.
    pub(super) fn append(&self, next: &mut Manifest, entries: Vec<Entry>) {
        let Some(base) = entries.first().map(|first| first.base) else { return };
        self.context.handle.observe(self.view(), &self.context.node.clock);
        let (end, since_ms) = (next.end, self.complete_ms(next));
        let replaced = next.entries.split_off(next.entries.partition_point(|it| it.base < base));
        let mut marks: Vec<Mark> = replaced.into_iter().flat_map(|entry| entry.marks).collect();
        let mut new = self.copier.lead(|it| it.progress.marks_from(end)).unwrap_or_default();
        for mark in &mut new {
            mark.since_ms = mark.since_ms.max(since_ms.min(mark.until_ms));
        }
        marks.append(&mut new);
        next.end = base;
        for mut entry in entries {
            entry.set_marks(&marks);
            next.push(entry);
        }
        // A restore by time needs each schema as soon as the records that use it.
        if self.copier.is_of_registry() {
            return;
        }
        // Otherwise marks would fill many manifest pages, and every sweep downloads those.
        let timing = self.context.handle.timing;
        let before_ms = self.now().wall_ms - millis(timing.grace);
        for entry in &mut next.entries {
            entry.join_marks(before_ms, millis(timing.lag / 2));
        }
    }

    pub(super) fn is_upload_due(&self, manifest: &Manifest) -> bool {
        let Self { context, copier, .. } = self;
        let known = copier.lead(|it| {
            let deletes_uncopied =
                it.deletions.pending().last().is_some_and(|last| last.start > manifest.end);
            let is_pressing = !it.progress.is_settled() || it.trimmed.part_count() >= TRIMMED_PARTS;
            (is_pressing, deletes_uncopied, it.progress.uncopied_since())
        });
        let (is_pressing, deletes_uncopied, since) = known.unwrap_or_default();
        let is_old = |since| context.node.clock.since(since) >= context.handle.timing.upload;
        is_pressing
            || estimate(self.view(), manifest, self.decided())
                >= context.handle.bucket.object_bytes()
            || since.is_some_and(is_old)
            || copier.is_upload_wanted(*context)
            || (deletes_uncopied && self.is_deletion_due())
            || self.is_short_of_space()
    }

    /// By the store's clock, a time before the commit of the first record of the next upload, or 0.
    pub(super) fn since_ms(&self, reopened: &[Entry]) -> TimestampMs {
        let since = self
            .copier
            .lead(|it| it.progress.uncopied_since().filter(|_| it.progress.is_settled()));
        let ago = since.flatten().map(|since| millis(self.context.node.clock.since(since)));
        let uncopied = ago.map_or(0, |ago| self.writer.now_ms() - ago);
        reopened.first().map_or(uncopied, |first| first.since_ms)
    }

    /// Uploads objects in order until the step's time is up, and adds them to `entries`.
    pub(super) async fn copy(
        &self,
        upload: &Upload<'_>,
        entries: &mut Vec<Entry>,
    ) -> Result<(), Stop> {
        let (bucket, dir) = (&self.context.handle.bucket, self.writer.dir());
        let next = move |from| self.next_object(upload, from).boxed();
        let built = stream::try_unfold(upload.offsets.start, next).take(OBJECTS_MAX).boxed();
        let put = built.map(|built| {
            async move {
                let (entry, content, transfer) = built?;
                let outcome = bucket.put_object(dir, entry, content).await;
                transfer.end(outcome.is_ok());
                outcome.map_err(Stop::from)
            }
            .boxed()
        });
        let mut uploaded = put.buffered(UPLOADS_IN_FLIGHT).boxed();
        while let Some(entry) = uploaded.try_next().await? {
            entries.push(entry);
        }
        Ok(())
    }

    /// The object that begins at `from`, and its end.
    async fn next_object(
        &self,
        upload: &Upload<'_>,
        from: Offset,
    ) -> Result<Option<((Entry, Bytes, Transfer<'_>), Offset)>, Stop> {
        let (node, link) = (self.context.node, &self.context.handle.link);
        let is_late = || from > upload.offsets.start && Instant::now() >= self.deadline;
        if from >= upload.offsets.end || is_late() {
            return Ok(None);
        }
        let mut transfer = link.begin(self.view().bytes_from(from).min(link.object_bytes())).await;
        if is_late() {
            return Ok(None);
        }
        let bytes_max = usize::try_from(link.object_bytes()).expect("an object fits memory");
        let mut lease = node.memory.bucket_writes.claim(bytes_max).await;
        let source = self.source(upload, from, bytes_max)?;
        let (view, metrics, end) =
            (Arc::clone(self.view()), node.metrics.clone(), upload.offsets.end);
        let (part_bytes, since_ms, copied_ms) =
            (link.part_bytes(), upload.since_ms, self.writer.now_ms());
        let is_from_log = matches!(source, Source::Log);
        let building = move || {
            let extract = match source {
                Source::Gap(end) => {
                    let gap = ObjectBuilder::new(from, 0).gap_until(end);
                    return Ok((gap.finish(since_ms, copied_ms), 0));
                }
                Source::Extract(extract) => extract,
                Source::Log => {
                    let is_enough = |_, size| size + part_bytes > bytes_max && size > 0;
                    Extract::read(&view, from..end, part_bytes, is_enough, &metrics)?
                }
            };
            build(&extract, from, bytes_max, since_ms, copied_ms)
                .map(|object| (object, extract.holes_end))
        };
        let built = node.tasks.blocking().run("copy to the bucket", building).await;
        let ((entry, content), holes_end) = built.ok_or(Stop::Outdated)??;
        if is_from_log && self.copier.lead(|it| it.note_holes(holes_end)) == Some(true) {
            // The next step uploads them together with the records that have replaced them.
            return Err(Stop::Outdated);
        }
        lease.resize(content.len());
        transfer.send(entry.bytes);
        let end = entry.end;
        Ok(Some(((entry, lease.attach(content), transfer), end)))
    }

    /// Where the record at `from` is.
    fn source(&self, upload: &Upload<'_>, from: Offset, bytes_max: usize) -> Result<Source, Stop> {
        // Read first: a trim keeps its records before it deletes them.
        let local_start = self.view().reader.log_start_offset();
        let find = |extract: &Extract| {
            let next = extract.parts_from(from).next().map(|part| part.offsets.start);
            (extract.run_from(from, bytes_max), next)
        };
        let (run, next) = match upload.extract {
            Some(extract) => find(extract),
            None if from >= local_start => return Ok(Source::Log),
            None => self.copier.lead(|it| find(&it.trimmed)).ok_or(Stop::Outdated)?,
        };
        if run.end().is_some() {
            return Ok(Source::Extract(run));
        }
        let end = next.unwrap_or(local_start).min(local_start).min(upload.may_skip.end);
        if !upload.may_skip.contains(&from) || end <= from {
            return Err(Stop::Outdated);
        }
        self.copier.lead(|it| it.note_gap(from..end));
        Ok(Source::Gap(end))
    }
}

enum Source {
    Log,
    Extract(Extract),
    /// The records up to this offset were deleted before they were copied.
    Gap(Offset),
}

/// The size of the decided records that the manifest lacks, judging by those before them.
fn estimate(view: &PartitionView, manifest: &Manifest, decided: Offset) -> u64 {
    let Some(last) = manifest.entries.last().filter(|last| !last.is_gap) else {
        return view.bytes_from(manifest.end);
    };
    let bytes = u128::from(last.bytes) * u128::from(decided.saturating_sub(manifest.end));
    u64::try_from(bytes / u128::from(last.end - last.base)).unwrap_or(u64::MAX)
}

/// Copies the extract from `base` on into an object. Blocks on the disk.
fn build(
    extract: &Extract,
    base: Offset,
    bytes_max: usize,
    since_ms: TimestampMs,
    copied_ms: TimestampMs,
) -> Result<(Entry, Bytes), Stop> {
    let size: usize = extract.parts_from(base).map(|part| part.bytes.len()).sum();
    let mut builder = ObjectBuilder::new(base, size);
    for part in extract.parts_from(base) {
        if builder.end() > base && part.bytes.len() > builder.room(bytes_max) {
            break;
        }
        let unreadable = |error| {
            Failure::new(ErrorCode::StorageFailed, format!("the log cannot be read: {error}"))
        };
        let copy =
            |to: &mut [u8]| part.bytes.copy_front(to).map_err(|it| Stop::from(unreadable(it)));
        builder.extend(builder.end(), part.bytes.len(), copy, &part.aborted)?;
    }
    if builder.end() == base {
        return Err(Stop::Outdated);
    }
    Ok(builder.finish(since_ms, copied_ms))
}
