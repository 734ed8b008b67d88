//! `FindCoordinator`: the broker that coordinates a group or a transactional id, and its address.

use tidemark_protocol::{
    ErrorCode, Failure,
    kafka::{
        StrBytes,
        messages::{
            ApiKey, FindCoordinatorRequest, FindCoordinatorResponse,
            find_coordinator_response::Coordinator,
        },
    },
    messages::{self, CoordinatorKind},
};
use tidemark_service::find_coordinator::find_coordinator;

use crate::{Context, metadata::number, reply::refused};

/// The first version that asks for several keys at once.
const WITH_KEYS: i16 = 4;
const WITH_MESSAGE: i16 = 1;
/// Longest wait for the internal topic, which the first such request creates.
const TIMEOUT_MS: u32 = 10_000;

pub(super) async fn find_coordinators(
    context: Context,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    if context.version >= WITH_KEYS {
        let mut found = Vec::with_capacity(request.coordinator_keys.len());
        for key in request.coordinator_keys {
            found.push(find(&context, key, request.key_type).await);
        }
        return FindCoordinatorResponse::default().with_coordinators(found);
    }
    let found = find(&context, request.key, request.key_type).await;
    let message = found.error_message.filter(|_| context.version >= WITH_MESSAGE);
    FindCoordinatorResponse::default()
        .with_error_code(found.error_code)
        .with_error_message(message)
        .with_node_id(found.node_id)
        .with_host(found.host)
        .with_port(found.port)
}

async fn find(context: &Context, key: StrBytes, kind: i8) -> Coordinator {
    let answer = Coordinator::default().with_key(key.clone());
    match locate(context, &key, kind).await {
        Ok(broker) => answer
            .with_error_message(None)
            .with_node_id(number(Some(broker.id)).into())
            .with_host(StrBytes::from_string(broker.host))
            .with_port(broker.port.into()),
        Err(failure) => answer
            .with_node_id(number(None).into())
            .with_port(-1)
            .with_error_code(refused(context, ApiKey::FindCoordinator, &failure))
            .with_error_message(Some(StrBytes::from_string(failure.message))),
    }
}

async fn locate(
    context: &Context,
    key: &str,
    kind: i8,
) -> Result<messages::BrokerMetadata, Failure> {
    let kind = match kind {
        0 => CoordinatorKind::Group,
        1 => CoordinatorKind::Transaction,
        _ => {
            let message = format!("unsupported coordinator type {kind}");
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        }
    };
    let request =
        messages::FindCoordinatorRequest { kind, key: key.into(), timeout_ms: TIMEOUT_MS };
    let leader = find_coordinator(context.broker.clone(), request).await?.broker;
    let mut known = context.cluster().brokers.into_iter();
    known.find(|broker| broker.id == leader).ok_or_else(|| {
        let message =
            format!("broker {leader} coordinates {key:?} but is not in this broker's metadata yet");
        Failure::new(ErrorCode::NotReady, message)
    })
}
