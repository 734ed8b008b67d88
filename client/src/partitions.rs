//! Splits a multi-partition request into one request per leader.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures_util::future::join_all;
use tidemark_protocol::{
    ErrorCode, Failure, LeaderEpoch, PartitionIndex, TimestampMs, TopicPartition,
    api::Request,
    limits::REQUEST_PARTITIONS_MAX,
    messages::{
        Isolation, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListedOffset,
        OffsetQuery,
    },
};
use tokio::time::{Instant, sleep};

use crate::{
    cluster::{Cluster, Retry, Target},
    error::{AdminError, RequestError},
};

/// Which offset of a partition to look up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetSpec {
    /// The log start offset: that of the first record that still exists.
    Earliest,
    /// Where the next record will be readable: the high watermark, or with
    /// [`Isolation::ReadCommitted`] the first offset of the oldest open transaction.
    Latest,
    /// That of the first record with this timestamp or a later one, in milliseconds since the Unix
    /// epoch; the same as [`Self::Latest`] if there is none.
    Timestamp(TimestampMs),
    /// That of the record with the largest timestamp.
    MaxTimestamp,
}

/// A partition in a request: its index in the caller's list, its id and its leader's epoch.
pub(crate) type LedPartition = (usize, TopicPartition, LeaderEpoch);

/// Looks up offsets. The outcomes are in the order of `questions`.
pub(crate) async fn list_offsets<T: AsRef<str>>(
    cluster: &Cluster,
    questions: &[(T, PartitionIndex, OffsetSpec)],
    isolation: Isolation,
    deadline: Instant,
) -> Result<Vec<Result<ListedOffset, AdminError>>, AdminError> {
    let leaders = LeaderRequests { cluster, retry: Retry::Read, deadline };
    let request = list_request(questions, isolation);
    leaders.ask(&partitions(questions), request, |answer| answer.partitions).await
}

/// Like [`list_offsets`], but without retries, so that one unavailable leader does not delay the
/// outcomes of the others.
pub(crate) async fn list_offsets_once<T: AsRef<str>>(
    cluster: &Cluster,
    questions: &[(T, PartitionIndex, OffsetSpec)],
    isolation: Isolation,
    deadline: Instant,
) -> Result<Vec<Result<ListedOffset, AdminError>>, AdminError> {
    let leaders = LeaderRequests { cluster, retry: Retry::Read, deadline };
    let all: Vec<usize> = (0..questions.len()).collect();
    let request = list_request(questions, isolation);
    let outcomes = |answer: ListOffsetsResponse| answer.partitions;
    let mut asked = leaders.ask_once(&partitions(questions), &all, &request, &outcomes).await?;
    asked.sort_by_key(|(at, _)| *at);
    Ok(asked.into_iter().map(|(_, outcome)| outcome).collect())
}

fn partitions<T>(questions: &[(T, PartitionIndex, OffsetSpec)]) -> Vec<(&T, PartitionIndex)> {
    questions.iter().map(|(topic, index, _)| (topic, *index)).collect()
}

fn list_request<T>(
    questions: &[(T, PartitionIndex, OffsetSpec)],
    isolation: Isolation,
) -> impl Fn(&[LedPartition]) -> ListOffsetsRequest {
    move |chosen| ListOffsetsRequest {
        partitions: chosen
            .iter()
            .map(|(at, partition, epoch)| {
                let (query, timestamp_ms) = match questions[*at].2 {
                    OffsetSpec::Earliest => (OffsetQuery::Earliest, 0),
                    OffsetSpec::Latest => (OffsetQuery::Latest, 0),
                    OffsetSpec::Timestamp(timestamp_ms) => (OffsetQuery::Timestamp, timestamp_ms),
                    OffsetSpec::MaxTimestamp => (OffsetQuery::MaxTimestamp, 0),
                };
                let leader_epoch = Some(*epoch);
                ListOffsetsPartition { partition: *partition, leader_epoch, query, timestamp_ms }
            })
            .collect(),
        isolation,
    }
}

/// Sends requests to the leaders of partitions. Use it only for requests that are safe to repeat.
pub(crate) struct LeaderRequests<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) retry: Retry,
    pub(crate) deadline: Instant,
}

impl LeaderRequests<'_> {
    /// Asks the leader of each partition. Refreshes the metadata and asks again while errors are
    /// retriable and time is left.
    pub(crate) async fn ask<N, R, T>(
        &self,
        partitions: &[(N, PartitionIndex)],
        request: impl Fn(&[LedPartition]) -> R,
        outcomes: impl Fn(R::Response) -> Vec<Result<T, Failure>>,
    ) -> Result<Vec<Result<T, AdminError>>, AdminError>
    where
        N: AsRef<str>,
        R: Request,
    {
        let Self { cluster, retry, deadline } = *self;
        let mut results: Vec<Option<Result<T, AdminError>>> =
            partitions.iter().map(|_| None).collect();
        let mut open: Vec<usize> = (0..partitions.len()).collect();
        let mut backoff = cluster.backoff();
        let mut outcomes_now = self.ask_once(partitions, &open, &request, &outcomes).await?;
        loop {
            for (at, outcome) in outcomes_now {
                let keeps_earlier = matches!(
                    (&results[at], &outcome),
                    (Some(Err(AdminError::Request(earlier))), Err(last))
                        if retry.reports_earlier(earlier, last.is_retriable())
                );
                if !keeps_earlier {
                    results[at] = Some(outcome);
                }
            }
            open.retain(|at| matches!(&results[*at], Some(Err(error)) if error.is_retriable()));
            let pause = backoff.after_failure();
            if open.is_empty() || Instant::now() + pause >= deadline {
                break;
            }
            sleep(pause).await;
            let topics: Vec<Arc<str>> =
                open.iter().map(|at| partitions[*at].0.as_ref().into()).collect();
            let again = match cluster.refresh(&topics, deadline).await {
                Ok(_) => self.ask_once(partitions, &open, &request, &outcomes).await,
                Err(error) => Err(error.into()),
            };
            outcomes_now = match again {
                Ok(outcomes) => outcomes,
                // Other partitions may have been changed, and the caller has to learn that.
                Err(_) if retry == Retry::Idempotent => break,
                // Whether the last retry gets its response in time is a matter of chance.
                Err(_) if Instant::now() >= deadline => break,
                Err(error) => return Err(error),
            };
        }
        Ok(results.into_iter().map(|outcome| outcome.expect("all were asked")).collect())
    }

    /// Asks the leaders of the `open` partitions once, all at the same time. Returns each outcome
    /// with the partition's index in `partitions`.
    async fn ask_once<N, R, T>(
        &self,
        partitions: &[(N, PartitionIndex)],
        open: &[usize],
        request: &impl Fn(&[LedPartition]) -> R,
        outcomes: &impl Fn(R::Response) -> Vec<Result<T, Failure>>,
    ) -> Result<Vec<(usize, Result<T, AdminError>)>, AdminError>
    where
        N: AsRef<str>,
        R: Request,
    {
        let Self { cluster, retry, deadline } = *self;
        let (by_leader, failed) = group_by_leader(cluster, partitions, open, deadline).await?;
        let asked = by_leader.into_iter().map(async |(address, chosen)| {
            let target = Target::Address(address);
            let mut results = Vec::with_capacity(chosen.len());
            for chosen in chosen.chunks(REQUEST_PARTITIONS_MAX) {
                let asked = cluster.ask(&target, &request(chosen), retry, deadline).await;
                let asked = split_outcomes(asked, chosen.len(), outcomes);
                let found = chosen.iter().zip(asked);
                results.extend(found.map(|((at, ..), it)| (*at, it.map_err(AdminError::from))));
            }
            results
        });
        let mut results: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
        results.extend(failed.into_iter().map(|(at, error)| (at, Err(error))));
        Ok(results)
    }
}

type ByLeader = (BTreeMap<Arc<str>, Vec<LedPartition>>, Vec<(usize, AdminError)>);

/// Groups partitions by the address of their leader; those without a leader get an error.
async fn group_by_leader<N: AsRef<str>>(
    cluster: &Cluster,
    partitions: &[(N, PartitionIndex)],
    open: &[usize],
    deadline: Instant,
) -> Result<ByLeader, AdminError> {
    // One request for all outdated topics: the loop below would send one for each.
    let known = cluster.metadata();
    let is_outdated = |name: &&str| {
        known.topic(name).is_none_or(|it| it.learned.elapsed() >= cluster.config().metadata_max_age)
    };
    let names = open.iter().map(|at| partitions[*at].0.as_ref());
    let outdated: BTreeSet<&str> = names.filter(is_outdated).collect();
    if outdated.len() > 1 {
        let outdated: Vec<Arc<str>> = outdated.into_iter().map(Arc::from).collect();
        cluster.refresh(&outdated, deadline).await?;
    }
    let mut by_leader: BTreeMap<Arc<str>, Vec<LedPartition>> = BTreeMap::new();
    let mut failed = Vec::new();
    for &at in open {
        let (topic, partition) = (partitions[at].0.as_ref(), partitions[at].1);
        let Some(known) = cluster.topic(topic, deadline).await? else {
            failed.push((at, AdminError::UnknownTopic { topic: topic.into() }));
            continue;
        };
        let partitions = known.partition_count();
        if partition >= partitions {
            let topic = known.name.clone();
            failed.push((at, AdminError::UnknownPartition { topic, partition, partitions }));
            continue;
        }
        match cluster.metadata().leader(topic, partition) {
            Some(leader) => {
                let chosen = (at, TopicPartition { topic_id: known.id, partition }, leader.epoch);
                by_leader.entry(leader.address).or_default().push(chosen);
            }
            None => {
                failed.push((at, AdminError::NoLeader { topic: known.name.clone(), partition }));
            }
        }
    }
    Ok((by_leader, failed))
}

/// Splits one answer into an outcome for each partition.
fn split_outcomes<A, T>(
    asked: Result<A, RequestError>,
    count: usize,
    outcomes: impl Fn(A) -> Vec<Result<T, Failure>>,
) -> Vec<Result<T, RequestError>> {
    match asked {
        Ok(answer) => {
            let mut all: Vec<_> = outcomes(answer)
                .into_iter()
                .map(|outcome| outcome.map_err(RequestError::Refused))
                .collect();
            let missing = || {
                Err(RequestError::Refused(Failure::new(
                    ErrorCode::Internal,
                    "the broker's response omits this partition",
                )))
            };
            all.resize_with(count, missing);
            all
        }
        Err(error) => (0..count).map(|_| Err(error.clone())).collect(),
    }
}
