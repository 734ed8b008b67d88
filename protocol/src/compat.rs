//! Released items that only other programs use. Each is re-exported at its released path.

#[cfg(feature = "kafka")]
pub(crate) mod kafka;
pub mod message;
