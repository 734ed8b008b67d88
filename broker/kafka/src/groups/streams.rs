//! Streams groups (KIP-1071): `StreamsGroupHeartbeat`, which also creates the application's internal
//! topics, and `StreamsGroupDescribe`.

use tidemark_connection::{Pending, Started};
use tidemark_coordinator::groups::streams::{StreamsHeartbeat, StreamsOutcome};
use tidemark_protocol::{
    ErrorCode, Failure,
    kafka::{
        StrBytes,
        messages::api_versions_response::ApiVersion,
        streams::{
            Api, DecodeError, DescribeRequest, DescribeResponse, DescribedGroup, HeartbeatRequest,
            HeartbeatResponse, Request, TopicInfo, VERSION_MAX, Wire, encode_response, status,
        },
    },
    messages::{CreateTopicRequest, Operation},
};
use tidemark_service::{Guarded, groups::streams, topics::create_topic::create_topic};

use super::classic::shown;
use crate::{
    Context, KafkaHandler,
    admin::{topic_batch::change_all, topic_configs},
    distinct,
    reply::{Replier, refused_in_streams},
    security::authorized_operations,
};

/// The first version of the heartbeat whose clients know the status for missing client tags.
const WITH_TAG_STATUS: i16 = 1;
/// The heartbeat interval right after the internal topics were created.
const CREATED_INTERVAL_MS: i32 = 200;
/// A heartbeat waits for the creation of topics for its interval, but within these bounds.
const CREATION_TIMEOUT_MS: (i32, i32) = (500, 10_000);
/// Most failed creations that a status explains.
const FAILURES_SHOWN_MAX: usize = 3;
/// `TopologyDescriptionStatus`, as from a Kafka without a plugin for descriptions (KIP-1331).
const DESCRIPTION_NOT_STORED: i8 = 1;
/// `AuthorizedOperations`, unless the request asks for them.
const OPERATIONS_OMITTED: i32 = i32::MIN;

/// The rows for `ApiVersions`.
pub(crate) fn rows() -> impl Iterator<Item = ApiVersion> {
    let row = |api: &Api| ApiVersion::default().with_api_key(*api as i16);
    Api::ALL.iter().map(move |api| row(api).with_max_version(VERSION_MAX))
}

pub(crate) fn begin(handler: &KafkaHandler, request: &Request) -> Started {
    let context = Context {
        broker: handler.broker.clone(),
        is_private: handler.is_private,
        client: handler.client,
        has_produced: handler.has_produced,
        version: request.version,
        client_id: request.client_id.clone().map(StrBytes::from_string),
    };
    let started = if request.api == Api::StreamsGroupDescribe {
        request.decode().map(|message| answer(handler, request, describe(context, message)))
    } else {
        match request.decode() {
            Err(malformed @ DecodeError::Malformed(_)) => Err(malformed),
            message => Ok(answer(handler, request, heartbeat(context, message, handler.opened_ms))),
        }
    };
    let Request { api, version, .. } = request;
    started.unwrap_or_else(|error| handler.closing(format!("{api:?} version {version}: {error}")))
}

fn answer<R: Wire>(
    handler: &KafkaHandler,
    request: &Request,
    response: impl Future<Output = R> + Send + 'static,
) -> Started {
    let replier = Replier::for_streams(&handler.broker, request);
    let Request { version, correlation, wire_bytes, .. } = *request;
    let reply =
        async move { replier.whole(encode_response(&response.await, version, correlation)) };
    Started::Reply { held_bytes: wire_bytes, pending: Pending::Waiting(Box::pin(reply)) }
}

async fn heartbeat(
    context: Context,
    request: Result<HeartbeatRequest, DecodeError>,
    connected_ms: u64,
) -> HeartbeatResponse {
    let outcome = async {
        // Only a topology makes a request that large.
        let request = request.map_err(|error| {
            Failure::new(ErrorCode::InvalidConfig, format!("the topology is too large: {error}"))
        })?;
        let mut beat = StreamsHeartbeat { request, connected_ms, ..StreamsHeartbeat::default() };
        shown(context.quota_id()).clone_into(&mut beat.client_id);
        Box::pin(streams::heartbeat(&context.broker, beat)).await
    };
    let StreamsOutcome { mut response, missing_topics } = match outcome.await {
        Ok(outcome) => outcome,
        Err(failure) => {
            let mut response = HeartbeatResponse::default();
            response.error_code =
                refused_in_streams(&context, Api::StreamsGroupHeartbeat, &failure);
            (response.error_message, response.status) = (Some(failure.message), Some(Vec::new()));
            response.acceptable_recovery_lag = -1;
            return response;
        }
    };
    let statuses = response.status.get_or_insert_default();
    statuses
        .retain(|it| it.code != status::MISSING_CLIENT_TAGS || context.version >= WITH_TAG_STATUS);
    if let Some(status) = statuses.iter_mut().find(|it| it.code == status::MISSING_INTERNAL_TOPICS)
    {
        let timeout_ms = response.heartbeat_interval_ms;
        let timeout_ms = timeout_ms.clamp(CREATION_TIMEOUT_MS.0, CREATION_TIMEOUT_MS.1);
        let failures = Box::pin(create_all(&context.broker, missing_topics, timeout_ms)).await;
        if failures.is_empty() {
            response.heartbeat_interval_ms =
                response.heartbeat_interval_ms.min(CREATED_INTERVAL_MS);
        }
        for (topic, Failure { message, .. }) in failures.iter().take(FAILURES_SHOWN_MAX) {
            status.detail = format!("{}; cannot create {topic}: {message}", status.detail);
        }
    }
    response
}

/// Creates topics as the member, and returns those that failed. As in Kafka, it creates none unless it may
/// create all.
async fn create_all(
    broker: &Guarded,
    mut topics: Vec<TopicInfo>,
    timeout_ms: i32,
) -> Vec<(String, Failure)> {
    // The coordinator's metadata may lag behind the broker's.
    let image = broker.image();
    topics.retain(|topic| image.topic(&topic.name).is_none());
    let may = |topic: &TopicInfo| {
        broker.may_here_or_everywhere(
            &image,
            Operation::Create,
            tidemark_service::topic(&topic.name),
        )
    };
    if let Some(denied) = topics.iter().position(|topic| !may(topic)) {
        // Its attempt fails, and the audit log records the denial.
        topics = vec![topics.swap_remove(denied)];
    }
    let create_one = |topic: TopicInfo, timeout_ms| async move {
        let failure = create(broker, &topic, timeout_ms).await.err()?;
        // Another member may have been quicker.
        (failure.code != ErrorCode::TopicExists).then_some((topic.name, failure))
    };
    change_all(topics, timeout_ms, create_one).await.into_iter().flatten().collect()
}

async fn create(broker: &Guarded, topic: &TopicInfo, timeout_ms: u32) -> Result<(), Failure> {
    let configs =
        topic.topic_configs.iter().map(|one| (one.key.as_str(), Some(one.value.as_str())));
    let request = CreateTopicRequest {
        name: topic.name.clone(),
        partitions: Some(topic.partitions.cast_unsigned()),
        // Both 0 and -1 ask for the default.
        replication_factor: u16::try_from(topic.replication_factor).ok().filter(|it| *it > 0),
        settings: topic_configs::settings(configs, ErrorCode::InvalidConfig)?,
        validate_only: false,
        timeout_ms,
    };
    create_topic(broker.clone(), request).await.map(drop)
}

async fn describe(context: Context, request: DescribeRequest) -> DescribeResponse {
    let mut response = DescribeResponse::default();
    for group in distinct(request.group_ids, String::clone) {
        let described = streams::describe(&context.broker, &group).await;
        let is_found = described.is_ok();
        let mut shown = described.unwrap_or_else(|failure| {
            let mut shown = DescribedGroup::default();
            shown.error_code = refused_in_streams(&context, Api::StreamsGroupDescribe, &failure);
            shown.error_message = Some(failure.message);
            shown
        });
        shown.authorized_operations = if is_found && request.include_authorized_operations {
            authorized_operations(&context.broker, tidemark_service::group(&group))
        } else {
            OPERATIONS_OMITTED
        };
        if is_found && request.include_topology_description {
            shown.topology_description_status = DESCRIPTION_NOT_STORED;
        }
        shown.group_id = group;
        response.groups.push(shown);
    }
    response
}
