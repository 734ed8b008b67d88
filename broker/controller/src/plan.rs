//! Plans derived from images: a broker's work after a metadata change, and the replicas that should
//! move. Planning is pure; moves take effect only through commands.

mod balance;
mod difference;
mod load;
mod model;
mod moves;
mod place;
mod scale;

pub use balance::balance;
pub(crate) use balance::{Rules, balance_within};
pub use difference::{Difference, LocalPartition, ReplicaBroker, difference, replica_brokers};
pub(crate) use moves::drain_partitions;
pub use moves::{Moves, drain};
pub use place::{evacuate, place};
pub(crate) use scale::Precision;

pub use crate::{
    image::step::{Goal, Kind, Step},
    plan::{
        balance::{Plan, balance_by_load},
        load::{Load, Reports},
    },
};
