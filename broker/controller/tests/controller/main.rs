//! Tests of the controller: its decisions, its state machine and its quorum.

#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod decisions;
mod machine;
mod properties;
mod quorum;
mod recovery;
