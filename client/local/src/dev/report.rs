//! The lines of JSON on standard output. Programs read them, so fields may only be added.

use std::path::PathBuf;

use serde::Serialize;

pub(super) const SCHEMA: &str = "tidemark/dev/1";

#[derive(Debug, Serialize)]
#[serde(untagged)]
pub(super) enum Response {
    Cluster(Report),
    Failure { error: String },
}

#[derive(Debug, Serialize)]
pub(super) struct Report {
    pub(super) schema: &'static str,
    pub(super) version: &'static str,
    pub(super) bootstrap_servers: String,
    /// The `url` of the first node that is running and not paused.
    pub(super) schema_registry_url: String,
    pub(super) data_dir: PathBuf,
    pub(super) security_dir: Option<PathBuf>,
    pub(super) ca_file: Option<PathBuf>,
    pub(super) nodes: Vec<NodeReport>,
    pub(super) ignored_settings: Vec<IgnoredSetting>,
    /// The node that a command has affected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) node: Option<u16>,
}

#[derive(Debug, Serialize)]
pub(super) struct NodeReport {
    pub(super) id: u16,
    pub(super) address: String,
    /// Serves the schema registry and the HTTP API.
    pub(super) url: String,
    pub(super) console_url: String,
    pub(super) pid: u32,
    /// Whether the process exists, as it does while it is paused.
    pub(super) running: bool,
    pub(super) paused: bool,
}

/// One of Kafka's settings that does not have the effect that it has there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct IgnoredSetting {
    pub name: String,
    pub reason: String,
}
