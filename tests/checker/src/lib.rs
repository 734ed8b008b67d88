//! Histories of client operations, their checker, and a seeded random number generator. The
//! system tests and the simulator share them.

pub mod checker;
pub mod history;
pub mod random;
