//! The files in a log's directory, besides its segments (`NNNNNNNNNNNNNNNNNNNN.log`, named after
//! the first offset) and their indexes (`.index`). Most of them are state files.

/// The partition that the directory belongs to; see [`crate::meta`].
pub(crate) const META_FILE: &str = "partition.meta";
/// The leader-epoch history. The first flush writes it, so it also shows that a flush was
/// completed.
pub(crate) const EPOCHS_FILE: &str = "epochs";
/// Where the log starts, if records were deleted.
pub(crate) const LOG_START_FILE: &str = "log-start";
/// Which offsets below the log start are deleted; see [`crate::log::offloaded`].
pub(crate) const DELETED_BELOW_FILE: &str = "deleted-below";
/// The transaction markers just below the log start; see [`crate::log::deleted_markers`].
pub(crate) const DELETED_MARKERS_FILE: &str = "deleted-markers";
/// Truncations so far, and the one that is in progress; see [`crate::truncations`].
pub(crate) const TRUNCATIONS_FILE: &str = "truncations";
/// The segments that compaction replaced.
pub(crate) const REPLACED_FILE: &str = "compacted";
/// Where the last tombstone was that compaction dropped.
pub(crate) const REMOVALS_FILE: &str = "removals";
/// The same again, because nothing else would reveal a lost write of that file.
pub(crate) const REMOVALS_COPY_FILE: &str = "removals.copy";
/// The offsets whose bytes are damaged.
pub(crate) const QUARANTINE_FILE: &str = "quarantine";
/// A summary of the log's contents; see [`crate::Summary`].
pub(crate) const SUMMARY_FILE: &str = "summary";
/// Journal entries that a replay could not apply; see [`crate::log::restore`].
pub(crate) const DEFERRED_FILE: &str = "journal-entries";
/// An empty file: the log may lack its newest records; see [`crate::log::incomplete`].
pub(crate) const INCOMPLETE_FILE: &str = "incomplete";
/// An empty file: the log has not been opened since its checkpoint was lost.
pub(crate) const LOST_CHECKPOINT_FILE: &str = "checkpoint-lost";
/// An empty file: batches may have been committed before their flush.
pub(crate) const UNFLUSHED_COMMITS_FILE: &str = "unflushed-commits";
/// What `epochs` is renamed to when the deletion of the log begins.
pub(crate) const DELETED_FILE: &str = "deleted";
/// The directory for batches that recovery found after the end of the log.
pub(crate) const TORN_DIR: &str = "torn";
