//! Runs a cluster of `tidemarkd` processes on this machine.
//!
//! [`layout`] gives each node its ports and directory, and [`node`] runs it. `tidemark up` uses them
//! for people, and [`dev`], which is `tidemarkd --dev`, for test suites. This crate has no stable API.

pub mod dev;
pub mod layout;
pub mod node;
