//! The controller's state machine over a quorum that the tests control.

mod balancing;
mod blackouts;
mod brokers;
mod commands;
mod leader_racks;
mod levels;
mod maintenance;
mod moves;
mod rig;
mod three_nodes;
mod tiering;
