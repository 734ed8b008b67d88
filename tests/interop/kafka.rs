//! Compatibility with Kafka's clients.

pub(crate) mod clients;
mod follower_reads;
mod tools;
