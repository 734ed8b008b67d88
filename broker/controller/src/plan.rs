//! Plans that follow from images: the work of a broker when the metadata changes, and the replicas
//! that should move. Pure; moves take effect only as commands.

mod difference;
mod moves;
mod place;

pub use difference::{Difference, LocalPartition, ReplicaBroker, difference, replica_brokers};
pub use moves::{Moves, balance, drain};
pub use place::{evacuate, place};

// Names of the first release.
#[doc(hidden)]
pub use self::difference::{
    LocalPartition as Placed, ReplicaBroker as Member, replica_brokers as members,
};
