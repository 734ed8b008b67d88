//! Share group APIs (KIP-932): membership, fetching and acknowledging, offsets, and settings.

pub(super) mod configs;
pub(super) mod fetch;
pub(super) mod groups;
pub(super) mod offsets;
pub(super) mod session;
