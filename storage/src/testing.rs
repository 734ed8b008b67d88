//! Helpers for tests of logs, here and in other crates: the simulated disk, and the test suite that
//! every disk must pass.
//!
//! They are part of the library because integration tests and the cluster simulator use them. The
//! broker does not.
#![cfg(feature = "simulation")]

mod suite;

pub use self::suite::suite;
pub use crate::disk::{Faults, SimDisk};
