//! Tidemark's benchmarks: the floor program, the load generator for it and the broker, and
//! statistics.
//!
//! The programs report results, which are recorded in `docs/figures.md`. None of them fails because
//! of a poor result.
#![expect(clippy::print_stdout, reason = "these programs print their results")]

pub mod apache;
pub mod broker;
pub mod cluster;
pub mod contender;
pub mod floor;
pub mod kafka;
pub mod latency;
pub mod load;
pub mod nats;
pub mod producers;
pub mod report;
pub mod running;
pub mod usage;
