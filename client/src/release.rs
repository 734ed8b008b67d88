//! Refuses a broker that is older than this client supports, before any other request reaches it.
//!
//! Such a broker ignores the fields that it does not know. It would carry out a request differently
//! than it was meant, and report success.

use std::{sync::Arc, time::Duration};

use tidemark_protocol::{
    ErrorCode,
    messages::{CheckRightRequest, Operation, ResourceKind},
};
use tokio::time::Instant;

use crate::{
    connection::Connection,
    error::{ConnectError, RequestError},
};

/// Fails unless the broker runs 0.5.0 or later, and says so within `limit`.
///
/// The probe is a request that 0.5.0 has introduced. It needs no login and no right, has no effect,
/// and is not audited.
pub(crate) async fn require_supported(
    connection: &Connection,
    address: &Arc<str>,
    limit: Duration,
) -> Result<(), ConnectError> {
    let probe = CheckRightRequest::new(Operation::Describe, ResourceKind::Cluster, "");
    match connection.ask(&probe, Instant::now() + limit).await {
        Err(error) if error.code() == Some(ErrorCode::UnsupportedApi) => {
            Err(ConnectError::OldBroker { address: Arc::clone(address) })
        }
        // Any other refusal, such as that of a starting broker, shows that it knows the request.
        Ok(_) | Err(RequestError::Refused(_)) => Ok(()),
        Err(error) => Err(ConnectError::of_setup(&error, address, limit)),
    }
}
