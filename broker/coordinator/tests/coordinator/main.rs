//! Tests of groups, transactions, idempotent producers and the schema registry.

#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod groups;
mod producers;
mod registry;
mod scenarios;
mod transactions;
