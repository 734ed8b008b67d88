//! The tests that need more than a Rust toolchain and an ordinary account: other programs, the network, or root.
//!
//! `.ci/interop` installs what they need and runs them. None of them skips itself.

mod audit;
mod console;
mod foreign_client;
mod gateway;
mod groups;
mod harness;
mod kafka;
mod mirror;
mod network;
mod object_stores;
mod placement;
mod prometheus;
mod queues;
mod repository;
mod security;
mod standby;
mod storage;
mod terminal;
mod topic_defaults;
mod tour;
