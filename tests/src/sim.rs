//! A cluster in one thread, from one seed: the shipped brokers and controllers, over a simulated network, a
//! simulated disk and simulated time, while everything that can go wrong does. See `docs/simulator.md`.
//!
//! Everything random is drawn from the seed; nothing depends on real time, on addresses in memory or on the order of a
//! hash table. The same seed is the same run.

#![expect(
    clippy::unnecessary_wraps,
    clippy::struct_excessive_bools,
    clippy::case_sensitive_file_extension_comparisons,
    missing_debug_implementations,
    reason = "faults of every kind have one signature; worlds are printed by their trace"
)]

pub mod batch;
pub mod bugs;
pub mod client;
mod coordinated;
pub mod core;
mod corruption;
mod faults;
pub mod figures;
pub mod heal;
pub mod message;
mod missed_marker;
pub mod network;
pub mod node;
pub mod run;
pub mod shape;
pub mod timers;
pub mod trace;
pub mod world;
