//! Released items that only other programs use. Each is re-exported at its released path.

use tidemark_protocol::messages::Position;

use crate::{FetchId, ReplicaBroker, ReplicaId};

pub use crate::{FetchId as AnswerTo, ReplicaBroker as Member};

#[doc(hidden)]
impl FetchId {
    /// [`Self::new`].
    pub fn position(follower: ReplicaId, position: &Position) -> Self {
        Self::new(follower, position)
    }
}

#[doc(hidden)]
impl ReplicaBroker {
    /// [`Self::replica_id`].
    pub fn replica(&self) -> ReplicaId {
        self.replica_id()
    }
}
