//! Tests of the command line that need no real broker.

#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod help;
mod manual;
mod partial;
mod stuck;
