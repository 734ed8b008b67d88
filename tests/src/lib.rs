//! The system test harness: starts, kills and queries real `tidemarkd` processes.
//!
//! Suites are modules of `tests/tests/main.rs`, `tests/interop/main.rs` or `tests/long/main.rs`. The
//! harness waits for conditions instead of fixed delays: a broker prints a line when it is ready,
//! and all other state is polled through its ports.

pub mod cli;
pub mod cluster;
pub mod conformance;
pub mod effort;
pub mod faults;
pub mod http;
pub mod image;
pub mod isolation;
pub mod network;
pub mod port;
pub mod process;
pub mod proxy;
pub mod raw;
pub mod rigs;
pub mod signals;
pub mod tools;
pub mod up;
pub mod wait;
pub mod workload;

pub use tidemark_checker::{checker, history, random};
pub use tidemark_tidy::repository;
