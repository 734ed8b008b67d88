//! The state machine, with a log and a coordinator in memory.

#![expect(clippy::unwrap_used, reason = "in tests")]

mod cases;
mod kept;
mod model;
mod rig;
mod scale;
