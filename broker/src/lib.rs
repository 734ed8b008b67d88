//! `tidemarkd`: connects the state machines to sockets, disks, clocks and threads.
//!
//! A request passes through [`server`] (accepting), `connection` (framing), `native` or `kafka`
//! (decoding), `service` (routing) and `partitions` (appends and reads). Each module imports only
//! those below it: `tests/tidy/tests/tidy/layers.rs` lists the layers.

// Proving that the future of an HTTP request is `Send` descends through the gateway and the client.
#![recursion_limit = "256"]

pub mod server;
// For the simulator of clusters.
#[cfg(feature = "simulation")]
pub mod simulation;

mod access;
mod api;
mod audit;
mod background;
mod backup;
mod broker;
mod bucket;
mod cluster;
mod compat;
pub mod config;
mod connection;
mod coordinators;
pub mod disk;
mod elections;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod http_server;
mod inventory;
mod kafka;
mod lag;
mod login;
mod memory;
pub mod metrics;
mod mirror;
mod monitor;
mod native;
mod node;
mod partitions;
#[cfg_attr(all(target_os = "linux", not(feature = "portable")), path = "platform/linux.rs")]
#[cfg_attr(any(not(target_os = "linux"), feature = "portable"), path = "platform/portable.rs")]
mod platform;
pub mod process;
pub mod program;
mod queues;
mod quotas;
mod registry;
mod replicas;
mod service;
mod tls;

pub use self::{
    disk::watch as disk_watch,
    process::{clock, health, listen_error, logging, tasks},
    server::{banner, console, http},
};
