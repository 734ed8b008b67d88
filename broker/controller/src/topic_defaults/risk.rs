//! How a change of a topic's settings can delete records that the topic would have kept.

use std::{sync::Arc, time::Duration};

use crate::{
    image::{Image, Topic},
    settings::{TopicConfig, TopicDurability},
};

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
    pub fn between(before: &TopicConfig, after: &TopicConfig) -> Vec<Self> {
        // A limit counts only under the policy that applies it.
        let lowered = |limit: fn(&TopicConfig) -> Option<u64>| {
            limit(after).filter(|new| limit(before).is_none_or(|old| *new < old))
        };
        let age = lowered(|it| it.retention_ms.filter(|_| it.cleanup_policy.delete));
        let size = lowered(|it| it.retention_bytes.filter(|_| it.cleanup_policy.delete));
        let mut risks: Vec<_> = age.map(Self::RetentionMs).into_iter().collect();
        risks.extend(size.map(Self::RetentionBytes));
        if after.cleanup_policy.compact && !before.cleanup_policy.compact {
            risks.push(Self::Compaction);
        } else if after.cleanup_policy.compact {
            risks.extend(lowered(|it| Some(it.min_compaction_lag_ms)).map(Self::CompactionLagMs));
            risks
                .extend(lowered(|it| Some(it.delete_retention_ms)).map(Self::TombstoneRetentionMs));
        }
        if after.unclean_leader_election && !before.unclean_leader_election {
            risks.push(Self::UncleanElection);
        }
        if after.durability == TopicDurability::Memory && before.durability != after.durability {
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

impl Image {
    /// The topics, sorted by name, that can lose records with their settings in `after`.
    pub fn topics_at_risk<'a>(
        &'a self,
        after: &'a Self,
    ) -> impl Iterator<Item = (&'a Arc<Topic>, Vec<DataRisk>)> {
        self.topics().filter_map(|topic| {
            let risks = DataRisk::between(&topic.config, &after.topic_by_id(topic.id)?.config);
            (!risks.is_empty()).then_some((topic, risks))
        })
    }
}
