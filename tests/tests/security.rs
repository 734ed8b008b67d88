//! TLS, authentication and ACLs on real brokers.

mod access_changes;
mod console_acls;
mod dead_letters;
mod diagnostics;
mod nodes;
mod sasl;
mod unauthenticated;
