//! The file that describes a mirror's source: its addresses and credentials. Nothing else names
//! them, so a request cannot aim a broker at another host. `docs/operations/mirror-sources.md`
//! describes the two forms, Kafka's `client.properties` and TOML.
//!
//! This crate reads files and opens no socket. No message repeats a line of a file, or a secret.

mod endpoint;
mod files;
mod hosts;
mod kafka;
mod oauth;
mod source;
mod store;
mod tls;
mod toml;

pub use self::{
    endpoint::Endpoint,
    files::Sources,
    oauth::OAuth,
    source::{Password, Source},
    tls::Tls,
};
