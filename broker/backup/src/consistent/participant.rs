//! A broker's part in a consistent cut.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _, stream};
use tidemark_coordinator::{TransactionCoordinator, transactions::TransactionState};
use tidemark_node::{
    Node,
    bucket::{BucketHandle, closing, is_copied},
    coordinators::{Coordinators, active::ActiveCoordinator, topics::TRANSACTIONS},
};
use tidemark_partitions::{
    remote::Leadership,
    shard::{Command, Pause, ShardHandle},
    view::PartitionView,
};
use tidemark_protocol::{
    ErrorCode, Failure, TopicPartition,
    messages::{ConsistentCutRequest, ConsistentCutResponse, CutPosition, CutStep},
};
use tidemark_runtime::long_scan::long_scan;
use tidemark_tiering::schedule::PAUSE_MAX;
use tokio::sync::oneshot;

use crate::progress::digest;

/// Most partitions and open transactions in a page, unless one partition has more.
const PAGE_ITEMS: usize = 10_000;
/// Compaction waits for the bucket for `bucket_lag`, and at least this long.
const PATIENCE_MIN: Duration = Duration::from_secs(10);
/// Records of the cut that are not committed within this time end the attempt.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves [`ConsistentCutRequest`].
pub(crate) async fn take_part(
    coordinators: &Coordinators,
    ConsistentCutRequest { id, step, .. }: ConsistentCutRequest,
) -> Result<ConsistentCutResponse, Failure> {
    let node = &*coordinators.node;
    let handle = node.bucket.as_ref().ok_or_else(|| not_ready("it has no `bucket_url`"))?;
    let mut part =
        Part { node, handle, coordinators, id, response: ConsistentCutResponse::default() };
    match step {
        CutStep::Prepare => part.prepare().await?,
        CutStep::Pause { limit_ms } => part.pause(Duration::from_millis(limit_ms.into())).await?,
        CutStep::Resume => part.resume().await?,
        CutStep::Collect { after } => part.response.positions = part.collect(after)?,
        CutStep::Close { topic, limit_ms } => {
            return closing::take_part(node, handle, topic, limit_ms).await;
        }
        _ => return Err(Failure::new(ErrorCode::InvalidRequest, "that step of a cut is unknown")),
    }
    Ok(part.response)
}

fn not_ready(message: &str) -> Failure {
    Failure::new(ErrorCode::NotReady, message)
}

/// One step in progress.
struct Part<'a> {
    node: &'a Node,
    handle: &'a BucketHandle,
    coordinators: &'a Coordinators,
    id: u64,
    response: ConsistentCutResponse,
}

impl Part<'_> {
    /// Does all the work of a pause without pausing, so that a slow shard or coordinator shows now.
    async fn prepare(&mut self) -> Result<(), Failure> {
        self.ask_shards(|reply| Command::OpenTransactions { reply }).await?;
        self.visit_coordinators().await?;
        self.response.is_unchanged = true;
        let views = self.led();
        long_scan(views.len(), || {
            for view in views {
                let Ok(epoch) = view.leader_epoch(None) else { continue };
                let offsets = (view.log_start_offset(), view.reader.log_end_offset());
                let is_unchanged = |it: &Leadership| {
                    it.cut.as_ref().zip(it.source.as_ref()).is_some_and(|(part, source)| {
                        let CutPosition { start, end, manifest, open, .. } = &part.position;
                        (part.id, *manifest) == (self.id, source.manifest.number)
                            && (*start, *end) == offsets
                            && open.is_empty()
                    })
                };
                let known =
                    view.remote.lead(Some(epoch), |it| it.is_protected().then(|| is_unchanged(it)));
                if let Some(is_unchanged) = known.flatten() {
                    self.response.is_unchanged &= is_unchanged;
                    self.response.digest =
                        self.response.digest.wrapping_add(digest(view.id, epoch));
                }
            }
        });
        Ok(())
    }

    async fn pause(&mut self, limit: Duration) -> Result<(), Failure> {
        self.response.wall_ms = self.node.clock.wall_ms();
        let patience = self.handle.timing.lag.max(PATIENCE_MIN);
        let pause = Pause { id: self.id, limit: limit.min(PAUSE_MAX), patience };
        let joined = self.ask_shards(|reply| Command::Pause { pause, reply }).await?;
        for (id, epoch) in joined.into_iter().flatten() {
            self.response.digest = self.response.digest.wrapping_add(digest(id, epoch));
        }
        // After the shards: what a coordinator decides from now on is not appended during the pause.
        let commits = self.visit_coordinators().await?;
        self.handle.state().cut_commits = (self.id, commits);
        Ok(())
    }

    async fn resume(&self) -> Result<(), Failure> {
        let have_lasted = self.ask_shards(|reply| Command::Resume { id: self.id, reply }).await?;
        let (id, commits) = std::mem::take(&mut self.handle.state().cut_commits);
        if id != self.id || have_lasted.contains(&false) {
            return Err(not_ready("its pause has ended before all brokers had responded"));
        }
        self.handle.wake.notify_one();
        for commit in commits {
            commit.await.map_err(|_ended| not_ready("a transaction coordinator has stopped"))?;
        }
        Ok(())
    }

    /// Adds the decided commits to the response. Returns what tells when they are durable.
    async fn visit_coordinators(&mut self) -> Result<Vec<oneshot::Receiver<()>>, Failure> {
        let (image, mut commits) = (self.node.image(), Vec::new());
        let Some(topic) = image.topic(TRANSACTIONS) else { return Ok(commits) };
        let visit = |active: &mut ActiveCoordinator<TransactionCoordinator>| {
            let all = active.machine.state().values();
            let decided = all.filter(|it| it.state == TransactionState::PrepareCommit);
            let producers: Vec<_> = decided.map(|it| it.producer_id).collect();
            let commit = (!producers.is_empty()).then(|| active.watch_commit());
            // An operator may yet abort a commit of a log that has lost records, so that takes no part.
            let is_confirmed = active.view.unconfirmed.end() == 0;
            let digest = if is_confirmed { digest(active.view.id, active.leader_epoch) } else { 0 };
            (digest, producers, commit)
        };
        for partition in 0..topic.partition_count() {
            if self.node.partitions.led(TopicPartition { topic_id: topic.id, partition }).is_some()
            {
                let (digest, producers, commit) =
                    self.coordinators.transactions.visit_active(partition, visit).await?;
                self.response.digest = self.response.digest.wrapping_add(digest);
                self.response.committing.extend(producers);
                commits.extend(commit);
            }
        }
        Ok(commits)
    }

    fn collect(
        &self,
        after: Option<TopicPartition>,
    ) -> Result<Option<Vec<(TopicPartition, CutPosition)>>, Failure> {
        let (mut views, mut page, mut items) = (self.led(), Vec::new(), 0);
        views.retain(|view| Some(view.id) > after);
        long_scan(views.len(), || views.sort_unstable_by_key(|view| view.id));
        for view in views {
            let found = view.remote.lead(None, |it| {
                let part = it.cut.as_ref().filter(|part| part.id == self.id)?;
                Some((part.position.clone(), part.is_pending().then_some(part.taken_at)))
            });
            // The controller knows whether the cut needs this partition.
            let Some((position, pending_since)) = found.flatten() else { continue };
            if let Some(since) = pending_since {
                if view.high_watermark() < position.end
                    && self.node.clock.since(since) > COMMIT_TIMEOUT
                {
                    return Err(not_ready("a partition cannot commit its records"));
                }
                return Ok(None);
            }
            items += 1 + position.open.len();
            page.push((view.id, position));
            if items >= PAGE_ITEMS {
                break;
            }
        }
        Ok(Some(page))
    }

    /// The partitions that this broker leads and copies.
    fn led(&self) -> Vec<Arc<PartitionView>> {
        let (image, mut views) = (self.node.image(), self.node.partitions.all());
        long_scan(views.len(), || {
            views.retain(|view| {
                view.leader_epoch(None).is_ok()
                    && image.topic_by_id(view.id.topic_id).is_some_and(|topic| is_copied(topic))
            });
        });
        views
    }

    /// Asks all shards at the same time.
    async fn ask_shards<T: Send>(
        &self,
        command: impl Fn(oneshot::Sender<T>) -> Command + Sync,
    ) -> Result<Vec<T>, Failure> {
        let shards = &self.node.shards;
        let ask = |at: usize| ShardHandle::ask(&shards[at], &command).boxed();
        let asking = stream::iter(0..shards.len()).map(ask).buffered(shards.len().max(1));
        asking.collect::<Vec<_>>().boxed().await.into_iter().collect()
    }
}
