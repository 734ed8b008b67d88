//! Finds missing and corrupt objects before a restore does, and uploads them again while a disk has
//! their records.
//!
//! Each sweep compares its listing with the manifest, and checks that the store serves the oldest object,
//! which a lifecycle rule would archive first. Within `scrub_interval`, every object is also downloaded and
//! verified.

use std::{ops::Range, sync::Arc, time::Duration};

use tidemark_bucket::{
    BucketError, Entry, Listed, Manifest, ObjectBuilder,
    verify::{self, Inspected},
};
use tidemark_node::bucket::millis;
use tidemark_partitions::remote::Extract;
use tidemark_protocol::{
    Failure, Offset, TimestampMs,
    batch::{BatchHeader, batches},
};
use tidemark_storage::{ReadOutcome, Residency};
use tokio::time::{Instant, sleep};

use crate::{
    copier::{Step, Stop},
    upload::Upload,
};

/// The rate at which a node reads objects back.
const READ_BYTES_PER_SECOND: u64 = 8 << 20;
const READ_PAUSE_MIN: Duration = Duration::from_millis(20);
/// A look at damaged objects ends after this many that cannot be replaced.
const LOST_MAX: usize = 4;
/// Looks at damaged objects in a grace period.
const REPAIRS_PER_GRACE: u32 = 12;

impl Step<'_> {
    /// Deletes what the manifest does not need, and notes what it needs and the bucket lacks.
    pub(super) async fn sweep(&mut self) -> Result<(), Stop> {
        let (bucket, dir) = (&self.context.handle.bucket, self.writer.dir().to_owned());
        let (name, own) = (self.writer.name(), self.writer.manifest().encode());
        let is_intact = match bucket.store().get(name, own.len() as u64).await {
            Ok(found) => found == Some(own),
            Err(error) if error.is_damage() => false,
            Err(error) => return Err(error.into()),
        };
        if !is_intact {
            tracing::warn!(partition = %self.view().name(), "writing a lost manifest again");
            self.recommit(Manifest::clone(self.writer.manifest())).await?;
        }
        let listed = bucket.list(&dir).await?;
        self.writer.confirm_among(&listed)?;
        let manifest = Arc::clone(self.writer.manifest());
        let inspected = verify::inspect(bucket, &manifest, &listed).await?;
        for (entry, error) in &inspected.damaged {
            self.note_damage(entry, error);
        }
        if self.copier.sweeper.is_due(self.context.handle.timing.grace) {
            self.delete_unneeded(listed, &manifest, &inspected).await?;
        }
        self.probe(inspected.present.first()).await
    }

    /// Checks that the store serves this object.
    pub(super) async fn probe(&mut self, entry: Option<&Entry>) -> Result<(), Stop> {
        let Some(entry) = entry else { return Ok(()) };
        match verify::probe(&self.context.handle.bucket, entry).await {
            Err(error) if error.is_damage() => self.note_damage(entry, &error),
            // Not a `Stop::Bucket`, because a failed read leaves the writer up to date.
            outcome => outcome.map_err(Failure::from)?,
        }
        Ok(())
    }

    async fn delete_unneeded(
        &mut self,
        listed: Vec<Listed>,
        manifest: &Manifest,
        inspected: &Inspected,
    ) -> Result<(), Stop> {
        let (bucket, dir) = (&self.context.handle.bucket, self.writer.dir().to_owned());
        // A restore by release 0.5.0 or earlier has registered nothing.
        bucket.register_claims(&dir, &manifest.borrowed).await?;
        if self.copier.sweeper.has_candidates() {
            self.context.prepare_deletion().await?;
            if !self.copier.leads() {
                return Err(Stop::Outdated);
            }
        }
        let mut needed = self.copier.jobs.uploaded();
        if inspected.damaged.is_empty() {
            // Every manifest page has just been read, and these are all their entries.
            needed.extend(manifest.chapters.iter().chain(&inspected.present));
        }
        match self.copier.sweeper.sweep(bucket, self.writer, listed, &needed).await {
            // Nothing is deleted while it is unknown what is needed.
            Err(error) if error.is_damage() => {
                let mut next = Manifest::clone(self.writer.manifest());
                let problems = next.forget_damaged_history(bucket, &dir).await?;
                if let Some(error) = problems.first() {
                    let partition = self.view().name().to_string();
                    tracing::warn!(%partition, %error, "an earlier state can no longer be restored");
                    self.recommit(next).await?;
                }
                Ok(())
            }
            swept => {
                self.context.note_claimants(&self.copier.sweeper);
                Ok(swept?)
            }
        }
    }

    async fn recommit(&mut self, next: Manifest) -> Result<(), Stop> {
        if !self.copier.leads() {
            return Err(Stop::Outdated);
        }
        self.writer.commit(next).await?;
        self.writer.confirm().await?;
        self.publish();
        Ok(())
    }

    pub(super) fn note_damage(&mut self, entry: &Entry, error: &BucketError) {
        let metrics = &self.context.node.metrics;
        let is_new = self.copier.lead(|it| {
            let is_first = it.damaged.is_empty();
            it.note_damage(entry.base, &error.to_string(), metrics).then_some(is_first)
        });
        if let Some(Some(is_first)) = is_new {
            (self.copier.repaired_at, self.copier.has_more) = (None, true);
            if is_first {
                tracing::error!(partition = %self.view().name(), %error, "the backup is damaged");
            }
        }
    }

    /// Looks at the damaged objects again, and replaces those that it can.
    pub(super) async fn repair(&mut self, next: &mut Manifest) -> Result<(), Stop> {
        let (handle, local_start) = (self.context.handle, self.view().reader.log_start_offset());
        let pause = handle.timing.grace / REPAIRS_PER_GRACE;
        let asked = handle.state().copy_asked.map(|at| self.context.node.clock.since(at));
        let is_due = |at: Instant| at.elapsed() >= asked.map_or(pause, |ago| ago.min(pause));
        if !self.copier.repaired_at.is_none_or(is_due) {
            return Ok(());
        }
        // Those that can be replaced come first.
        let damaged = self.copier.lead(|it| {
            let all = it.damaged.range(local_start..).chain(it.damaged.range(..local_start));
            all.map(|(base, _)| *base).collect::<Vec<_>>()
        });
        let mut lost = 0;
        for base in damaged.unwrap_or_default() {
            if self.repaired.contains(&base) || self.repair_one(next, base).await? {
                self.repaired.insert(base);
            } else {
                lost += 1;
            }
            if lost == LOST_MAX {
                break;
            }
            if Instant::now() >= self.deadline && lost == 0 {
                self.copier.has_more = true;
                return Ok(());
            }
        }
        self.copier.repaired_at = Some(Instant::now());
        Ok(())
    }

    /// Returns whether the manifest has no damaged object at `base` afterwards.
    async fn repair_one(&mut self, next: &mut Manifest, base: Offset) -> Result<bool, Stop> {
        let (bucket, view) = (&self.context.handle.bucket, self.view());
        let (entry, outcome) = match bucket.entries_from(next, base).await {
            Ok(entries) => match entries.into_iter().next().filter(|entry| entry.base == base) {
                Some(entry) => (entry.clone(), self.read(&entry).await),
                None => return Ok(true),
            },
            Err(error) => (Entry::from_offset(&next.chapters, base)[0].clone(), Err(error)),
        };
        match outcome {
            Ok(()) => return Ok(true),
            Err(error) if error.is_damage() => {}
            Err(error) => return Err(error.into()),
        }
        let is_deleted = entry.end <= next.start;
        // A copy that finds other holes fails, so this is current once the entry has been copied.
        let holes_end = self.copier.lead(|it| it.holes_end).ok_or(Stop::Outdated)?;
        if self.needs_rewrite(&entry, holes_end) && !is_deleted {
            self.copier.jobs.wants_rewrite = true;
            return Ok(false);
        }
        if entry.base.max(next.start) < view.reader.log_start_offset() && !is_deleted {
            return Ok(false);
        }
        let mut entries: Vec<Entry> = Vec::new();
        while let from = entries.last().map_or(entry.base, |last| last.end)
            && from < entry.end
        {
            let (offsets, may_skip) = (from..entry.end, entry.base..entry.end.min(next.start));
            let upload = Upload { offsets, extract: None, may_skip, since_ms: entry.since_ms };
            match self.copy(&upload, &mut entries).await {
                Err(Stop::Outdated) if self.is_inside_batch(entry.end).await? => {
                    if !self.view().is_offloaded() {
                        self.copier.jobs.wants_rewrite = true;
                        return Ok(false);
                    }
                    let from = entries.last().map_or(entry.base, |last| last.end);
                    entries.push(self.copy_emptied(from..entry.end, entry.since_ms).await?);
                }
                outcome => outcome?,
            }
        }
        if entries.last().is_none_or(|last| last.end != entry.end) {
            return Ok(false);
        }
        // A store that has lost one object may not serve its replacement either.
        match verify::probe(bucket, &entries[0]).await {
            Err(error) if error.is_damage() => return Ok(false),
            outcome => outcome?,
        }
        for new in &mut entries {
            new.set_marks(&entry.marks);
            // Retention goes by it if the records have no timestamps.
            new.copied_ms = entry.copied_ms;
            // The marks date the records as they were first copied, and the log may have fewer by now.
            if new.base < holes_end {
                new.compacted_to = view.last_stable_offset();
            }
        }
        next.replace(bucket, self.writer.dir(), entries).await?;
        self.context.node.metrics.bucket().repaired(1);
        tracing::info!(partition = %view.name(), object = entry.object, "replaced a damaged object");
        Ok(true)
    }

    /// Whether the whole backup has to be replaced, because compaction may have changed the log's records of
    /// this entry. A log that lacks its offloaded records cannot do that, so it tolerates mere holes.
    fn needs_rewrite(&self, entry: &Entry, holes_end: Offset) -> bool {
        let view = self.view();
        let is_preferred = entry.base < holes_end || self.copier.jobs.wants_rewrite;
        self.topic.config.cleanup_policy.compact
            || entry.base < view.reader.removals_end()
            || (is_preferred && !view.is_offloaded())
    }

    /// Whether no batch of the log ends here any more, because a compaction under an earlier cleanup policy
    /// has merged them. Whole batches cannot replace an object that ends here.
    async fn is_inside_batch(&self, offset: Offset) -> Result<bool, Stop> {
        let (node, view) = (self.context.node, Arc::clone(self.view()));
        let metrics = node.metrics.clone();
        let reading = move || Extract::read(&view, offset - 1..offset, 1, |_, _| false, &metrics);
        let extract = node.tasks.blocking().run("read for the bucket", reading).await;
        let is_absent = extract.ok_or(Stop::Outdated)??.end().is_none();
        Ok(is_absent && self.view().reader.log_start_offset() < offset)
    }

    /// Uploads an object for offsets that are all inside one empty batch of the log. It has that batch, cut to
    /// these offsets: the next object still has the records after them, which no reader may skip.
    async fn copy_emptied(
        &self,
        offsets: Range<Offset>,
        since_ms: TimestampMs,
    ) -> Result<Entry, Stop> {
        let (reader, from) = (self.view().reader.clone(), offsets.start);
        let reading = move || match reader.read(from, Offset::MAX, 1, Residency::Any) {
            Ok(ReadOutcome::Batches { bytes, .. }) => batches(bytes).next()?.ok(),
            _ => None,
        };
        let merged = self.context.node.cold_reads.run(reading).await?.ok_or(Stop::Outdated)?;
        merged.verify_crc()?;
        let header = merged.header;
        let is_covered = header.base_offset <= from && header.next_offset() >= offsets.end;
        if !is_covered || header.record_count > 0 || header.is_control() {
            return Err(Stop::Outdated);
        }
        let delta = u32::try_from(offsets.end - from - 1).expect("one batch has these offsets");
        let copy = |bytes: &mut [u8]| {
            BatchHeader::empty(from, header.leader_epoch, delta, header.max_timestamp).seal(bytes);
            Ok::<_, Stop>(())
        };
        let mut builder = ObjectBuilder::new(from, BatchHeader::BYTES);
        builder.extend(from, BatchHeader::BYTES, copy, &[])?;
        let (mut entry, content) = builder.finish(since_ms, self.writer.now_ms());
        entry.compacted_to = self.view().last_stable_offset();
        Ok(self.context.handle.bucket.put_object(self.writer.dir(), entry, content).await?)
    }

    /// Downloads the object that a consumer could not get, so that the problem is reported until it ends.
    pub(super) async fn read_refused(&mut self) -> Result<(), BucketError> {
        let Some(base) = self.copier.lead(|it| it.refused).flatten() else { return Ok(()) };
        let manifest = Arc::clone(self.writer.manifest());
        let entries = self.context.handle.bucket.entries_from(&manifest, base).await?;
        if let Some(entry) = entries.first().filter(|it| it.end > manifest.start) {
            match self.read(entry).await {
                Err(error) if error.is_damage() => self.note_damage(entry, &error),
                outcome => outcome?,
            }
        }
        self.copier.lead(|it| it.refused.take_if(|refused| *refused == base));
        Ok(())
    }

    pub(super) async fn read(&self, entry: &Entry) -> Result<(), BucketError> {
        let bytes = usize::try_from(entry.bytes).unwrap_or(usize::MAX);
        let _lease = self.context.node.memory.bucket_writes.claim(bytes).await;
        verify::read(&self.context.handle.bucket, self.writer.dir(), entry).await
    }

    /// By the store's clock, every object was uploaded or read back at this time or later.
    pub(super) fn verified_ms(&self) -> Option<TimestampMs> {
        let manifest = self.writer.manifest();
        Some(manifest.oldest_upload_ms()?.max(manifest.verified_ms))
    }

    /// Reads the next objects as a restore would, if that is due and no other partition does.
    pub(super) async fn read_back(&mut self) -> Result<(), Stop> {
        let (handle, now_ms) = (self.context.handle, self.writer.now_ms());
        let interval = self.context.node.config.scrub_interval;
        let interval_ms = millis(interval.max(handle.timing.grace));
        let is_due = self.verified_ms().is_some_and(|ms| now_ms - ms >= interval_ms);
        if !is_due || interval.is_zero() {
            return Ok(());
        }
        let turn = handle.verifying.try_lock().ok().filter(|_| !self.copier.has_more);
        let Some(_turn) = turn else { return Err(Stop::Postponed) };
        let (began_ms, mut from) = *self.copier.verifying.get_or_insert((now_ms, 0));
        let until = Instant::now() + handle.timing.commit / 2;
        let mut next = Manifest::clone(self.writer.manifest());
        while let Some(span) = next.spans().find(|span| span.end > from).cloned() {
            let entries = match handle.bucket.entries_from(&next, from).await {
                Err(error) if error.is_damage() => {
                    self.note_damage(&span, &error);
                    from = span.end;
                    continue;
                }
                entries => entries?,
            };
            for entry in entries {
                match self.read(&entry).await {
                    Err(error) if error.is_damage() => self.note_damage(&entry, &error),
                    outcome => outcome?,
                }
                from = entry.end;
                self.copier.verifying = Some((began_ms, from));
                let pause = Duration::from_millis(entry.bytes * 1_000 / READ_BYTES_PER_SECOND);
                sleep(pause.max(READ_PAUSE_MIN)).await;
                if from < next.end && (Instant::now() >= until || self.copier.is_awaited()) {
                    return Ok(());
                }
            }
        }
        (next.verified_ms, next.verifying, self.copier.verifying) = (began_ms, None, None);
        self.is_housekeeping = false;
        self.finish(next).await
    }
}
