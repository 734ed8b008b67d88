//! What a client may do with a resource, and delegation tokens: there are none, so clients and tools
//! hear what a Kafka without them says.

pub(super) mod acls;
pub(super) mod credentials;
pub(super) mod sasl;

use tidemark_protocol::kafka::{
    ResponseError, StrBytes,
    messages::{
        CreateDelegationTokenRequest, CreateDelegationTokenResponse,
        DescribeDelegationTokenRequest, DescribeDelegationTokenResponse,
        ExpireDelegationTokenRequest, ExpireDelegationTokenResponse, RenewDelegationTokenRequest,
        RenewDelegationTokenResponse,
    },
};
use tidemark_protocol::messages::{ANONYMOUS, Operation, ResourceKind};

use super::Context;
use crate::service::Guarded;

/// What each client may do with any resource of a kind, as bits by the numbers of `AclOperation`:
/// all that there is for this kind.
const ALL_OF_TOPIC: i32 = 3576;
const ALL_OF_GROUP: i32 = 3400;
const ALL_OF_CLUSTER: i32 = 8096;

/// The first version of `CreateDelegationToken` that names owner and requester.
const TOKEN_WITH_REQUESTER: i16 = 3;
const NO_TIME: i64 = -1;
const USER: &str = "User";

/// What the client may do with a resource, as such bits.
pub(super) fn operations(broker: &Guarded, resource: (ResourceKind, &str)) -> i32 {
    let all = match resource.0 {
        ResourceKind::Topic => ALL_OF_TOPIC,
        ResourceKind::Group | ResourceKind::TransactionalId => ALL_OF_GROUP,
        ResourceKind::Cluster => ALL_OF_CLUSTER,
    };
    let image = broker.image();
    let allowed = Operation::ALL.into_iter().filter(|one| broker.may(&image, *one, resource));
    let bits = allowed.map(|one| 1 << u8::from(one)).fold(0, |bits, bit| bits | bit);
    bits & all
}

fn text(text: &'static str) -> StrBytes {
    StrBytes::from_static_str(text)
}

pub(super) async fn create_token(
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

pub(super) async fn renew_token(
    _context: Context,
    _request: RenewDelegationTokenRequest,
) -> RenewDelegationTokenResponse {
    RenewDelegationTokenResponse::default()
        .with_error_code(ResponseError::DelegationTokenRequestNotAllowed.code())
        .with_expiry_timestamp_ms(NO_TIME)
}

pub(super) async fn expire_token(
    _context: Context,
    _request: ExpireDelegationTokenRequest,
) -> ExpireDelegationTokenResponse {
    ExpireDelegationTokenResponse::default()
        .with_error_code(ResponseError::DelegationTokenRequestNotAllowed.code())
        .with_expiry_timestamp_ms(NO_TIME)
}

pub(super) async fn describe_tokens(
    _context: Context,
    _request: DescribeDelegationTokenRequest,
) -> DescribeDelegationTokenResponse {
    DescribeDelegationTokenResponse::default()
        .with_error_code(ResponseError::DelegationTokenRequestNotAllowed.code())
}
