//! The subcommands of `tidemark`, one module each. Those that handle every record are re-exported.

pub(crate) mod apply;
pub(crate) mod audit;
pub(crate) mod broker;
pub(crate) mod bucket;
pub(crate) mod cluster;
pub(crate) mod group;
pub(crate) mod mirror;
pub(crate) mod partition;
pub(crate) mod profile;
pub(crate) mod quota;
pub(crate) mod restore;
pub(crate) mod schema;
pub(crate) mod topic;
pub(crate) mod txn;
pub(crate) mod up;
pub(crate) mod user;

pub(crate) use tidemark_cli_core::commands::{Running, bench, consume, produce};
