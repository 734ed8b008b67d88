//! Finds the topics whose records a change of the defaults puts at risk.

use std::sync::Arc;

pub use tidemark_protocol::risk::DataRisk;
use tidemark_protocol::risk::{CompactionRules, RetentionRules};

use crate::{
    image::{Image, Topic},
    settings::{TopicConfig, TopicDurability},
};

impl From<&TopicConfig> for RetentionRules {
    fn from(config: &TopicConfig) -> Self {
        let policy = config.cleanup_policy;
        Self {
            retention_ms: config.retention_ms.filter(|_| policy.delete),
            retention_bytes: config.retention_bytes.filter(|_| policy.delete),
            compaction: policy.compact.then_some(CompactionRules {
                min_lag_ms: config.min_compaction_lag_ms,
                tombstone_retention_ms: config.delete_retention_ms,
            }),
            allows_unclean_election: config.unclean_leader_election,
            is_fsynced: config.durability == TopicDurability::Disk,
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
