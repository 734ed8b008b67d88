//! Decides when the deletions of one partition have to be in its manifest.
//!
//! Invariants:
//! - The pending deletions are in order, and joining two never makes one seem earlier.
//! - While records may be offloaded, the manifest has every acknowledged trim. A leader that has no record
//!   of its own, such as one of an earlier release, takes the log start from there. No other trim waits for the bucket.
//!
//! `tests/exhaustive/trims.rs` checks the second in every order of trims, commits and an offload.

use tidemark_protocol::{Offset, TimestampMs};

/// Beyond this many, the two closest deletions are joined, so a restore may undo more.
const PENDING_MAX: usize = 16;

/// A rise of the log start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Deletion {
    pub start: Offset,
    pub at_ms: TimestampMs,
    /// Whether it may be a trim, and not retention.
    pub is_trim: bool,
}

/// The state of one leader epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Deletions {
    /// Those that the manifest lacks.
    pending: Vec<Deletion>,
    /// A request waits until `confirmed` has reached this offset.
    awaited: Offset,
    /// The newest manifest is known to start at this offset or later.
    confirmed: Offset,
    /// Set once trims need the manifest: the end of the earlier ones, which have not waited for it.
    unawaited_end: Option<Offset>,
}

impl Deletions {
    /// After a forced recovery, another replica may have offloaded records without the leader's knowledge.
    pub fn new(is_recovered: bool) -> Self {
        Self { unawaited_end: is_recovered.then_some(0), ..Self::default() }
    }

    /// The log start has risen. The manifest starts at `listed_from`, as far as is known.
    pub fn note(&mut self, deletion: Deletion, listed_from: Offset) {
        let all = &mut self.pending;
        if deletion.start <= all.last().map_or(listed_from, |last| last.start) {
            return;
        }
        all.push(deletion);
        let gap = |at: &usize| all[at + 1].at_ms.abs_diff(all[*at].at_ms);
        if all.len() > PENDING_MAX
            && let Some(at) = (1..all.len() - 1).min_by_key(gap)
        {
            let earlier = all.remove(at);
            all[at].is_trim |= earlier.is_trim;
        }
        assert!(all.is_sorted_by_key(|it| it.start), "deletions are out of order: {all:?}");
    }

    pub fn pending(&self) -> &[Deletion] {
        &self.pending
    }

    /// Whether a trim is acknowledged only once the manifest has it. `is_remote`: the metadata says that records
    /// may be offloaded.
    pub const fn needs_manifest(&self, is_remote: bool) -> bool {
        is_remote || self.unawaited_end.is_some()
    }

    /// A request waits until the manifest starts at `start`.
    pub fn await_manifest(&mut self, start: Offset) {
        self.awaited = self.awaited.max(start);
    }

    pub const fn is_awaited(&self) -> bool {
        self.awaited > self.confirmed
    }

    pub const fn is_confirmed(&self, start: Offset) -> bool {
        self.confirmed >= start
    }

    /// A manifest with this start has been committed.
    pub fn committed(&mut self, start: Offset) {
        self.pending.retain(|deletion| deletion.start > start);
    }

    /// The manifest with this start is the newest. `None`: the partition has no backup.
    pub fn confirm(&mut self, start: Option<Offset>) {
        self.confirmed = start.unwrap_or(self.awaited);
    }

    /// Makes later trims wait for the manifest, and earlier ones due. Returns whether the floor may rise.
    pub fn prepare_offload(&mut self) -> bool {
        let pending_end = self.pending.last().map_or(0, |last| last.start);
        let end = *self.unawaited_end.get_or_insert(pending_end);
        self.await_manifest(end);
        self.is_confirmed(end)
    }
}
