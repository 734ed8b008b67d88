//! Brokers and commands on full, read-only, damaged and unusual file systems.

mod disk_full;
mod file_systems;
mod full_cluster;
mod full_file_system;
mod lost_marker;
mod read_only;
