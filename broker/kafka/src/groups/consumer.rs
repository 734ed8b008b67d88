//! Members of groups with server-side assignment (KIP-848). One API serves to join, stay, report
//! and leave.

use std::{collections::BTreeSet, time::Duration};

use futures_util::{FutureExt, future::BoxFuture};
use tidemark_coordinator::groups::{Assignor, Heartbeat, JOIN_EPOCH, Subscription};
use tidemark_protocol::{
    ErrorCode, Failure, TopicId,
    kafka::{
        StrBytes,
        messages::{
            ApiKey, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
            consumer_group_heartbeat_response::{Assignment, TopicPartitions},
        },
    },
    limits::TOPIC_NAME_BYTES_MAX,
};
use tidemark_service::groups::heartbeat::beat;
use uuid::Uuid;

use super::{
    admin::UNIFORM,
    classic::{REBALANCE_TIMEOUT_MS_MAX, check_instance, shown},
};
use crate::{Context, milliseconds, numbers_by_topic, reply::refused, unsigned};

/// Shortest heartbeat interval while partitions move. librdkafka uses the interval as the request's timeout, and the response
/// waits for an fsync. After a timeout it may apply an assignment that the lost response has withdrawn.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

pub(crate) async fn heartbeat(
    context: Context,
    request: ConsumerGroupHeartbeatRequest,
) -> BoxFuture<'static, ConsumerGroupHeartbeatResponse> {
    // In version 0 the broker chooses the member's id.
    let member = if request.member_id.is_empty() {
        context.broker.tasks.random_id().to_string()
    } else {
        request.member_id.to_string()
    };
    let wanted = wanted(&context, &request, member.clone());
    let is_complete = wanted.rebalance_timeout_ms.is_some() && wanted.subscription.is_some();
    let (reported, epoch) = (wanted.owned.clone(), wanted.epoch);
    let heard = match check(&request, context.version) {
        Ok(()) => Ok(beat(&context.broker, wanted).await),
        Err(failure) => Err(failure),
    };
    let answer = async move {
        let heard = async { heard?.await };
        let answer = match heard.await {
            Ok(answer) => answer,
            Err(failure) => {
                return ConsumerGroupHeartbeatResponse::default()
                    .with_error_code(refused(&context, ApiKey::ConsumerGroupHeartbeat, &failure))
                    .with_error_message(Some(StrBytes::from_string(failure.message)));
            }
        };
        let leaves = answer.epoch < JOIN_EPOCH;
        // The coordinator leaves out an assignment that equals the reported one. To Kafka's clients
        // that means "as last sent", which they may not have applied yet. A new epoch may have taken
        // that assignment back, so it comes with the current one, and so does a complete request.
        let is_repeated = !leaves && (is_complete || answer.epoch != epoch);
        let assignment = answer.assignment.or(reported.filter(|_| is_repeated)).map(|assigned| {
            // Nothing is left out, even of a topic that has just been deleted. librdkafka acknowledges only an
            // assignment that differs from the last, so it would never confirm the coordinator's revocation.
            let topics = numbers_by_topic(assigned).into_iter().map(|(id, partitions)| {
                TopicPartitions::default()
                    .with_topic_id(Uuid::from_bytes(id.0))
                    .with_partitions(partitions)
            });
            Assignment::default().with_topic_partitions(topics.collect())
        });
        let shortest = context.broker.config.group_heartbeat_interval.min(INTERVAL_MIN);
        let interval = Duration::from_millis(answer.heartbeat_interval_ms).max(shortest);
        ConsumerGroupHeartbeatResponse::default()
            .with_member_id(Some(StrBytes::from_string(member)))
            .with_member_epoch(answer.epoch)
            .with_heartbeat_interval_ms(if leaves { 0 } else { milliseconds(interval) })
            .with_assignment(assignment)
    };
    answer.boxed()
}

/// Refuses what Kafka refuses and Tidemark's own protocol does not have.
fn check(request: &ConsumerGroupHeartbeatRequest, version: i16) -> Result<(), Failure> {
    check_instance(request.instance_id.as_deref())?;
    let joins = request.member_epoch == JOIN_EPOCH;
    let owns_nothing = request.topic_partitions.as_ref().is_some_and(Vec::is_empty);
    let why = if request.member_id.is_empty() && !(joins && version == 0) {
        "a member must have an id"
    } else if joins && !owns_nothing {
        "a joining member must send an empty list of owned partitions"
    } else {
        return Ok(());
    };
    Err(Failure::new(ErrorCode::InvalidRequest, why))
}

fn wanted(context: &Context, request: &ConsumerGroupHeartbeatRequest, member: String) -> Heartbeat {
    let text = |text: &Option<StrBytes>| text.as_ref().map(ToString::to_string);
    let names = request.subscribed_topic_names.as_ref();
    let regex = text(&request.subscribed_topic_regex);
    // What a leaving member says about itself must not keep it in the group.
    let stays = request.member_epoch >= JOIN_EPOCH;
    // Kafka accepts names that no topic can have.
    let topics =
        names.into_iter().flatten().filter(|it| (1..=TOPIC_NAME_BYTES_MAX).contains(&it.len()));
    let subscription = (stays && (names.is_some() || regex.is_some())).then(|| Subscription {
        topics: topics.map(|name| name.to_string()).collect(),
        regex: regex.filter(|regex| !regex.is_empty()),
    });
    let assignor = text(&request.server_assignor);
    let assignor = assignor
        .map(|name| if name == UNIFORM { Assignor::Sticky.name().to_owned() } else { name });
    let owned = request.topic_partitions.as_ref().map(|topics| {
        let partitions = topics.iter().flat_map(|topic| {
            let id = TopicId(topic.topic_id.into_bytes());
            topic.partitions.iter().map(move |index| crate::partition(id, *index))
        });
        partitions.collect::<BTreeSet<_>>()
    });
    // -1: unchanged. Kafka accepts 0.
    let rebalance_timeout_ms = (request.rebalance_timeout_ms >= 0)
        .then(|| unsigned(request.rebalance_timeout_ms).clamp(1, REBALANCE_TIMEOUT_MS_MAX));
    Heartbeat {
        group: request.group_id.to_string(),
        member,
        epoch: request.member_epoch,
        // Kafka's clients send none: they rely on the order of their connection.
        sequence: None,
        instance: text(&request.instance_id),
        rack: text(&request.rack_id),
        client_id: shown(context.client_id.as_deref().unwrap_or_default()).to_owned(),
        host: context.broker.caller().peer_ip.to_string(),
        user: context.broker.caller().reader(),
        subscription,
        rebalance_timeout_ms,
        assignor,
        owned,
        missed_processing_deadline: false,
    }
}
