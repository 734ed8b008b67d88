//! Tests of replicas, alone and in a small cluster.

#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod cluster;
mod properties;
mod scenarios;
