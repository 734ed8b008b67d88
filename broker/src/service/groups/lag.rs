//! The lag of a group: its committed offsets from the coordinator here, the log ends from the
//! partitions' leaders.

use std::{collections::BTreeMap, sync::Arc};

use tidemark_coordinator::groups::{FetchOffsets, GroupRequest, GroupResponse, signed_offset};
use tidemark_protocol::{
    ErrorCode, Failure, Offset, TopicPartition,
    limits::REQUEST_PARTITIONS_MAX,
    messages::{
        DescribeLagRequest, DescribeLagResponse, GroupLag, MeasureLagRequest, MeasureLagResponse,
        Operation,
    },
};

use super::{ask, inspect::whole_description, wrong_answer};
use crate::{
    broker::Broker,
    lag::{finished_above_start, measure_committed, measure_here},
    service::{Guarded, HIDDEN, queues::administer::stored},
};

pub(crate) async fn measure_lag(
    broker: Arc<Broker>,
    request: MeasureLagRequest,
) -> Result<MeasureLagResponse, Failure> {
    Ok(MeasureLagResponse { partitions: measure_here(&broker, &request.offsets).await })
}

pub(crate) async fn describe_lag(
    broker: Guarded,
    request: DescribeLagRequest,
) -> Result<DescribeLagResponse, Failure> {
    let DescribeLagRequest { group, timeout_ms } = request;
    let mut known = positions(&broker, &group, timeout_ms).await?;
    let (image, all) = (broker.image(), known.len());
    known.retain(|id, _| broker.may_see(&image, *id));
    let hidden = (known.len() < all).then(|| hidden_partitions(all - known.len()));
    if known.len() + usize::from(hidden.is_some()) > REQUEST_PARTITIONS_MAX {
        let message =
            format!("group {group:?} consumes {all} partitions: too many for one response");
        return Err(Failure::new(ErrorCode::TooLarge, message));
    }
    let committed = known.iter().map(|(partition, known)| (*partition, known.committed));
    let measured = measure_committed(&broker, committed).await;
    let now_ms = broker.clock.monotonic_ms();
    let queues = stored(&broker, &group).await.into_iter();
    let finished: BTreeMap<_, _> =
        queues.map(|(_, it)| (it.partition, finished_above_start(&it))).collect();
    let lags = known.into_iter().zip(measured).map(|((partition, known), mut lag)| {
        let Known { mut member, committed } = known;
        if let (Some(finished), Ok(lag)) = (finished.get(&partition), &mut lag) {
            // No partition of a share group belongs to one member.
            (lag.records, member) = (lag.records.saturating_sub(*finished), None);
        }
        let drained_in_ms = committed.zip(lag.as_ref().ok()).and_then(|(committed, lag)| {
            broker.lag.drained_in_ms(now_ms, &group, partition, (committed, lag))
        });
        GroupLag { partition, member, committed, lag, drained_in_ms }
    });
    Ok(DescribeLagResponse { partitions: lags.chain(hidden).collect() })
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
}

/// Every partition that the group reads or has committed an offset for.
async fn positions(
    broker: &Guarded,
    group: &str,
    timeout_ms: u32,
) -> Result<BTreeMap<TopicPartition, Known>, Failure> {
    let mut known: BTreeMap<TopicPartition, Known> = BTreeMap::new();
    for member in whole_description(broker, group, timeout_ms).await?.members {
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
    match ask(broker, (Operation::Describe, group), timeout_ms, GroupRequest::FetchOffsets(fetch))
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
    Ok(known)
}
