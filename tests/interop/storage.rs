//! Brokers and commands on file systems that the tests mount: full, read-only and unusual ones.

mod disk_full;
mod file_systems;
mod full_cluster;
mod full_file_system;
mod read_only;
