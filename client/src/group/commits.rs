//! Commits a member's offsets from a dedicated task, one request at a time. Commits that arrive in
//! the meantime are coalesced into the next request, where a partition's later offset replaces the
//! earlier one.
//!
//! A commit belongs to the [`CommitGeneration`] in which it was made, and must not be sent in a
//! later one: other members may have owned the partitions in between and committed higher offsets.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use tidemark_protocol::{
    ErrorCode, Failure, TopicPartition,
    messages::{CommitOffsetsRequest, CommitOffsetsResponse, GroupMember, OffsetToCommit},
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep},
};

use super::member::Membership;
use crate::{
    coordinator::{ATTEMPT_TIMEOUT, Coordinator},
    error::GroupError,
    telemetry,
};

/// Commits that may wait in the queue. Further callers wait for room.
pub(super) const COMMITS_QUEUED_MAX: usize = 256;
/// Most offsets in one request.
const OFFSETS_PER_REQUEST_MAX: usize = 5_000;

/// Counts how often partitions were lost while commits for them may have been under way.
#[derive(Clone, Debug, Default)]
pub(super) struct CommitGeneration(Arc<AtomicU64>);

impl CommitGeneration {
    /// Invalidates all earlier commits.
    pub(super) fn end(&self) {
        self.0.fetch_add(1, Ordering::AcqRel);
    }

    pub(super) fn now(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }
}

/// Offsets to commit, and the caller that waits for the outcome.
#[derive(Debug)]
pub(super) struct Commit {
    pub(super) generation: u64,
    pub(super) offsets: BTreeMap<TopicPartition, OffsetToCommit>,
    pub(super) reply: Option<oneshot::Sender<Result<(), GroupError>>>,
}

/// The committing task.
pub(super) struct Committer {
    pub(super) group: String,
    pub(super) member: Arc<str>,
    pub(super) instance: Option<String>,
    pub(super) coordinator: Coordinator,
    pub(super) membership: watch::Receiver<Membership>,
    pub(super) generation: CommitGeneration,
    pub(super) queue: mpsc::Receiver<Commit>,
    /// Set when a commit has failed and no caller waited for it.
    pub(super) failed: Arc<AtomicBool>,
    pub(super) timeout: Duration,
}

type Outcomes = BTreeMap<TopicPartition, Result<(), Failure>>;

impl Committer {
    /// Commits until the consumer is dropped.
    pub(super) async fn run(mut self) {
        let mut next_generation = None;
        loop {
            let waiting = next_generation.take();
            let first = match waiting {
                Some(first) => first,
                None => match self.queue.recv().await {
                    Some(first) => first,
                    None => return,
                },
            };
            let (generation, mut offsets) = (first.generation, first.offsets.clone());
            let mut commits = vec![first];
            while offsets.len() < OFFSETS_PER_REQUEST_MAX
                && let Ok(next) = self.queue.try_recv()
            {
                if next.generation != generation {
                    next_generation = Some(next);
                    break;
                }
                offsets.extend(next.offsets.clone());
                commits.push(next);
            }
            let (began, is_empty) = (Instant::now(), offsets.is_empty());
            let outcome = self.commit(generation, offsets).await;
            if !is_empty {
                let is_success = outcome.as_ref().is_ok_and(|it| it.values().all(Result::is_ok));
                telemetry::committed(&self.group, began.elapsed(), is_success);
            }
            for commit in commits {
                let result = match &outcome {
                    Ok(outcomes) => result_of(&commit, outcomes),
                    Err(error) => Err(error.clone()),
                };
                let undelivered = match commit.reply {
                    // The caller may have stopped waiting.
                    Some(reply) => reply.send(result).err(),
                    None => Some(result),
                };
                if let Some(Err(error)) = undelivered {
                    self.failed.store(true, Ordering::Relaxed);
                    tracing::warn!(group = self.group, %error, "offsets were not committed");
                }
            }
        }
    }

    async fn commit(
        &self,
        generation: u64,
        offsets: BTreeMap<TopicPartition, OffsetToCommit>,
    ) -> Result<Outcomes, GroupError> {
        if offsets.is_empty() {
            // A commit without offsets only waits for earlier ones.
            return Ok(Outcomes::new());
        }
        let partitions: Vec<_> = offsets.keys().copied().collect();
        let offsets: Vec<_> = offsets.into_values().collect();
        let deadline = Instant::now() + self.timeout;
        let mut backoff = self.coordinator.cluster().backoff();
        loop {
            // Read the epoch first: the generation ends before the member gets a new epoch.
            let epoch = self.membership.borrow().epoch;
            if generation != self.generation.now() {
                let message = "the partitions were lost before these offsets were committed";
                let failure = Failure::new(ErrorCode::FencedMemberEpoch, message);
                return Err(GroupError::CommitRefused { failure });
            }
            let request = CommitOffsetsRequest {
                group: self.group.clone(),
                member: Some(GroupMember {
                    member: self.member.to_string(),
                    epoch,
                    instance: self.instance.clone(),
                }),
                offsets: offsets.clone(),
                timeout_ms: u32::try_from(self.timeout.as_millis()).unwrap_or(u32::MAX),
            };
            let attempt = deadline.min(Instant::now() + ATTEMPT_TIMEOUT);
            let asked = self.coordinator.try_ask(&request, Duration::ZERO, attempt).await;
            let error = match asked {
                Ok(CommitOffsetsResponse { partitions: outcomes }) => {
                    let mut outcomes = partitions.into_iter().zip(outcomes).collect();
                    self.ignore_deleted_topics(&mut outcomes, attempt).await;
                    return Ok(outcomes);
                }
                Err(error) => error,
            };
            // Safe to retry: only this task commits for this member. A heartbeat may bring a newer
            // epoch meanwhile.
            let pause = backoff.after_failure();
            if !error.is_retriable() || Instant::now() + pause >= deadline {
                return Err(error.into());
            }
            tracing::debug!(group = self.group, %error, ?pause, "retrying a commit");
            sleep(pause).await;
        }
    }

    /// Ignores failures for deleted topics whose partitions are still assigned: there is nothing to
    /// commit.
    async fn ignore_deleted_topics(&self, outcomes: &mut Outcomes, deadline: Instant) {
        let is_unknown = |outcome: &Result<(), Failure>| {
            outcome.as_ref().is_err_and(|it| it.code == ErrorCode::UnknownTopicOrPartition)
        };
        let mut unknown: Vec<_> =
            outcomes.iter_mut().filter(|(_, outcome)| is_unknown(outcome)).collect();
        if unknown.is_empty() {
            return;
        }
        let cluster = self.coordinator.cluster();
        let known = cluster.metadata();
        let names: BTreeSet<_> =
            unknown.iter().filter_map(|(id, _)| known.name_of(id.topic_id).cloned()).collect();
        // The coordinator may only not know a new topic yet. The refresh ignores answers older than
        // the metadata here.
        let names: Vec<_> = names.into_iter().collect();
        if let Ok(fresh) = cluster.refresh(&names, deadline).await {
            for (id, outcome) in &mut unknown {
                if fresh.name_of(id.topic_id).is_none() {
                    **outcome = Ok(());
                }
            }
        }
    }
}

/// The result of one commit: the first failure among its partitions, if any.
fn result_of(commit: &Commit, outcomes: &Outcomes) -> Result<(), GroupError> {
    for partition in commit.offsets.keys() {
        match outcomes.get(partition) {
            Some(Ok(())) => {}
            Some(Err(failure)) => {
                return Err(GroupError::CommitRefused { failure: failure.clone() });
            }
            None => {
                let failure = Failure::new(ErrorCode::Internal, "the response omits a partition");
                return Err(GroupError::CommitRefused { failure });
            }
        }
    }
    Ok(())
}
