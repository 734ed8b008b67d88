//! Consumer group APIs: membership in both protocols, committed offsets, and administration.

pub(super) mod admin;
pub(super) mod classic;
pub(super) mod consumer;
pub(super) mod negative_offsets;
pub(super) mod offsets;
