//! Durability, corruption, full disks, file systems, and data directories of earlier releases.

mod corruption;
mod data_directory;
mod disk_full;
mod durability;
mod file_systems;
mod offline_export;
