//! Process infrastructure: the clock, named tasks, health, logging and supervisor notifications.

pub mod clock;
pub mod health;
pub mod listen_error;
pub mod logging;
pub(crate) mod long_scan;
pub(crate) mod sandbox;
pub mod supervisor;
pub mod tasks;
