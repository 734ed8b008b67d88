//! Measurements of Tidemark: the floor program, the load for it and the broker, and statistics.
//!
//! The programs report figures, which go to `docs/figures.md`. None of them fails because a figure
//! is low.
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
