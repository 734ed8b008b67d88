//! The controller's state machine over a quorum that the tests control.

mod blackouts;
mod brokers;
mod commands;
mod levels;
mod maintenance;
mod rig;
mod three_nodes;
mod tiering;
