//! TLS, authentication and ACLs on real brokers.

mod access_changes;
mod chosen_cluster;
mod console_acls;
mod console_topics;
mod dead_letters;
mod diagnostics;
mod documented_acls;
mod file_modes;
mod hidden_schemas;
mod hidden_topics;
mod nodes;
mod own_names;
mod sasl;
mod transition;
mod unauthenticated;
mod user_can;
mod verdicts;
