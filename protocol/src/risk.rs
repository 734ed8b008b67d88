//! How a change of a topic's settings can delete records that the topic would have kept. The
//! controller and the clients that ask for consent judge by the same rules.

use std::time::Duration;

/// The effective settings that decide which records a topic keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetentionRules {
    /// `None`: unlimited, or the cleanup policy does not apply it.
    pub retention_ms: Option<u64>,
    /// `None`: unlimited, or the cleanup policy does not apply it.
    pub retention_bytes: Option<u64>,
    /// `None`: the topic is not compacted.
    pub compaction: Option<CompactionRules>,
    pub allows_unclean_election: bool,
    /// Whether writes are fsynced before they are acknowledged.
    pub is_fsynced: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionRules {
    pub min_lag_ms: u64,
    pub tombstone_retention_ms: u64,
}

/// One way in which new settings delete records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataRisk {
    /// Records are deleted at this age, which is lower than before.
    RetentionMs(u64),
    /// Records are deleted above this partition size, which is smaller than before.
    RetentionBytes(u64),
    /// The topic was not compacted before.
    Compaction,
    /// Records can be compacted at this age, which is lower than before.
    CompactionLagMs(u64),
    /// Tombstones are deleted at this age, which is lower than before.
    TombstoneRetentionMs(u64),
    /// A replica that lacks committed records can now become leader.
    UncleanElection,
    /// Writes are no longer fsynced before they are acknowledged.
    MemoryDurability,
}

impl DataRisk {
    /// The ways in which `after` deletes more than `before`.
    pub fn between(
        before: impl Into<RetentionRules>,
        after: impl Into<RetentionRules>,
    ) -> Vec<Self> {
        let before: RetentionRules = before.into();
        let after: RetentionRules = after.into();
        let lowered = |limit: fn(&RetentionRules) -> Option<u64>| {
            limit(&after).filter(|new| limit(&before).is_none_or(|old| *new < old))
        };
        let mut risks = Vec::new();
        risks.extend(lowered(|it| it.retention_ms).map(Self::RetentionMs));
        risks.extend(lowered(|it| it.retention_bytes).map(Self::RetentionBytes));
        if before.compaction.is_some() {
            let lag = lowered(|it| Some(it.compaction?.min_lag_ms));
            let tombstones = lowered(|it| Some(it.compaction?.tombstone_retention_ms));
            risks.extend(lag.map(Self::CompactionLagMs));
            risks.extend(tombstones.map(Self::TombstoneRetentionMs));
        } else if after.compaction.is_some() {
            risks.push(Self::Compaction);
        }
        if after.allows_unclean_election && !before.allows_unclean_election {
            risks.push(Self::UncleanElection);
        }
        if before.is_fsynced && !after.is_fsynced {
            risks.push(Self::MemoryDurability);
        }
        risks
    }

    /// What happens to records, as a clause. `span` and `size` format the limits.
    pub fn effect(self, span: fn(Duration) -> String, size: fn(u64) -> String) -> String {
        let age = |ms| span(Duration::from_millis(ms));
        match self {
            Self::RetentionMs(ms) => format!("records older than {} are deleted", age(ms)),
            Self::RetentionBytes(bytes) => {
                format!("the oldest records are deleted above {} per partition", size(bytes))
            }
            Self::Compaction => "only the last record of each key is kept".to_owned(),
            Self::CompactionLagMs(ms) => format!("records older than {} are compacted", age(ms)),
            Self::TombstoneRetentionMs(ms) => format!("tombstones are deleted after {}", age(ms)),
            Self::MemoryDurability => "a power loss can lose acknowledged records".to_owned(),
            Self::UncleanElection => "a replica that lacks records can become leader".to_owned(),
        }
    }
}
