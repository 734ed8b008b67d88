//! Durability, corruption, and data directories of earlier releases.

mod corruption;
mod data_directory;
mod durability;
mod killed_clusters;
mod offline_export;
