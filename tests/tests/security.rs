//! TLS, authentication and ACLs on real brokers.

mod access_changes;
mod console_acls;
mod dead_letters;
mod diagnostics;
mod hidden_topics;
mod nodes;
mod sasl;
mod unauthenticated;
mod verdicts;
