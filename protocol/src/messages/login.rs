//! Authentication messages.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::Mechanism;

/// A message of a login. The first one chooses the mechanism. After the second one, the connection
/// is that of the user, or the login is refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthenticateRequest {
    /// The same in both requests.
    pub mechanism: Mechanism,
    /// As RFC 5802 writes it, such as `n,,n=shop,r=rOprNGfwEbeRWgbNEkqO`. The password is not
    /// normalized.
    #[serde(with = "serde_bytes")]
    pub message: Vec<u8>,
}

/// The broker's message. The second one proves that the broker knows the user, too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthenticateResponse {
    #[serde(with = "serde_bytes")]
    pub message: Vec<u8>,
}

/// Logs in with an OAuth bearer token, over TLS only. The broker closes the connection when the
/// token has expired, unless the request is repeated with a new token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthenticateTokenRequest {
    /// The JWT.
    pub token: String,
}

/// Tokens do not belong into logs.
impl std::fmt::Debug for AuthenticateTokenRequest {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("AuthenticateTokenRequest").field("token", &"<hidden>").finish()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthenticateTokenResponse {
    /// How long the connection may be used.
    pub lifetime_ms: u64,
}

/// Makes the connection that of a user whom the sender has authenticated, so that the user's ACLs and
/// quotas apply to all later requests. It needs the cluster's certificate, and cannot be undone.
///
/// A connection without that certificate gets `NotAuthorized`, and an unknown user
/// `NotAuthenticated`. Wait for the response before sending anything else. Close the connection
/// after any failure, and when the user's credentials expire or change.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ActForRequest {
    /// The user's name in ACLs. It must not be `*` or `ANONYMOUS`, and is empty only with
    /// `is_anonymous`.
    pub user: String,
    /// The IP address that the user connects from, for ACLs that name hosts.
    pub address: String,
    /// Whether a certificate or a token identified the user. If not, it must be a user of the cluster.
    pub is_external: bool,
    /// Whether the client has not authenticated. `user` is then ignored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_anonymous: bool,
}

impl ActForRequest {
    /// For a user of the cluster, who has a password.
    pub fn user(name: impl Into<String>, address: IpAddr) -> Self {
        let user = name.into();
        let address = address.to_string();
        Self { user, address, is_external: false, is_anonymous: false }
    }

    /// For a client that has not authenticated.
    pub fn anonymous(address: IpAddr) -> Self {
        Self { is_anonymous: true, ..Self::user("", address) }
    }

    /// For a user that a certificate or a token identifies.
    pub fn external(name: impl Into<String>, address: IpAddr) -> Self {
        Self { is_external: true, ..Self::user(name, address) }
    }
}

/// The connection is now that of the user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ActForResponse {}
