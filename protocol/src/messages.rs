//! The messages of the native protocol: MessagePack headers, one file per family.
//!
//! Structures are MessagePack arrays in field order. They evolve by adding optional fields at the
//! end: a reader fills what is missing with the default and skips what it does not know. Fields are
//! identified by their position, so a writer may omit a field only if it omits all later ones.
//!
//! The manual's reference of the protocol is generated from these types and their doc comments, so
//! the comments are also for those who write a client in another language.

mod access;
mod addresses;
mod admin;
mod audit;
mod balancing;
mod bucket;
mod bucket_nodes;
mod cluster;
mod damage;
mod data;
mod definitions;
mod elections;
mod group_details;
mod groups;
mod health;
mod history;
mod lag;
mod levels;
mod login;
mod mirror;
mod offsets;
mod operations;
mod pages;
mod queue_admin;
mod queue_redrive;
mod queue_state;
mod queues;
mod registry;
mod repair;
mod replica;
mod schemas;
mod standby;
mod topic_defaults;
mod transactions;

pub use access::*;
pub use addresses::*;
pub use admin::*;
pub use audit::*;
pub use balancing::*;
pub use bucket::*;
pub use bucket_nodes::*;
pub use cluster::*;
pub use damage::*;
pub use data::*;
pub use definitions::*;
pub use elections::*;
pub use group_details::*;
pub use groups::*;
pub use health::*;
pub use history::*;
pub use lag::*;
pub use levels::*;
pub use login::*;
pub use mirror::*;
pub use offsets::*;
pub use operations::*;
pub use pages::*;
pub use queue_admin::*;
pub use queue_redrive::*;
pub use queue_state::*;
pub use queues::*;
pub use registry::*;
pub use repair::*;
pub use replica::*;
pub use schemas::*;
pub use standby::*;
pub use topic_defaults::*;
pub use transactions::*;
