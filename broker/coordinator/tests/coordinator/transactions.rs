//! The transaction coordinator over a log in memory, with partitions around it.

mod coordinator;
mod end_to_end;
mod forgotten;
mod known_bugs;
mod outdated;
mod partition;
