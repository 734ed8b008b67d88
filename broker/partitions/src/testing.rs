//! Stand-ins for what surrounds the partitions, for tests.

pub mod metadata;
pub mod port;
