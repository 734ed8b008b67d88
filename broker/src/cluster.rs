//! The cluster: this node's controller, the client of the active one, committed metadata,
//! connections to other nodes.

pub(crate) mod addresses;
pub(crate) mod controller;
pub(crate) mod controller_client;
pub(crate) mod copies;
pub(crate) mod dial;
pub(crate) mod metadata_exchange;
pub(crate) mod metadata_feed;
pub(crate) mod peer;
pub(crate) mod peers;
pub(crate) mod pending_command;
pub(crate) mod presence;
pub(crate) mod read_index;
pub(crate) mod snapshot_chunks;
