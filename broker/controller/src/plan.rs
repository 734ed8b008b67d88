//! Plans derived from images: a broker's work after a metadata change, and the replicas that should
//! move. Planning is pure; moves take effect only through commands.

mod balance;
mod difference;
mod load;
mod model;
mod moves;
mod place;
mod scale;

#[doc(hidden)]
pub use crate::image::step::{Goal, Kind, Step};
pub use balance::balance;
#[doc(hidden)]
pub use balance::{Plan, balance_by_load};
pub(crate) use balance::{Rules, balance_within};
pub use difference::{Difference, LocalPartition, ReplicaBroker, difference, replica_brokers};
#[doc(hidden)]
pub use load::{Load, Reports};
pub(crate) use moves::drain_partitions;
pub use moves::{Moves, drain};
pub use place::{evacuate, place};
pub(crate) use scale::Precision;

#[doc(hidden)]
pub use crate::compat::{Member, Placed, members};
