//! Resolves the start position of newly assigned partitions: the committed offset, or else the
//! start or end of the log.
//!
//! This runs in a separate task, so a poll can return before the lookup completes and a later poll
//! picks up the result. If a partition's position is not available yet (an open transaction has
//! pending offsets for it, or it has no leader), the task retries without delaying the others.
//!
//! Invariant: a start at the end of a log is committed before the partition is read. Otherwise the next
//! member would start at a later end, and skip the records in between.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tidemark_protocol::{
    ErrorCode, Offset, TopicId, TopicPartition,
    messages::{FetchOffsetsRequest, FetchedOffset, ListedOffset, MetadataRequest},
};
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinHandle,
    time::{Instant, sleep},
};

use super::{
    commits::{Commit, CommitGeneration},
    config::{GroupConfig, StartAt},
    to_commit,
};
use crate::{
    cluster::{Retry, Target},
    consumer::to_consume_error,
    coordinator::{ATTEMPT_TIMEOUT, Coordinator},
    error::{AdminError, GroupError},
    pages,
    partitions::{self, OffsetSpec},
    tasks,
};

/// Pause before a retry.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Where to start a partition.
#[derive(Debug)]
pub(super) struct Start {
    pub(super) partition: TopicPartition,
    pub(super) topic: Arc<str>,
    pub(super) offset: Offset,
    pub(super) is_committed: bool,
}

/// Starts found together, or an error that the program has to handle.
pub(super) type Found = Result<Vec<Start>, GroupError>;

/// A running lookup. Dropping it ends it.
pub(super) struct Search {
    /// Partitions whose start is not known yet.
    pub(super) wanted: BTreeSet<TopicPartition>,
    found: mpsc::Receiver<Found>,
    task: JoinHandle<()>,
}

impl Search {
    pub(super) fn start(finder: &Arc<Finder>, wanted: BTreeSet<TopicPartition>) -> Self {
        let (found_in, found) = mpsc::channel(1);
        let run = Arc::clone(finder).run(wanted.clone(), found_in);
        let task = tasks::spawn("group-starts", &finder.config.group, run);
        Self { wanted, found, task }
    }

    /// Waits for the next starts. Never returns if there is nothing to find. Dropping the future
    /// loses nothing.
    pub(super) async fn next(search: Option<&mut Self>) -> Found {
        match search {
            Some(search) => match search.found.recv().await {
                Some(found) => found,
                None => std::future::pending().await,
            },
            None => std::future::pending().await,
        }
    }
}

impl Drop for Search {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The state of the task.
pub(super) struct Finder {
    pub(super) config: Arc<GroupConfig>,
    pub(super) coordinator: Coordinator,
    pub(super) commits: mpsc::Sender<Commit>,
    pub(super) generation: CommitGeneration,
}

/// The result of one attempt. Partitions in neither field are tried again.
#[derive(Default)]
struct Attempt {
    starts: Vec<Start>,
    failure: Option<GroupError>,
}

impl Attempt {
    /// Records an error for the program, unless a retry may succeed.
    fn fail(&mut self, error: GroupError) {
        if error.is_retriable() {
            tracing::debug!(%error, "cannot start a partition yet");
        } else {
            self.failure = Some(error);
        }
    }
}

impl Finder {
    async fn run(
        self: Arc<Self>,
        mut wanted: BTreeSet<TopicPartition>,
        found: mpsc::Sender<Found>,
    ) {
        let mut is_stale = false;
        loop {
            let mut attempt = Attempt::default();
            if let Err(error) = self.attempt(&wanted, is_stale, &mut attempt).await {
                attempt.fail(error);
            }
            for start in &attempt.starts {
                wanted.remove(&start.partition);
            }
            let starts = (!attempt.starts.is_empty()).then_some(Ok(attempt.starts));
            for one in starts.into_iter().chain(attempt.failure.map(Err)) {
                let is_over = one.is_err();
                if found.send(one).await.is_err() || is_over {
                    return;
                }
            }
            if wanted.is_empty() {
                return;
            }
            is_stale = true;
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn attempt(
        &self,
        wanted: &BTreeSet<TopicPartition>,
        is_stale: bool,
        attempt: &mut Attempt,
    ) -> Result<(), GroupError> {
        let generation = self.generation.now();
        let deadline = Instant::now() + ATTEMPT_TIMEOUT;
        let request = FetchOffsetsRequest {
            group: self.config.group.clone(),
            member: None,
            partitions: Some(wanted.iter().copied().collect()),
            require_stable: true,
            with_negative: false,
        };
        let answer = self.coordinator.try_ask(&request, Duration::ZERO, deadline).await?;
        let names = self.names_of(wanted, is_stale, deadline).await?;
        let mut uncommitted = Vec::new();
        for FetchedOffset { partition, outcome } in answer.partitions {
            // The topic was deleted; the group will revoke the partition.
            let Some(topic) = names.get(&partition).cloned() else { continue };
            match outcome {
                Ok(Some(committed)) => {
                    let offset = committed.offset;
                    attempt.starts.push(Start { partition, topic, offset, is_committed: true });
                }
                Ok(None) => uncommitted.push((partition, topic)),
                Err(failure) => attempt.fail(GroupError::CommitRefused { failure }),
            }
        }
        let mut starts = self.look_up(uncommitted, deadline, attempt).await?;
        if self.config.start_at == StartAt::Latest && !starts.is_empty() {
            match self.commit(generation, &mut starts).await {
                // The member is losing the partitions, which ends this search.
                Err(error) if is_fenced(&error) => return Ok(()),
                committed => committed?,
            }
        }
        attempt.starts.extend(starts);
        Ok(())
    }

    async fn commit(&self, generation: u64, starts: &mut [Start]) -> Result<(), GroupError> {
        let offset = |it: &Start| (it.partition, to_commit(it.partition, it.offset, String::new()));
        let offsets = starts.iter().map(offset).collect();
        let (reply, outcome) = oneshot::channel();
        let commit = Commit { generation, offsets, reply: Some(reply) };
        self.commits.send(commit).await.map_err(|_closed| GroupError::Closed)?;
        outcome.await.unwrap_or(Err(GroupError::Closed))?;
        for start in starts {
            start.is_committed = true;
        }
        Ok(())
    }

    /// Finds the start of partitions without a committed offset, as `start_at` says.
    async fn look_up(
        &self,
        uncommitted: Vec<(TopicPartition, Arc<str>)>,
        deadline: Instant,
        attempt: &mut Attempt,
    ) -> Result<Vec<Start>, GroupError> {
        let mut starts = Vec::new();
        let Some((first, topic)) = uncommitted.first() else { return Ok(starts) };
        let spec = match self.config.start_at {
            StartAt::Earliest => OffsetSpec::Earliest,
            StartAt::Latest => OffsetSpec::Latest,
            StartAt::Error => {
                let group = self.config.group.clone();
                let topic = topic.clone();
                let partition = first.partition;
                return Err(GroupError::NothingCommitted { group, topic, partition });
            }
        };
        let questions: Vec<_> =
            uncommitted.iter().map(|(id, topic)| (topic.clone(), id.partition, spec)).collect();
        let cluster = self.coordinator.cluster();
        let asked = partitions::list_offsets_once(
            cluster,
            &questions,
            self.config.consumer.isolation,
            deadline,
        )
        .await;
        let answers = asked.map_err(to_consume_error)?;
        for ((partition, topic), answer) in uncommitted.into_iter().zip(answers) {
            match answer {
                Ok(ListedOffset { offset, .. }) => {
                    starts.push(Start { partition, topic, offset, is_committed: false });
                }
                // The topic or partition is newer than this client's metadata, or deleted; then the
                // group will revoke it.
                Err(AdminError::UnknownTopic { .. } | AdminError::UnknownPartition { .. }) => {}
                Err(error) => attempt.fail(to_consume_error(error).into()),
            }
        }
        Ok(starts)
    }

    /// The names of the partitions' topics. Deleted topics are missing. `is_stale`: refresh the
    /// metadata first.
    async fn names_of(
        &self,
        partitions: &BTreeSet<TopicPartition>,
        is_stale: bool,
        deadline: Instant,
    ) -> Result<BTreeMap<TopicPartition, Arc<str>>, GroupError> {
        let cluster = self.coordinator.cluster();
        let mut metadata = cluster.metadata();
        let topics: BTreeSet<_> = partitions.iter().map(|id| id.topic_id).collect();
        let unknown = |id: &TopicId| is_stale || metadata.name_of(*id).is_none();
        let unknown: Vec<_> = topics.into_iter().filter(unknown).collect();
        if !unknown.is_empty() {
            let request = MetadataRequest::by_id(unknown);
            let ask =
                |page| async move { cluster.ask(&Target::Any, &page, Retry::Read, deadline).await };
            metadata = cluster.update_metadata(pages::metadata(request, ask).await?, &[]);
        }
        let name = |id: &TopicPartition| Some((*id, metadata.name_of(id.topic_id)?.clone()));
        Ok(partitions.iter().filter_map(name).collect())
    }
}

fn is_fenced(error: &GroupError) -> bool {
    matches!(
        error.code(),
        Some(ErrorCode::UnknownMember | ErrorCode::FencedMemberEpoch | ErrorCode::FencedInstance)
    )
}
