//! Resolves the race between a request's task, which sends it, and the sender, which may withdraw
//! it.

use std::sync::OnceLock;

/// The first to decide wins, so a batch that fails as never sent is not sent afterwards.
#[derive(Debug, Default)]
pub(super) struct Dispatch(OnceLock<Decision>);

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Sent,
    Withdrawn,
}

impl Dispatch {
    /// Call it before the request is handed to a connection. `false`: it was withdrawn, and must not be sent.
    pub(super) fn send(&self) -> bool {
        *self.0.get_or_init(|| Decision::Sent) == Decision::Sent
    }

    /// Keeps the request from being sent. `false`: it is too late.
    pub(super) fn withdraw(&self) -> bool {
        *self.0.get_or_init(|| Decision::Withdrawn) == Decision::Withdrawn
    }

    pub(super) fn is_sent(&self) -> bool {
        self.0.get() == Some(&Decision::Sent)
    }
}
