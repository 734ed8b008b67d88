//! Logs invalid requests with the reason and the client's name, because most clients show their
//! users only an error code.

use std::fmt::{Debug, Display};

use tidemark_protocol::{ErrorCode, kafka::messages::ApiKey};

use crate::{Context, groups::classic::shown};

/// Whether an error says that the request is malformed, or asks for what can never be. Other errors
/// belong to everyday work: a leader has moved, a topic is not there yet.
pub(super) fn is_mistake(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::InvalidRequest
            | ErrorCode::UnsupportedApi
            | ErrorCode::TooLarge
            | ErrorCode::InvalidTopicName
            | ErrorCode::InvalidPartitions
            | ErrorCode::InvalidConfig
            | ErrorCode::InvalidBatch
            | ErrorCode::BatchTooLarge
            | ErrorCode::DamagedBatch
            | ErrorCode::InvalidTimestamp
            | ErrorCode::InvalidGroup
            | ErrorCode::GroupProtocolMismatch
            | ErrorCode::InvalidRegex
            | ErrorCode::UnknownAssignor
            | ErrorCode::OffsetMetadataTooLarge
            | ErrorCode::InvalidTransactionTimeout
    )
}

/// Logs a mistake, at most once a minute for each API and code of Kafka's.
pub(super) fn log(context: &Context, api: ApiKey, code: i16, reason: &dyn Display) {
    log_by_key(context, api as i16, &api, code, reason);
}

/// Like [`log`], for an API that is given by its key and its name.
pub(super) fn log_by_key(
    context: &Context,
    key: i16,
    api: &dyn Debug,
    code: i16,
    reason: &dyn Display,
) {
    let broker = &context.broker;
    if broker.refusals.add_mistake(key, code, broker.clock.now()) {
        let client = broker.caller().peer_ip;
        let client_id = shown(context.client_id.as_deref().unwrap_or_default());
        tracing::info!(%client, client_id, ?api, %reason, "rejected a request from a Kafka client");
    }
}
