//! `DescribeCluster` and `UnregisterBroker`.

use tidemark_protocol::{
    BrokerId,
    kafka::{
        ResponseError, StrBytes,
        messages::{
            ApiKey, DescribeClusterRequest, DescribeClusterResponse, UnregisterBrokerRequest,
            UnregisterBrokerResponse, describe_cluster_response::DescribeClusterBroker,
        },
    },
    messages::{BrokerChange, ChangeBrokerRequest, Operation},
};
use tidemark_security::access::CLUSTER;
use tidemark_service::cluster::change_broker::change_broker;

use crate::{
    Context, TIMEOUT_MS,
    metadata::{controller, number},
    reply::refused,
    security::authorized_operations,
};

/// First versions that have these fields.
const CLUSTER_WITH_FENCED: i16 = 2;
const CLUSTER_WITH_ENDPOINTS: i16 = 1;
/// The endpoints that clients may ask for.
const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

/// Tools with `--bootstrap-controller` ask for controllers. They get the brokers, too: every one of
/// them passes on what only the active controller can do.
pub(crate) async fn describe_cluster(
    context: Context,
    request: DescribeClusterRequest,
) -> DescribeClusterResponse {
    let has_endpoints = context.version >= CLUSTER_WITH_ENDPOINTS;
    if has_endpoints && !matches!(request.endpoint_type, BROKERS | CONTROLLERS) {
        let message = format!("unsupported endpoint type {}", request.endpoint_type);
        return DescribeClusterResponse::default()
            .with_error_code(ResponseError::UnsupportedEndpointType.code())
            .with_error_message(Some(StrBytes::from_string(message)));
    }
    if context.broker.is_unauthenticated() {
        context.broker.audit_denial(Operation::Describe, CLUSTER);
        let failure = context.broker.denial(Operation::Describe, CLUSTER);
        return DescribeClusterResponse::default()
            .with_error_code(refused(&context, ApiKey::DescribeCluster, &failure))
            .with_error_message(Some(StrBytes::from_string(failure.message)));
    }
    let found = context.cluster();
    let controller = controller(&found);
    let shows_fenced = request.include_fenced_brokers;
    let brokers = found.brokers.into_iter().filter(|broker| shows_fenced || !broker.fenced);
    let brokers = brokers.map(|broker| {
        let shown = DescribeClusterBroker::default()
            .with_broker_id(number(Some(broker.id)).into())
            .with_host(StrBytes::from_string(broker.host))
            .with_port(broker.port.into())
            .with_rack(broker.rack.map(StrBytes::from_string));
        if context.version >= CLUSTER_WITH_FENCED {
            shown.with_is_fenced(broker.fenced)
        } else {
            shown
        }
    });
    let mut response = DescribeClusterResponse::default()
        .with_cluster_id(StrBytes::from_string(found.cluster_id))
        .with_controller_id(controller.into())
        .with_brokers(brokers.collect());
    if has_endpoints {
        response.endpoint_type = request.endpoint_type;
    }
    if request.include_cluster_authorized_operations {
        response.cluster_authorized_operations = authorized_operations(&context.broker, CLUSTER);
    }
    response
}

pub(crate) async fn unregister(
    context: Context,
    request: UnregisterBrokerRequest,
) -> UnregisterBrokerResponse {
    let change = ChangeBrokerRequest {
        broker: BrokerId::try_from(request.broker_id.0).unwrap_or(BrokerId::MAX),
        change: BrokerChange::Unregister,
        validate_only: false,
        timeout_ms: TIMEOUT_MS,
    };
    match change_broker(context.broker.clone(), change).await {
        Ok(_) => UnregisterBrokerResponse::default().with_error_message(None),
        Err(failure) => UnregisterBrokerResponse::default()
            .with_error_code(refused(&context, ApiKey::UnregisterBroker, &failure))
            .with_error_message(Some(StrBytes::from_string(failure.message))),
    }
}
