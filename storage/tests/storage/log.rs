//! Comparison of the log with a simple model: random operations, crashes at every disk operation,
//! failed syncs, flipped bits, compaction.

mod claims;
mod committed;
mod compaction;
mod compaction_progress;
mod compaction_times;
mod crash;
mod emptied;
mod eviction;
mod faults;
mod foreign;
mod hostile;
mod index_memory;
mod journal;
mod memory;
mod merging;
mod missing;
mod model;
mod random;
mod removals;
mod repair;
mod retention;
mod scrub;
mod truncation;
mod unreadable;
