//! Keeps the bucket up to date with one partition, for one leader epoch.
//!
//! All changes of a partition's manifest are made by [`Copier::step`], one after the other. A step
//! with nothing to do sends no request.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use tidemark_bucket::{BucketError, Intact, Manifest, Moment, Sweeper, Writer, layout};
use tidemark_controller::{BucketConfig, Image, Topic};
use tidemark_node::bucket::millis;
use tidemark_partitions::{
    remote::{Extract, Leadership, Source},
    view::{PartitionView, unknown_partition},
};
use tidemark_protocol::{
    ErrorCode, Failure, LeaderEpoch, Offset, TimestampMs, ids::REGISTRY_TOPIC, is_internal_topic,
};
use tidemark_tiering::{
    boundary::Below,
    retries::{Retries, Work},
};
use tokio::time::Instant;

use crate::{Context, compacted::Jobs, progress::digest};

/// Most damaged objects that a manifest tells the next leader of.
const DAMAGED_MAX: usize = 64;
/// History outlives `bucket_keep_deleted` by at most this many grace periods if the cut needs it.
const CUT_GRACES: u32 = 4;

#[derive(Debug)]
pub(super) struct Copier {
    pub(super) view: Arc<PartitionView>,
    pub(super) epoch: LeaderEpoch,
    /// `None` until the manifest is loaded, and after the bucket has failed.
    writer: Option<Writer>,
    /// Whether the writer's manifest is known to be a prefix of the log.
    pub(super) is_reconciled: bool,
    pub(super) sweeper: Sweeper,
    pub(super) jobs: Jobs,
    retries: Retries,
    /// When a step last ended without a failing manifest or upload.
    succeeded_at: Instant,
    /// Whether the last step left work that is due.
    pub(super) has_more: bool,
    /// Whether the last step found that the store has not passed its check.
    awaits_check: bool,
    pub(super) stepped_at: Instant,
    housekeeping_at: Instant,
    /// The last loss of the catalog that has made a sweep due.
    lost_at: Option<std::time::Instant>,
    /// When limits of age and size were last applied, and when records were last dropped for space.
    pub(super) retained_at: Option<Instant>,
    pub(super) relieved_at: Option<Instant>,
    /// When damaged objects were last looked at.
    pub(super) repaired_at: Option<Instant>,
    /// Like [`Manifest::verifying`], which has it only from the next commit on.
    pub(super) verifying: Option<(TimestampMs, Offset)>,
}

/// Why a step has ended early.
pub(super) enum Stop {
    /// The writer may be out of date.
    Bucket(BucketError),
    Other(Failure),
    /// The log has changed under the step, which is no failure.
    Outdated,
    /// A later step continues, so nothing has succeeded or failed yet.
    Postponed,
}

impl From<BucketError> for Stop {
    fn from(error: BucketError) -> Self {
        Self::Bucket(error)
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Self::Other(failure)
    }
}

/// What one step works with.
pub(super) struct Step<'a> {
    pub(super) context: Context<'a>,
    pub(super) copier: &'a mut Copier,
    pub(super) writer: &'a mut Writer,
    pub(super) image: &'a Image,
    pub(super) topic: &'a Topic,
    pub(super) config: BucketConfig,
    pub(super) is_housekeeping: bool,
    /// Whether a request has failed, so that the writer may be out of date.
    has_failed_request: bool,
    /// It starts no further upload or download after this.
    pub(super) deadline: Instant,
    /// The base offsets of damaged objects that the next manifest does without. They are reported as
    /// damaged until it is committed.
    pub(super) repaired: BTreeSet<Offset>,
}

impl Copier {
    pub(super) fn new(context: Context<'_>, view: Arc<PartitionView>, epoch: LeaderEpoch) -> Self {
        // Spread out, so that an election does not start the sweeps of all partitions at once.
        let phase = u32::from(view.id.topic_id.0[0]).wrapping_add(view.id.partition) % 256;
        let now = Instant::now();
        Self {
            retries: Retries::new(context.handle.timing.commit, digest(view.id, epoch)),
            view,
            epoch,
            writer: None,
            is_reconciled: false,
            sweeper: Sweeper::default(),
            jobs: Jobs::default(),
            succeeded_at: now,
            awaits_check: false,
            has_more: true,
            stepped_at: now,
            housekeeping_at: now + context.handle.timing.grace * (64 + phase) / 320,
            lost_at: context.handle.state().lost_at,
            retained_at: None,
            relieved_at: None,
            repaired_at: None,
            verifying: None,
        }
    }

    pub(super) fn leads(&self) -> bool {
        self.view.leader_epoch(Some(self.epoch)).is_ok()
    }

    pub(super) fn lead<T>(&self, visit: impl FnOnce(&mut Leadership) -> T) -> Option<T> {
        self.view.remote.lead(Some(self.epoch), visit)
    }

    /// Whether the next step should follow at once.
    pub(super) fn has_backlog(&self) -> bool {
        self.has_more && self.retries.problem().is_none() && self.leads()
    }

    /// Whether a client may be waiting: for the manifest, or for a deletion.
    pub(super) fn is_awaited(&self) -> bool {
        let is_remote = self.view.remote_end().is_some();
        let awaits =
            |it: &mut Leadership| it.deletions.is_awaited() || (is_remote && it.source.is_none());
        self.lead(awaits).unwrap_or(false)
    }

    /// Whether it copies the schemas, without which the records of other topics cannot be decoded.
    pub(super) fn is_of_registry(&self) -> bool {
        &*self.view.topic == REGISTRY_TOPIC
    }

    /// Whether it has records that must not wait for the regular upload.
    pub(super) fn is_upload_wanted(&self, context: Context<'_>) -> bool {
        let is_awaited = |it: &Leadership| {
            it.is_cut_awaiting_upload()
                || it.progress.copied_end() < it.awaited_end.min(it.progress.decided_end())
        };
        let known = self.lead(|it| (it.progress.uncopied_since(), is_awaited(it)));
        let (since, is_awaited) = known.unwrap_or_default();
        since.is_some()
            && (is_awaited || self.is_of_registry() || since <= context.handle.state().copy_asked)
    }

    pub(super) fn is_due(&self, context: Context<'_>) -> bool {
        let handle = context.handle;
        let (waited, interval) = (self.stepped_at.elapsed(), handle.timing.commit);
        if self.awaits_check {
            return waited >= interval || handle.state().is_writable;
        }
        let is_wanted = waited >= interval
            || self.has_more
            || self.is_awaited()
            || self.is_upload_wanted(context)
            || self.is_check_due(context);
        self.retries.is_step_due(is_wanted, Instant::now().into_std())
    }

    /// Whether an operator waits for a sweep.
    fn is_check_due(&self, Context { node, handle }: Context<'_>) -> bool {
        let swept_at = self.lead(|it| it.source.as_ref().map(|_| it.swept_at)).flatten();
        swept_at.is_some_and(|at| handle.state().awaits_check(at, node.clock.now()))
    }

    /// Does what is due. An error is also shown in the partition's status.
    pub(super) async fn step(&mut self, context: Context<'_>) -> Result<(), String> {
        (self.has_more, self.awaits_check) = (false, false);
        let lost_at = context.handle.state().lost_at;
        if std::mem::replace(&mut self.lost_at, lost_at) != lost_at {
            self.housekeeping_at = Instant::now();
        }
        let outcome = Box::pin(self.try_step(context)).await;
        if matches!(outcome, Err(Stop::Bucket(_))) {
            self.writer = None;
        }
        self.note(Work::Manifest, outcome);
        self.stepped_at = Instant::now();
        let is_failing = [Work::Manifest, Work::Upload].map(|work| self.retries.is_failing(work));
        if is_failing == [false; 2] && !self.awaits_check {
            self.succeeded_at = self.stepped_at;
        }
        let problem = self.retries.problem().filter(|_| self.leads()).map(str::to_owned);
        let is_stuck = self.succeeded_at.elapsed() > context.handle.timing.grace;
        if is_stuck || context.node.image().short_of_space().contains(&context.node.id) {
            // They keep the space of deleted files in use.
            self.lead(|it| it.trimmed = Extract::default());
            self.jobs.drop_compacted(&self.view);
        }
        self.lead(|it| it.problem.clone_from(&problem));
        problem.map_or(Ok(()), Err)
    }

    /// Returns whether the work has succeeded.
    fn note(&mut self, work: Work, outcome: Result<(), Stop>) -> bool {
        let problem = match outcome {
            Ok(()) => {
                self.retries.succeeded(work);
                return true;
            }
            Err(Stop::Outdated | Stop::Postponed) => return false,
            Err(Stop::Bucket(error)) => error.to_string(),
            Err(Stop::Other(failure)) => failure.message,
        };
        self.retries.failed(work, problem, Instant::now().into_std());
        false
    }

    async fn try_step(&mut self, context: Context<'_>) -> Result<(), Stop> {
        let (image, id) = (context.node.image(), self.view.id);
        let topic = image.topic_by_id(id.topic_id).ok_or_else(|| unknown_partition(id))?;
        self.view.remote.set_tiering(image.metadata_index(), image.tiering(id));
        let mut config = image.effective_settings(topic).bucket();
        // A coordinator replays only its local log, whatever the topic's cleanup policy is.
        config.may_offload &= !is_internal_topic(&topic.name);
        let mut writer = match self.writer.take() {
            Some(writer) => writer,
            None => self.load(context).await?,
        };
        let deadline = Instant::now() + context.handle.timing.commit.max(Duration::from_secs(1));
        let (copier, image) = (&mut *self, &*image);
        let mut step = Step {
            context,
            copier,
            writer: &mut writer,
            image,
            topic,
            config,
            is_housekeeping: false,
            has_failed_request: false,
            deadline,
            repaired: BTreeSet::new(),
        };
        let outcome = step.run().await;
        self.writer = (!step.has_failed_request).then_some(writer);
        outcome
    }

    /// Loads the manifest, unless it lacks records that only the bucket can have. Writing to such a
    /// bucket would declare them deleted.
    async fn load(&mut self, context: Context<'_>) -> Result<Writer, Stop> {
        let Context { node, handle } = context;
        self.is_reconciled = false;
        let dir = layout::partition(&node.cluster_id, self.view.id);
        let Intact { document, number, damage, .. } = handle.bucket.intact_manifest(&dir).await?;
        let (local_start, below) = self.view.below();
        let is_offloaded = matches!(below, Below::Offloaded { from } if from < local_start);
        let offloaded_end = if is_offloaded { local_start } else { 0 };
        let needed = offloaded_end.max(self.view.remote.import_end());
        if let Some(error) = damage {
            // An older manifest may lack a trim of offloaded records.
            if needed > 0 || matches!(below, Below::Unclear { .. }) {
                return Err(error.into());
            }
            tracing::warn!(partition = %self.view.name(), %error, "replacing a corrupt manifest");
        }
        let manifest = document.map_or_default(|(manifest, _)| manifest);
        if manifest.end < needed {
            let message = format!(
                "the records below offset {needed} are only in the bucket, but {dir} ends at {}; \
                 correct `bucket_url` or put the objects back, or give them up with `tidemark \
                 topic trim`",
                manifest.end
            );
            return Err(Failure::new(ErrorCode::StorageFailed, message).into());
        }
        // Reading needs no right to write.
        self.publish(context, &dir, Arc::new(manifest.clone()));
        for base in &manifest.damaged {
            let problem = || format!("the object at offset {base} of {dir} is missing or corrupt");
            self.lead(|it| {
                it.damaged.entry(*base).or_insert_with(problem);
            });
        }
        self.verifying = self.verifying.or(manifest.verifying);
        let epoch = manifest.epoch;
        Writer::resume(&handle.bucket, dir, self.epoch, (manifest, number)).map_err(|_fenced| {
            self.outdated(&format!("a leader of the later epoch {epoch} has written to the bucket"))
        })
    }

    /// The error for a bucket that is ahead of this broker. Nothing of the partition is written then.
    pub(super) fn outdated(&self, evidence: &str) -> Stop {
        self.lead(|it| it.is_outdated = true);
        let message = format!(
            "{evidence}, so this node, or another one with the same bucket, runs on a copy of a data \
             directory; stop that copy, or see \"The bucket is ahead of the cluster\" in the manual"
        );
        Failure::new(ErrorCode::StorageFailed, message).into()
    }

    /// Shows a manifest to readers and in the status.
    fn publish(&self, context: Context<'_>, dir: &str, manifest: Arc<Manifest>) {
        let (dir, cache, start) = (dir.into(), Arc::clone(&context.handle.cache), manifest.start);
        let before = self.lead(|it| {
            if self.is_reconciled {
                it.progress.copied(manifest.end);
                it.trimmed.forget_below(manifest.end);
                it.deletions.committed(start);
            } else if manifest.end < it.progress.copied_end() {
                it.progress.copied(0);
            }
            it.is_reconciled = self.is_reconciled;
            let before = it.source.replace(Source { dir, manifest, cache });
            it.note_manifest();
            before
        });
        if before.flatten().is_none_or(|before| before.manifest.start != start) {
            self.view.wake_readers();
        }
    }
}

impl Step<'_> {
    async fn run(&mut self) -> Result<(), Stop> {
        let Context { node, handle } = self.context;
        self.settle_local_start().await?;
        if !self.config.is_copied {
            self.copier.retries.stop_copying();
        }
        if !self.config.is_copied && self.writer.manifest().number == 0 {
            self.confirm_start();
            return Ok(());
        }
        if self.config.is_copied && self.view().high_watermark() < self.view().remote.import_end() {
            return self.import().await;
        }
        // A directory can be unmounted between two periodic checks, and asking it costs little.
        if node.config.bucket_url.as_ref().is_some_and(|url| url.directory().is_some()) {
            handle.suspend_if_replaced(&node.cluster_id).await?;
        }
        if !handle.state().is_writable {
            self.copier.awaits_check = true;
            return Ok(());
        }
        if self.config.is_copied && self.view().latest_offset().is_err() {
            // The leader does not know its high watermark yet, so no trim can be waiting.
            return Ok(());
        }
        handle.observe(self.view(), &node.clock);
        if !self.writer.has_taken_over() {
            self.take_over().await?;
            return Err(Stop::Postponed);
        }
        let mut next = Manifest::clone(self.writer.manifest());
        if !self.config.is_copied {
            self.is_housekeeping =
                self.is_due(Work::Sweep, Instant::now() >= self.copier.housekeeping_at);
            // The backup expires like deleted records. Copying begins again at the log start.
            next.start_over(0, self.now());
            next.complete_ms = 0;
            self.copier.jobs = Jobs::default();
            self.copier.lead(|it| {
                it.progress.copied(0);
                it.damaged.clear();
            });
            return self.finish(next).await;
        }
        self.bring_up_to_date(next).await
    }

    /// The step of a partition that is copied, once this leader has taken over its manifest.
    async fn bring_up_to_date(&mut self, mut next: Manifest) -> Result<(), Stop> {
        let handle = self.context.handle;
        self.reconcile(&mut next).await?;
        let is_due = self.is_upload_due(&next);
        // Where an upload is coming, both share its commit.
        let is_idle = self.copier.lead(|it| it.progress.uncopied_since().is_none()) == Some(true);
        let delay = if is_due || is_idle { Duration::ZERO } else { handle.timing.lag };
        let is_sweep_wanted = Instant::now() >= self.copier.housekeeping_at + delay
            || self.copier.is_check_due(self.context);
        self.is_housekeeping = self.is_due(Work::Sweep, is_sweep_wanted);
        // What was uploaded before a failure is committed. Deletions and offloading must go on too.
        let mut is_whole = false;
        if self.is_due(Work::Upload, true) {
            let is_due = is_due || self.copier.retries.is_failing(Work::Upload);
            let outcome = self.upload(&mut next, is_due).await;
            is_whole = self.note(Work::Upload, outcome);
        }
        is_whole &= self.is_due(Work::Repair, true);
        if is_whole {
            let outcome = self.repair(&mut next).await;
            is_whole = self.note(Work::Repair, outcome);
        }
        self.apply_deletions(&mut next).await?;
        self.finish(next).await?;
        if self.is_due(Work::Offload, true) {
            let outcome = self.change_tiering(is_whole).await;
            self.note(Work::Offload, outcome);
        }
        if self.is_due(Work::Read, true) {
            let outcome = self.read_refused().await;
            // Not a `Stop::Bucket`, because a failed read leaves the writer up to date.
            self.note(Work::Read, outcome.map_err(|error| Failure::from(error).into()));
        }
        if is_whole && !self.has_failed_request && self.is_due(Work::ReadBack, true) {
            let outcome = self.read_back().await;
            self.note(Work::ReadBack, outcome);
        }
        Ok(())
    }

    /// `is_whole`: the uploads and repairs of this step have succeeded.
    async fn change_tiering(&mut self, is_whole: bool) -> Result<(), Stop> {
        if self.copier.retries.is_failing(Work::Offload) {
            (self.copier.retained_at, self.copier.relieved_at) = (None, None);
        }
        self.end_tiering(is_whole).await?;
        self.offload().await
    }

    fn is_due(&self, work: Work, is_wanted: bool) -> bool {
        self.copier.retries.is_due(work, is_wanted, Instant::now().into_std())
    }

    /// Returns whether the work has succeeded.
    fn note(&mut self, work: Work, outcome: Result<(), Stop>) -> bool {
        self.has_failed_request |= matches!(outcome, Err(Stop::Bucket(_)));
        self.copier.note(work, outcome)
    }

    async fn take_over(&mut self) -> Result<(), Stop> {
        if self.config.is_copied {
            self.lost_from(self.writer.manifest()).await?;
        }
        let mut first = Manifest::clone(self.writer.manifest());
        first.topic = self.topic.name.to_string();
        first.grace_ms = millis(self.context.handle.timing.grace).cast_unsigned();
        if first.number == 0 && self.config.is_copied {
            first.complete_ms = self.complete_ms(&first);
        }
        // Objects are uploaded only afterwards, so no sweep of an earlier leader can have listed any.
        self.writer.commit(first).await?;
        self.writer.confirm().await?;
        self.copier.lead(|it| it.is_outdated = false);
        // The first sweep is deferred, and a new leader must not hide until then what its predecessor found.
        let (manifest, bucket) = (Arc::clone(self.writer.manifest()), &self.context.handle.bucket);
        let oldest = bucket.entries_from(&manifest, manifest.start).await.unwrap_or_default();
        if let Err(stop) = self.probe(oldest.first()).await {
            self.note(Work::Sweep, Err(stop));
        }
        // Uploads wait their turn.
        self.copier.has_more = true;
        Ok(())
    }

    /// Commits `next` if it differs, and does the housekeeping if that is due.
    pub(super) async fn finish(&mut self, mut next: Manifest) -> Result<(), Stop> {
        let Context { node, handle } = self.context;
        if self.is_housekeeping {
            let (timing, now) = (handle.timing, self.now());
            let store_ms = now.store_ms.saturating_sub(millis(timing.keep_deleted));
            let kept = timing.keep_deleted + timing.grace * CUT_GRACES;
            let wall_ms = handle.state().cut_ms.max(now.wall_ms.saturating_sub(millis(kept)));
            let before = Moment::new(store_ms, wall_ms);
            match next.expire_history(&handle.bucket, self.writer.dir(), before).await {
                // The sweep finds that manifest page too.
                Err(error) if error.is_damage() => {}
                expired => expired?,
            }
        }
        let repaired = std::mem::take(&mut self.repaired);
        let damaged = self.copier.lead(|it| {
            let remaining = it.damaged.keys().filter(|base| !repaired.contains(base));
            remaining.copied().take(DAMAGED_MAX).collect()
        });
        next.damaged = damaged.unwrap_or_default();
        // After all reads of the log: a broker truncates only once it has stopped leading.
        if !self.copier.leads() {
            return Err(Stop::Outdated);
        }
        if next != **self.writer.manifest() {
            next.verifying = self.copier.verifying;
            if self.config.is_copied {
                next.complete_ms = self.complete_ms(&next);
            }
            self.writer.commit(next).await?;
        }
        self.copier.is_reconciled = self.config.is_copied;
        self.publish();
        if !repaired.is_empty() {
            self.copier.lead(|it| it.damaged.retain(|base, _| !repaired.contains(base)));
            handle.cache.forget_failures();
        }
        if self.copier.lead(|it| it.deletions.is_awaited()) == Some(true) {
            self.writer.confirm().await?;
            self.confirm_start();
        }
        self.copier.retries.succeeded(Work::Manifest);
        if self.is_housekeeping {
            let (began, outcome) = (node.clock.now(), self.sweep().await);
            if !self.note(Work::Sweep, outcome) {
                // The rest of the step must not wait for a sweep that succeeds.
                self.copier.has_more = true;
                return Err(Stop::Postponed);
            }
            self.copier.lead(|it| it.swept_at = Some(began));
            self.copier.housekeeping_at = Instant::now() + handle.timing.grace;
        }
        let age_ms =
            self.verified_ms().map(|ms| (self.writer.now_ms() - ms).max(0).cast_unsigned());
        self.copier.lead(|it| it.verified = age_ms.map(|age_ms| (node.clock.now(), age_ms)));
        Ok(())
    }

    pub(super) fn view(&self) -> &Arc<PartitionView> {
        &self.copier.view
    }

    pub(super) fn now(&self) -> Moment {
        Moment::new(self.writer.now_ms(), self.context.node.clock.event_ms() + 1)
    }

    /// A time before the commit of every record that this manifest lacks; 0 if none is known.
    pub(super) fn complete_ms(&self, manifest: &Manifest) -> TimestampMs {
        // A replaced leader does not see what its successor commits. This is read first, because it holds
        // only for the leaderships that are left afterwards.
        let known_ms = self.context.handle.state().unreplaced_ms.max(1);
        let observed = self.copier.lead(|it| it.progress.complete_ms(manifest.end)).unwrap_or(0);
        // The cut covers a partition only if that was being copied.
        let cut_ms = if manifest.complete_ms > 0 { self.context.handle.state().cut_ms } else { 0 };
        if observed > 0 { observed.min(known_ms) } else { manifest.complete_ms.max(cut_ms) }
    }

    pub(super) fn publish(&self) {
        self.copier.publish(self.context, self.writer.dir(), Arc::clone(self.writer.manifest()));
    }

    fn confirm_start(&self) {
        let start = self.config.is_copied.then(|| self.writer.manifest().start);
        self.copier.lead(|it| it.deletions.confirm(start));
        self.view().wake_readers();
    }
}
