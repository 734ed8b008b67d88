//! Delegation tokens are not supported. Each API returns the error of a Kafka broker that does not
//! allow them.

use tidemark_protocol::{
    kafka::{
        ResponseError, StrBytes,
        messages::{
            CreateDelegationTokenRequest, CreateDelegationTokenResponse,
            DescribeDelegationTokenRequest, DescribeDelegationTokenResponse,
            ExpireDelegationTokenRequest, ExpireDelegationTokenResponse,
            RenewDelegationTokenRequest, RenewDelegationTokenResponse,
        },
    },
    messages::ANONYMOUS,
};

use crate::Context;

/// The first version of `CreateDelegationToken` that names owner and requester.
const TOKEN_WITH_REQUESTER: i16 = 3;
const NO_TIME: i64 = -1;
const USER: &str = "User";

fn text(text: &'static str) -> StrBytes {
    StrBytes::from_static_str(text)
}

pub(crate) async fn create(
    context: Context,
    request: CreateDelegationTokenRequest,
) -> CreateDelegationTokenResponse {
    let named = |name: Option<StrBytes>| name.filter(|name| !name.is_empty());
    let owner = named(request.owner_principal_name);
    let kind = request.owner_principal_type.filter(|_| owner.is_some());
    let refused = CreateDelegationTokenResponse::default()
        .with_error_code(ResponseError::DelegationTokenRequestNotAllowed.code())
        .with_principal_type(kind.unwrap_or(text(USER)))
        .with_principal_name(owner.unwrap_or(text(ANONYMOUS)))
        .with_issue_timestamp_ms(NO_TIME)
        .with_expiry_timestamp_ms(NO_TIME)
        .with_max_timestamp_ms(NO_TIME);
    if context.version < TOKEN_WITH_REQUESTER {
        return refused;
    }
    refused
        .with_token_requester_principal_type(text(USER))
        .with_token_requester_principal_name(text(ANONYMOUS))
}

pub(crate) async fn renew(
    _context: Context,
    _request: RenewDelegationTokenRequest,
) -> RenewDelegationTokenResponse {
    RenewDelegationTokenResponse::default()
        .with_error_code(ResponseError::DelegationTokenRequestNotAllowed.code())
        .with_expiry_timestamp_ms(NO_TIME)
}

pub(crate) async fn expire(
    _context: Context,
    _request: ExpireDelegationTokenRequest,
) -> ExpireDelegationTokenResponse {
    ExpireDelegationTokenResponse::default()
        .with_error_code(ResponseError::DelegationTokenRequestNotAllowed.code())
        .with_expiry_timestamp_ms(NO_TIME)
}

pub(crate) async fn describe(
    _context: Context,
    _request: DescribeDelegationTokenRequest,
) -> DescribeDelegationTokenResponse {
    DescribeDelegationTokenResponse::default()
        .with_error_code(ResponseError::DelegationTokenRequestNotAllowed.code())
}
