//! Group APIs: membership in the classic, consumer and Streams protocols, committed offsets, and administration.

pub(super) mod admin;
pub(super) mod classic;
pub(super) mod consumer;
pub(super) mod offsets;
pub(super) mod streams;
