//! Aliases for function names of the first release, kept for source compatibility.

use tidemark_protocol::messages::Position;

use crate::{FetchId, ReplicaBroker, ReplicaId};

impl FetchId {
    /// [`Self::new`].
    #[doc(hidden)]
    pub fn position(follower: ReplicaId, position: &Position) -> Self {
        Self::new(follower, position)
    }
}

impl ReplicaBroker {
    /// [`Self::replica_id`].
    #[doc(hidden)]
    pub fn replica(&self) -> ReplicaId {
        self.replica_id()
    }
}
