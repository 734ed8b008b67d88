//! What every part of a node runs on: its settings, clock, tasks, readiness, logging, metrics, memory
//! budget and disk. It knows nothing of partitions, requests or other nodes.

pub mod clock;
pub mod config;
pub mod descriptors;
pub mod disk;
pub mod health;
pub mod listen_error;
pub mod logging;
pub mod long_scan;
pub mod memory;
pub mod metrics;
#[cfg_attr(all(target_os = "linux", not(feature = "portable")), path = "platform/linux.rs")]
#[cfg_attr(any(not(target_os = "linux"), feature = "portable"), path = "platform/portable.rs")]
pub mod platform;
pub mod sandbox;
pub mod systemd;
pub mod tasks;
