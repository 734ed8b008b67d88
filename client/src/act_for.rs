//! Impersonation: drops the administrator's privileges on a new connection and assumes a user's.

use std::{sync::Arc, time::Duration};

use tidemark_protocol::messages::ActForRequest;
use tokio::time::Instant;

use crate::{
    connection::Connection,
    error::{ConnectError, RequestError},
};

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
    Err(match error {
        RequestError::Refused(failure) if !failure.code.is_retriable() => {
            let reason = failure.message.into();
            ConnectError::LoginRefused {
                address: Arc::clone(address),
                user: user.user.as_str().into(),
                reason,
            }
        }
        error => ConnectError::of_setup(&error, address, limit),
    })
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::api::Api;

    use super::*;
    use crate::{Client, ClientConfig, Security};
    use tidemark_fake::FakeBroker;

    /// The fake answers `UnsupportedApi` and keeps the connection open.
    #[tokio::test]
    async fn a_broker_that_cannot_act_for_a_user_gets_no_request() {
        let broker = FakeBroker::start().await.unwrap();
        let user = ActForRequest::user("shop", [10, 0, 0, 1].into());
        let config = ClientConfig::new(broker.address());
        let error =
            Client::connect_for(config, Security::default(), Some(user), None).await.unwrap_err();
        assert!(matches!(error, ConnectError::LoginRefused { .. }), "{error}");
        broker.all_closed().await;
        assert_eq!(broker.requests(Api::Metadata), 0);
    }
}
