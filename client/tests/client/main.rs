//! Client tests against in-memory brokers with fault injection. They form one binary, so that it is
//! linked only once.

#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod admin;
mod common;
mod connect;
mod consume;
mod failover;
mod frozen;
mod groups;
mod idempotence;
mod produce;
mod transactions;
