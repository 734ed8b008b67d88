//! The partitions of this broker: their logs, the threads that own them, and the views that readers
//! use.
//!
//! [`shard`] threads own the partitions, and only they change them. Each publishes a [`view`] that
//! any task reads without visiting the shard. [`flusher`] makes appended records durable beside the
//! shards.

pub(crate) mod flusher;
#[cfg(test)]
pub(crate) mod kept;
pub(crate) mod log_dirs;
pub(crate) mod orphans;
pub(crate) mod producers;
pub(crate) mod reads;
pub(crate) mod registry;
pub(crate) mod shard;
pub(crate) mod view;
