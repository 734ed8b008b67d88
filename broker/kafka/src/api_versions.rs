//! `ApiVersions`, the first request of a client: which APIs the broker serves, in which versions.

use tidemark_connection::{Pending, Started};
use tidemark_protocol::kafka::{
    Request, ResponseError,
    apis::{APIS, Api},
    messages::{ApiVersionsResponse, api_versions_response::ApiVersion},
};

use crate::{ClientKind, KafkaHandler, admin::features, groups::streams, reply::Replier, standby};

/// The first version whose response lists cluster features.
const WITH_FEATURES: i16 = 3;
/// The software name that Apache Kafka's Java client sends.
const JAVA: &str = "apache-kafka-java";

/// Answers at once. A client that asks in an unknown, newer version gets the error in version 0,
/// whatever its request says, and asks again (KIP-511).
pub(super) fn answer(handler: &mut KafkaHandler, request: &Request) -> Started {
    handler.client = match (request.client_id.as_deref(), request.client_software()) {
        (Some(tidemark_mirror_core::kafka::CLIENT_ID), _) => ClientKind::Mirror,
        (_, Some(JAVA)) => ClientKind::Java,
        _ => ClientKind::Other,
    };
    if let Some((cluster, node)) = request.meant_node()
        && (cluster, u32::try_from(node)) != (&*handler.broker.cluster_id, Ok(handler.broker.id))
    {
        // Another node has taken over the address, so the client must bootstrap again.
        let code = ResponseError::RebootstrapRequired.code();
        return reply(handler, request, &ApiVersionsResponse::default().with_error_code(code));
    }
    let listed = |api: &&Api| request.is_served || api.key == request.api.key;
    let mut response = ApiVersionsResponse::default();
    response.api_keys = APIS.iter().filter(listed).map(row).collect();
    response.api_keys.extend(streams::rows().filter(|_| request.is_served));
    response.api_keys.sort_by_key(|row| row.api_key);
    response.api_keys.extend((handler.client == ClientKind::Mirror).then(standby::row));
    if !request.is_served {
        response.error_code = ResponseError::UnsupportedVersion.code();
    } else if request.version >= WITH_FEATURES {
        response.supported_features = features::supported();
        response.finalized_features = features::finalized();
        response.finalized_features_epoch = 0;
    }
    reply(handler, request, &response)
}

fn reply(handler: &KafkaHandler, request: &Request, response: &ApiVersionsResponse) -> Started {
    let reply = Replier::new(&handler.broker, request).reply(response);
    Started::Reply { held_bytes: request.wire_bytes, pending: Pending::Ready(reply) }
}

fn row(api: &Api) -> ApiVersion {
    ApiVersion::default()
        .with_api_key(api.key as i16)
        .with_min_version(api.min)
        .with_max_version(api.max)
}
