//! The cluster: this node's controller, the client of the active one, committed metadata,
//! connections to other nodes.

#![expect(missing_debug_implementations, reason = "many types hold futures or sockets")]

pub mod addresses;
mod attempts;
pub mod controller;
pub mod controller_client;
pub mod copies;
pub mod dial;
pub(crate) mod metadata_exchange;
pub mod metadata_feed;
pub mod peer;
pub mod peers;
pub mod presence;
pub mod read_index;
pub mod snapshot_chunks;
