//! The client against brokers in memory that fail on demand. One binary, so that it links once.

#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod admin;
mod common;
mod connect;
mod consume;
mod failover;
mod groups;
mod idempotence;
mod produce;
mod transactions;
