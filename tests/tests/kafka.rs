//! Compatibility with Kafka: its clients, and conformance to Apache Kafka's responses.

pub(crate) mod clients;
mod conformance;
mod follower_reads;
