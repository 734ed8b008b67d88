//! `tidemarkd`: puts the broker's crates together, and connects them to sockets, disks and threads.
//!
//! [`command_line`] reads the flags and handles signals. [`server`] starts a node, accepts its
//! connections and stops it. `docs/ARCHITECTURE.md` maps the crates below.

// Proving that the future of an HTTP request is `Send` descends through the gateway and the client.
#![recursion_limit = "256"]

pub mod command_line;
pub mod server;
#[cfg(feature = "simulation")]
pub mod simulation;
