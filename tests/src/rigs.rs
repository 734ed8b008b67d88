//! Setups and checks that several test executables share.

pub mod bucket;
pub mod ledger;
pub mod memory;
pub mod monitoring;
pub mod random_faults;
pub mod released;
pub mod scripts;
pub mod secured;
pub mod shop;
pub mod single_node;
pub mod unauthenticated;
pub mod users;
