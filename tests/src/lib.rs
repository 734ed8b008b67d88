//! The system test harness: starts, kills and queries real `tidemarkd` processes.
//!
//! Suites are modules of `tests/tests/main.rs`. The harness waits for conditions instead of fixed
//! delays: a broker prints a line when it is ready, and all other state is polled through its
//! ports.

pub mod checker;
pub mod cli;
pub mod cluster;
pub mod conformance;
pub mod effort;
pub mod faults;
pub mod history;
pub mod http;
pub mod image;
pub mod isolation;
pub mod network;
pub mod oracle;
pub mod port;
pub mod process;
pub mod proxy;
pub mod random;
pub mod raw;
pub mod repository;
pub mod sim;
pub mod tools;
pub mod up;
pub mod workload;

#[doc(hidden)]
pub use self::conformance as judge;
