//! The lag of a group: its committed offsets from the coordinator here, the log ends from the
//! partitions' leaders.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::future::join_all;
use tidemark_coordinator::groups::{
    FetchOffsets, GroupDescription, GroupRequest, GroupResponse, signed_offset,
};
use tidemark_node::lag::{
    finished_above_start, measure_committed, measure_here, subtract_finished, untouched_partitions,
};
use tidemark_protocol::{
    ErrorCode, Failure, Offset, TopicId, TopicPartition,
    limits::REQUEST_PARTITIONS_MAX,
    messages::{
        DescribeLagRequest, DescribeLagResponse, DescribeThrottlingRequest,
        DescribeThrottlingResponse, GroupLag, GroupSummary, MeasureLagRequest, MeasureLagResponse,
        Operation, PartitionLag, SummarizeGroupsRequest, SummarizeGroupsResponse,
    },
    queue::SHARE,
};

use super::{ask, inspect::whole_description, wrong_answer};
use crate::{Guarded, HIDDEN, broker::Broker, group as named, queues::administer::stored};

/// Bounds the positions in memory, and the questions in the coordinators' mailbox.
const GROUPS_AT_ONCE: usize = 128;

pub async fn measure_lag(
    broker: Arc<Broker>,
    request: MeasureLagRequest,
) -> Result<MeasureLagResponse, Failure> {
    Ok(MeasureLagResponse { partitions: measure_here(&broker, &request.offsets).await })
}

pub async fn describe_lag(
    broker: Guarded,
    request: DescribeLagRequest,
) -> Result<DescribeLagResponse, Failure> {
    let DescribeLagRequest { group, timeout_ms } = request;
    let found = positions(&broker, &group, None, timeout_ms).await?;
    let count = found.known.len() + usize::from(found.hidden > 0);
    if count > REQUEST_PARTITIONS_MAX {
        let message =
            format!("group {group:?} consumes {count} partitions: too many for one response");
        return Err(Failure::new(ErrorCode::TooLarge, message));
    }
    let mut measured = measure_committed(&broker, found.committed()).await.into_iter();
    Ok(DescribeLagResponse { partitions: found.lags(&broker, &group, &mut measured).await })
}

/// Serves [`DescribeThrottlingRequest`].
pub fn describe_throttling(
    broker: &Guarded,
    request: &DescribeThrottlingRequest,
) -> Result<DescribeThrottlingResponse, Failure> {
    broker.require(Operation::Describe, named(&request.group))?;
    let rate = |(client_id, host): &(String, String)| {
        let address = host.trim_start_matches('/').parse().ok()?;
        broker.quotas.throttled.rate(address, client_id, broker.clock.now())
    };
    Ok(DescribeThrottlingResponse { rates: request.clients.iter().map(rate).collect() })
}

/// Asks each leader once for many groups.
pub async fn summarize_groups(
    broker: Guarded,
    request: SummarizeGroupsRequest,
) -> Result<SummarizeGroupsResponse, Failure> {
    let SummarizeGroupsRequest { groups, topic, timeout_ms, .. } = request;
    if groups.len() > SummarizeGroupsRequest::GROUPS_MAX {
        let message = format!("a request can name {} groups", SummarizeGroupsRequest::GROUPS_MAX);
        return Err(Failure::new(ErrorCode::TooLarge, message));
    }
    let image = broker.image();
    let mut response = SummarizeGroupsResponse::default();
    for groups in groups.chunks(GROUPS_AT_ONCE) {
        let asked = groups.iter().map(async |group| {
            // Leaving something out of a list is no denial.
            if !broker.may(&image, Operation::Describe, named(group)) {
                return Err(broker.denial(Operation::Describe, named(group)));
            }
            positions(&broker, group, topic, timeout_ms).await
        });
        let found = join_all(asked).await;
        let committed: Vec<_> = found.iter().flatten().flat_map(Positions::committed).collect();
        let mut measured = measure_committed(&broker, committed.into_iter()).await.into_iter();
        for (group, found) in groups.iter().zip(found) {
            response.groups.push(match found {
                Ok(mut found) => {
                    let protocol = found.protocol.take();
                    let lags = found.lags(&broker, group, &mut measured).await;
                    let mut summary = GroupSummary::of(&lags, topic);
                    summary.protocol = protocol;
                    Ok(summary)
                }
                Err(failure) => Err(failure),
            });
        }
    }
    Ok(response)
}

/// Where a group is in each partition of the topics that it reads or has committed an offset for.
struct Positions {
    protocol: Option<String>,
    known: BTreeMap<TopicPartition, Known>,
    /// The number of further partitions, which the caller may not see.
    hidden: usize,
}

impl Positions {
    fn committed(&self) -> impl Iterator<Item = (TopicPartition, Option<Offset>)> {
        self.known.iter().map(|(partition, known)| (*partition, known.committed))
    }

    /// Takes one measurement for each of [`Self::committed`].
    async fn lags(
        self,
        broker: &Broker,
        group: &str,
        measured: &mut impl Iterator<Item = Result<PartitionLag, Failure>>,
    ) -> Vec<GroupLag> {
        let now_ms = broker.clock.monotonic_ms();
        let mut lags = Vec::with_capacity(self.known.len());
        for ((partition, known), mut lag) in self.known.into_iter().zip(measured) {
            let Known { mut member, committed, finished } = known;
            if let (Some(finished), Ok(lag)) = (finished, &mut lag) {
                subtract_finished(&broker.coordinators, group, partition, finished, lag).await;
                // No partition of a share group belongs to one member.
                member = None;
            }
            let drained_in_ms = committed.zip(lag.as_ref().ok()).and_then(|(committed, lag)| {
                broker.lag.drained_in_ms(now_ms, group, partition, committed, lag)
            });
            lags.push(GroupLag { partition, member, committed, lag, drained_in_ms });
        }
        lags.extend((self.hidden > 0).then(|| hidden_partitions(self.hidden)));
        lags
    }
}

/// One entry for all partitions that the caller may not see, so that no client takes the sum of the
/// others for the lag of the group.
fn hidden_partitions(count: usize) -> GroupLag {
    let message = format!(
        "the lag of {count} of the group's partitions is unknown; it requires `describe` on their topics"
    );
    GroupLag {
        partition: TopicPartition { topic_id: HIDDEN, partition: 0 },
        member: None,
        committed: None,
        lag: Err(Failure::new(ErrorCode::NotAuthorized, message)),
        drained_in_ms: None,
    }
}

/// What is known of one partition of a group.
#[derive(Default)]
struct Known {
    member: Option<String>,
    committed: Option<Offset>,
    /// Of a share group: the records that it has finished above its start offset.
    finished: Option<u64>,
}

/// The positions in `topic`, or else all.
async fn positions(
    broker: &Guarded,
    group: &str,
    topic: Option<TopicId>,
    timeout_ms: u32,
) -> Result<Positions, Failure> {
    let mut known: BTreeMap<TopicPartition, Known> = BTreeMap::new();
    let GroupDescription { members, protocol, .. } =
        whole_description(broker, group, timeout_ms).await?;
    for member in members {
        for partition in member.assigned {
            known.entry(partition).or_default().member = Some(member.member.clone());
        }
    }
    let fetch = FetchOffsets {
        group: group.to_owned(),
        member: None,
        partitions: None,
        require_stable: false,
    };
    match ask(broker, Operation::Describe, group, timeout_ms, GroupRequest::FetchOffsets(fetch))
        .await?
    {
        GroupResponse::FetchOffsets(found) => {
            for one in found {
                let committed = one.outcome.ok().flatten();
                let committed = committed.and_then(|it| signed_offset::position(it.offset));
                known.entry(one.partition).or_default().committed = committed;
            }
        }
        other => return Err(wrong_answer(&other)),
    }
    if protocol.as_deref() == Some(SHARE) {
        for (_, queue) in stored(broker, group).await {
            let finished = Some(finished_above_start(&queue));
            known.entry(queue.partition).and_modify(|known| known.finished = finished);
        }
    }
    let image = broker.image();
    let untouched: Vec<_> = untouched_partitions(&image, known.keys().copied()).collect();
    known.extend(untouched.into_iter().map(|id| (id, Known::default())));
    let all = known.len();
    known.retain(|id, _| broker.may_see(&image, *id));
    let hidden = all - known.len();
    known.retain(|id, _| topic.is_none_or(|topic| topic == id.topic_id));
    Ok(Positions { protocol, known, hidden })
}
