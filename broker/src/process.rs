//! What any server process needs: a clock, named tasks, a state of health, a log, a supervisor to report to.

pub mod clock;
pub mod health;
pub mod listen_error;
pub mod logging;
pub(crate) mod sandbox;
pub mod supervisor;
pub mod tasks;
