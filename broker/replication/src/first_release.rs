//! Functions under the names that the first release gave them. Programs of that time call them.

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
