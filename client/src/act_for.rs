//! Impersonation: drops the administrator's privileges on a new connection and assumes a user's.

use std::{io, sync::Arc, time::Duration};

use tidemark_protocol::{ErrorCode, messages::ActForRequest};
use tokio::time::Instant;

use crate::{
    connection::Connection,
    error::{ConnectError, RequestError},
};

const TOO_OLD: &str =
    "it runs an older release, which cannot act for a user; finish the upgrade of the cluster";

/// Makes a new connection that of `user`, within `limit`. After an error the connection may still
/// have the administrator's rights, so the caller must drop it.
pub(crate) async fn act_for(
    user: &ActForRequest,
    connection: &Connection,
    address: &Arc<str>,
    limit: Duration,
) -> Result<(), ConnectError> {
    let Err(error) = connection.ask(user, Instant::now() + limit).await else {
        return Ok(());
    };
    let address = Arc::clone(address);
    Err(match error {
        RequestError::Refused(failure) if !failure.code.is_retriable() => {
            let is_old = failure.code == ErrorCode::UnsupportedApi;
            let reason = if is_old { TOO_OLD } else { &failure.message }.into();
            ConnectError::LoginRefused { address, user: user.user.as_str().into(), reason }
        }
        RequestError::TimedOut { .. } => ConnectError::TimedOut { address, after: limit },
        error => {
            ConnectError::Refused { address, source: io::Error::other(error.to_string()).into() }
        }
    })
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::message::Api;

    use super::*;
    use crate::{Client, ClientConfig, Security, testing::FakeBroker};

    /// The fake answers `UnsupportedApi` and keeps the connection open, as older releases do.
    #[tokio::test]
    async fn a_broker_that_cannot_act_for_a_user_gets_no_request() {
        let broker = FakeBroker::start().await.unwrap();
        let user = ActForRequest::user("shop", [10, 0, 0, 1].into());
        let config = ClientConfig::new(broker.address());
        let error = Client::connect_for(config, Security::default(), user).await.unwrap_err();
        assert!(error.to_string().contains("older release") && !error.is_retriable(), "{error}");
        broker.all_closed().await;
        assert_eq!(broker.requests(Api::Metadata), 0);
    }
}
