//! Plans derived from images: a broker's work after a metadata change, and the replicas that should
//! move. Planning is pure; moves take effect only through commands.

mod difference;
mod moves;
mod place;

pub use difference::{Difference, LocalPartition, ReplicaBroker, difference, replica_brokers};
pub(crate) use moves::drain_partitions;
pub use moves::{Moves, balance, drain};
pub use place::{evacuate, place};

#[doc(hidden)]
pub use crate::compat::{Member, Placed, members};
