//! The controller's state machine over a quorum that the tests control.

#![expect(clippy::unwrap_used, reason = "in tests")]

mod blackouts;
mod brokers;
mod commands;
mod levels;
mod maintenance;
mod rig;
mod three_nodes;
mod tiering;
