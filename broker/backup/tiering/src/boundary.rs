//! Decides whether the records below a replica's local start are deleted or offloaded.
//!
//! ```text
//!        deleted_below        local start         log end
//!   ── deleted ──┴── in the bucket ──┴── on the disk ──┘
//! ```
//!
//! Invariants:
//! - Only a trim or retention raises `deleted_below`, and it never exceeds the start that it explains.
//! - A replica records why its local start rises before it does, and tells others both numbers.
//! - Every source of a deletion is a record of one: the replica's, the manifest's or the metadata's.
//!   Each may lag, so the highest counts.
//! - A start without a record, as an earlier release leaves it, is judged by the floor only while that
//!   cannot have been lost. Otherwise nothing below it is served or deleted until an operator decides.
//! - A reader never gets a record from the bucket and then a log that has dropped its tombstone.
//!
//! `tests/exhaustive/` checks that no live record is lost, and that no deleted one returns.

use std::ops::Range;

use tidemark_protocol::Offset;

/// A local start with its reason, as a replica is given it or tells it to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Start {
    pub local: Offset,
    /// The records from here to `local` are offloaded. `None`: the reason is unknown.
    pub deleted_below: Option<Offset>,
}

/// What a replica has recorded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Boundary {
    deleted_below: Offset,
    /// The local start that it explains.
    local_start: Offset,
}

/// What the metadata says.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Floor {
    /// Replicas may drop the records below it.
    pub offset: Offset,
    /// `false`: all records below it are deleted.
    pub is_remote: bool,
    /// A forced recovery may have lost a higher floor.
    pub may_be_lost: bool,
}

/// The records below a local start. Those below `from` are deleted, and the manifest may have deleted more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Below {
    Deleted,
    Offloaded { from: Offset },
    Unclear { from: Offset },
}

/// What a leader does before it changes the manifest, if its local start is above the floor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settlement {
    /// It raises the floor to its local start again.
    RaiseFloor,
    /// It records a deletion up to its local start, because the bucket does not have those records.
    RecordDeletion,
    /// It waits for an operator to say whether the records from this offset on are deleted.
    AskOperator { from: Offset },
}

/// The two parts of a leader's log that has offloaded records, and may have been compacted earlier. Replicas
/// compact independently, so the bucket can have values whose tombstones this disk has dropped.
#[derive(Clone, Copy, Debug)]
pub struct Parts {
    pub local_start: Offset,
    /// The disk may lack tombstones below this offset.
    pub removals_end: Offset,
    /// The end of the manifest.
    pub listed_end: Offset,
}

impl Parts {
    /// The offset at which readers change from the bucket to the disk. `None`: a tombstone may be in
    /// neither, so the offloaded records are not served, no more are offloaded, and no upload continues them.
    pub fn junction(self) -> Option<Offset> {
        let Self { local_start, removals_end, listed_end } = self;
        (removals_end <= listed_end.max(local_start)).then(|| local_start.max(removals_end))
    }
}

impl Start {
    /// The start after a trim or retention.
    pub const fn deleted(below: Offset) -> Self {
        Self { local: below, deleted_below: Some(below) }
    }

    /// The part of it that a log with this local start needs.
    #[must_use]
    pub fn up_to(self, local_start: Offset) -> Self {
        Self { local: self.local.min(local_start), ..self }
    }
}

impl Boundary {
    /// The inverse of [`Self::offloaded`].
    pub fn new(offloaded: Range<Offset>) -> Self {
        assert!(offloaded.start <= offloaded.end, "deleted past the local start: {offloaded:?}");
        Self { deleted_below: offloaded.start, local_start: offloaded.end }
    }

    /// From `deleted_below` to the local start that it explains.
    pub const fn offloaded(self) -> Range<Offset> {
        self.deleted_below..self.local_start
    }

    /// What a log that starts at `local_start` records before it moves to `start`. A change that was
    /// recorded but not carried out is forgotten, because an unclean election can reuse its offsets.
    #[must_use]
    pub fn before(self, start: Start, local_start: Offset) -> Self {
        let (deleted, explained) =
            (self.deleted_below.min(local_start), self.local_start.min(local_start));
        let Some(deleted_below) = start.deleted_below else { return Self::new(deleted..explained) };
        let explained = explained.max(start.local);
        Self::new(deleted.max(deleted_below.min(explained))..explained)
    }

    /// What it says about this local start by itself. A follower's floor may be outdated.
    pub fn explain(self, local_start: Offset) -> Start {
        let is_explained = local_start <= self.local_start;
        let deleted_below = is_explained.then(|| self.deleted_below.min(local_start));
        Start { local: local_start, deleted_below }
    }

    /// `floor` must be at least as new as the local start, as it is on a leader.
    pub fn below(self, local_start: Offset, floor: Floor) -> Below {
        let deleted_by_floor = if floor.is_remote { 0 } else { floor.offset };
        let from = self.deleted_below.max(deleted_by_floor).min(local_start);
        if floor.is_remote && local_start <= floor.offset {
            Below::Offloaded { from }
        } else if from == local_start {
            Below::Deleted
        } else if local_start <= self.local_start {
            Below::Offloaded { from }
        } else if floor.may_be_lost {
            Below::Unclear { from }
        } else {
            // No offload passes the floor.
            Below::Deleted
        }
    }
}

impl Below {
    /// What the leader tells its followers.
    pub const fn start(self, local_start: Offset) -> Start {
        let deleted_below = match self {
            Self::Deleted => Some(local_start),
            Self::Offloaded { from } => Some(from),
            Self::Unclear { .. } => None,
        };
        Start { local: local_start, deleted_below }
    }

    /// The first offset that may be live, if the manifest starts at `listed_from`.
    pub fn log_start(self, local_start: Offset, listed_from: Offset) -> Offset {
        match self {
            Self::Deleted => local_start,
            Self::Offloaded { from } | Self::Unclear { from } => {
                from.max(listed_from).min(local_start)
            }
        }
    }

    /// `listed` has the offsets of the newest manifest. `None`: there is nothing to settle.
    pub fn settlement(
        self,
        local_start: Offset,
        floor: Offset,
        listed: Range<Offset>,
    ) -> Option<Settlement> {
        Some(match self {
            Self::Deleted => return None,
            _ if local_start <= floor => return None,
            _ if listed.start >= local_start => Settlement::RecordDeletion,
            Self::Offloaded { .. } => Settlement::RaiseFloor,
            // No offload passes the manifest.
            Self::Unclear { .. } if listed.end < local_start => Settlement::RecordDeletion,
            Self::Unclear { from } => Settlement::AskOperator { from: from.max(listed.start) },
        })
    }
}
