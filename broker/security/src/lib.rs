//! Who a client is, what the client may do and how much, and the record of what was done: TLS,
//! authentication, authorization, quotas and the audit log.

pub mod access;
pub mod audit;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod login;
pub mod quotas;
pub mod tls;
