//! Security APIs: SASL authentication, ACLs, SCRAM credentials and delegation tokens.

pub(super) mod acls;
pub(super) mod credentials;
pub(super) mod delegation_tokens;
mod operations;
pub(super) mod sasl;

pub(super) use self::operations::authorized_operations;
