//! Keeps the bucket up to date with one partition, for one leader epoch.
//!
//! All changes of a partition's manifest are made by [`Copier::step`], one after the other. A step
//! with nothing to do sends no request.

use std::{sync::Arc, time::Duration};

use tidemark_bucket::{BucketError, Manifest, Sweeper, Writer, layout};
use tidemark_controller::{BucketConfig, Image, Topic};
use tidemark_protocol::{ErrorCode, Failure, LeaderEpoch, is_internal_topic};
use tokio::time::Instant;

use super::Context;
use crate::{
    bucket::millis,
    partitions::{
        remote::{Leadership, Source},
        view::{PartitionView, unknown_partition},
    },
};

/// The pause after the first failure in a row. It doubles, up to the commit interval.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct Copier {
    pub(super) view: Arc<PartitionView>,
    pub(super) epoch: LeaderEpoch,
    /// `None` until the manifest is loaded, and after the bucket has failed.
    writer: Option<Writer>,
    /// Whether the writer's manifest is known to be a prefix of the log.
    pub(super) is_reconciled: bool,
    sweeper: Sweeper,
    /// Failed steps in a row.
    failures: u32,
    /// Whether the last step left work that is due.
    pub(super) has_more: bool,
    pub(super) stepped_at: Instant,
    housekeeping_at: Instant,
    /// When limits of age and size were last applied.
    pub(super) retained_at: Option<Instant>,
}

/// Why a step has ended early.
pub(super) enum Stop {
    /// The writer may be out of date.
    Bucket(BucketError),
    Other(Failure),
    /// The log has changed under the step, which is no failure.
    Outdated,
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
}

impl Copier {
    pub(super) fn new(context: Context<'_>, view: Arc<PartitionView>, epoch: LeaderEpoch) -> Self {
        // Spread out, so that an election does not start the sweeps of all partitions at once.
        let phase = u32::from(view.id.topic_id.0[0]).wrapping_add(view.id.partition) % 256;
        let now = Instant::now();
        Self {
            view,
            epoch,
            writer: None,
            is_reconciled: false,
            sweeper: Sweeper::default(),
            failures: 0,
            has_more: true,
            stepped_at: now,
            housekeeping_at: now + context.handle.timing.grace * (64 + phase) / 320,
            retained_at: None,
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
        self.has_more && self.failures == 0 && self.leads()
    }

    /// Whether a client may be waiting: for the manifest, or for a deletion.
    pub(super) fn is_awaited(&self) -> bool {
        let is_remote = self.view.remote_end().is_some();
        let awaits = |it: &mut Leadership| {
            it.awaited_start > it.confirmed_start || (is_remote && it.source.is_none())
        };
        self.lead(awaits).unwrap_or(false)
    }

    pub(super) fn is_due(&self, Context { handle, .. }: Context<'_>) -> bool {
        let (waited, interval) = (self.stepped_at.elapsed(), handle.timing.commit);
        if self.failures > 0 {
            let pause = RETRY_PAUSE.saturating_mul(1 << (self.failures - 1).min(16));
            return waited >= pause.min(interval.max(RETRY_PAUSE * 10));
        }
        let is_asked = || {
            let since = self.lead(|it| it.progress.uncopied_since()).flatten();
            since.is_some() && since <= handle.state().copy_asked
        };
        waited >= interval || self.has_more || self.is_awaited() || is_asked()
    }

    /// Does what is due. An error is also shown in the partition's status.
    pub(super) async fn step(&mut self, context: Context<'_>) -> Result<(), String> {
        self.has_more = false;
        let problem = match Box::pin(self.try_step(context)).await {
            Ok(()) | Err(Stop::Outdated) => None,
            Err(Stop::Bucket(error)) => {
                self.writer = None;
                Some(error.to_string())
            }
            Err(Stop::Other(failure)) => Some(failure.message),
        };
        let problem = problem.filter(|_| self.leads());
        self.failures = if problem.is_some() { self.failures.saturating_add(1) } else { 0 };
        self.stepped_at = Instant::now();
        self.lead(|it| it.problem.clone_from(&problem));
        problem.map_or(Ok(()), Err)
    }

    async fn try_step(&mut self, context: Context<'_>) -> Result<(), Stop> {
        let (image, id) = (context.node.image(), self.view.id);
        let topic = image.topic_by_id(id.topic_id).ok_or_else(|| unknown_partition(id))?;
        self.view.remote.set_tiering(image.metadata_index(), image.tiering(id));
        let mut writer = match self.writer.take() {
            Some(writer) => writer,
            None => self.load(context).await?,
        };
        let is_housekeeping = Instant::now() >= self.housekeeping_at;
        let mut config = BucketConfig::of(&topic.given);
        // A coordinator replays only its local log, whatever the topic's cleanup policy is.
        config.may_offload &= !is_internal_topic(&topic.name);
        let (copier, image) = (&mut *self, &*image);
        let mut step =
            Step { context, copier, writer: &mut writer, image, topic, config, is_housekeeping };
        let outcome = step.run().await;
        self.writer = Some(writer);
        outcome
    }

    /// Loads the manifest, unless it lacks records that only the bucket can have. Writing to such a
    /// bucket would declare them deleted.
    async fn load(&mut self, Context { node, handle }: Context<'_>) -> Result<Writer, Stop> {
        self.is_reconciled = false;
        let dir = layout::partition(&node.cluster_id, self.view.id);
        let writer = Writer::load(&handle.bucket, dir, self.epoch).await?;
        let deleted_to = self.lead(|it| it.deleted_to).unwrap_or(0);
        let offloaded_end = self.view.remote_end().filter(|end| *end > deleted_to).unwrap_or(0);
        let needed = offloaded_end.max(self.view.remote.import_end());
        let end = writer.manifest().end;
        if end < needed {
            let message = format!(
                "the records below offset {needed} are only in the bucket, but {} ends at {end}; \
                 correct `bucket_url` or put the objects back, or give them up with `tidemark \
                 topic trim`",
                writer.dir()
            );
            return Err(Failure::new(ErrorCode::StorageFailed, message).into());
        }
        Ok(writer)
    }
}

impl Step<'_> {
    async fn run(&mut self) -> Result<(), Stop> {
        if !self.config.is_copied && self.writer.manifest().number == 0 {
            self.confirm_start();
            return Ok(());
        }
        if !self.writer.has_taken_over() {
            self.publish();
            let grace_ms = millis(self.context.handle.timing.grace).cast_unsigned();
            self.writer.take_over(&self.topic.name, grace_ms).await?;
            // Uploads wait their turn.
            self.copier.has_more = true;
            return Ok(());
        }
        let mut next = Manifest::clone(self.writer.manifest());
        if !self.config.is_copied {
            // The backup expires like deleted records. Copying begins again at the log start.
            next.start_over(0, self.writer.now_ms());
            return self.finish(next).await;
        }
        if self.view().high_watermark() < self.view().remote.import_end() {
            return self.import().await;
        }
        if self.view().latest_offset().is_err() {
            return Ok(());
        }
        self.reconcile(&mut next).await?;
        self.apply_deletions(&mut next).await?;
        let uploaded = self.upload(&next).await;
        // Deletions and offloading must go on while local records cannot be read.
        let failure = match uploaded {
            Ok(uploaded) => {
                next = uploaded.unwrap_or(next);
                None
            }
            Err(Stop::Other(failure)) => Some(failure),
            Err(stop) => return Err(stop),
        };
        self.finish(next).await?;
        if let Some(failure) = failure {
            self.offload().await?;
            return Err(failure.into());
        }
        self.end_tiering().await?;
        self.offload().await
    }

    /// Commits `next` if it differs, and does the housekeeping if that is due.
    async fn finish(&mut self, mut next: Manifest) -> Result<(), Stop> {
        let (bucket, timing) = (&self.context.handle.bucket, self.context.handle.timing);
        if self.is_housekeeping {
            let before_ms = self.writer.now_ms().saturating_sub(millis(timing.keep_deleted));
            next.expire_history(bucket, self.writer.dir(), before_ms).await?;
        }
        // After all reads of the log: a broker truncates only once it has stopped leading.
        if !self.copier.leads() {
            return Err(Stop::Outdated);
        }
        if next != **self.writer.manifest() {
            self.writer.commit(next).await?;
        }
        self.copier.is_reconciled = self.config.is_copied;
        self.publish();
        if self.copier.lead(|it| it.awaited_start > it.confirmed_start) == Some(true) {
            self.writer.confirm().await?;
            self.confirm_start();
        }
        if self.is_housekeeping {
            if self.copier.sweeper.is_due(timing.grace) {
                self.copier.sweeper.sweep(bucket, self.writer).await?;
            }
            self.copier.housekeeping_at = Instant::now() + timing.grace;
        }
        Ok(())
    }

    pub(super) fn view(&self) -> &Arc<PartitionView> {
        &self.copier.view
    }

    /// Shows the writer's manifest to readers and in the status.
    fn publish(&self) {
        let manifest = Arc::clone(self.writer.manifest());
        let (dir, cache) = (self.writer.dir().into(), Arc::clone(&self.context.handle.cache));
        let copied_end = if self.copier.is_reconciled { manifest.end } else { 0 };
        let start = manifest.start;
        let before = self.copier.lead(|it| {
            it.progress.copied(copied_end);
            it.source.replace(Source { dir, manifest, cache })
        });
        if before.flatten().is_none_or(|before| before.manifest.start != start) {
            self.view().wake_readers();
        }
    }

    fn confirm_start(&self) {
        let start = self.config.is_copied.then(|| self.writer.manifest().start);
        self.copier.lead(|it| it.confirmed_start = start.unwrap_or(it.awaited_start));
        self.view().wake_readers();
    }
}
