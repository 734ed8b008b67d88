//! TLS, authentication and ACLs on real brokers.

mod access_changes;
mod certificate_errors;
mod certificates;
mod console_acls;
mod dead_letters;
pub(crate) mod nodes;
pub(crate) mod sasl;
mod secured_cluster;
mod tokens;
mod unauthenticated;
