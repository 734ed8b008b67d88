//! Deterministic simulation of a cluster in one thread, from one seed. It runs the production
//! brokers and controllers on a simulated network, disk and clock, with fault injection throughout.
//! See `tests/sim/README.md`.
//!
//! All randomness derives from the seed; nothing depends on real time, memory addresses or hash
//! table iteration order. The same seed always produces the same run.

#![expect(
    clippy::unnecessary_wraps,
    clippy::struct_excessive_bools,
    clippy::case_sensitive_file_extension_comparisons,
    missing_debug_implementations,
    reason = "all faults share one signature, and the trace takes the place of `Debug`"
)]

pub mod batch;
pub mod bucket;
mod calls;
pub mod client;
mod coordinated;
pub mod core;
mod corruption;
pub mod coverage;
mod crash_images;
mod faults;
pub mod figures;
pub mod heal;
pub mod hosts;
mod incarnations;
mod kill_images;
mod lasting;
mod lost_quorum;
pub mod message;
mod mirroring;
pub mod mutants;
pub mod network;
pub mod node;
mod planned;
mod queues;
mod registry;
pub mod run;
mod scripts;
pub mod segments;
pub mod shape;
mod streams;
pub mod timers;
pub mod trace;
pub mod world;
