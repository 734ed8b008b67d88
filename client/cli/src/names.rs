//! Resolves the topic ids in responses to topic names.

use std::{collections::BTreeMap, sync::Arc};

use tidemark_client::Admin;
use tidemark_protocol::{TopicId, TopicPartition};

use crate::exit::CliError;

/// Names of topics by id. Deleted topics are missing.
pub(crate) struct Names(BTreeMap<TopicId, Arc<str>>);

impl Names {
    pub(crate) async fn of(
        admin: &Admin,
        partitions: impl Iterator<Item = &TopicPartition>,
    ) -> Result<Self, CliError> {
        let mut ids: Vec<_> = partitions.map(|id| id.topic_id).collect();
        ids.sort_unstable();
        ids.dedup();
        Ok(Self(if ids.is_empty() { BTreeMap::new() } else { admin.topic_names(ids).await? }))
    }

    /// The topic's name, or its id if it was deleted.
    pub(crate) fn get(&self, id: TopicPartition) -> String {
        let name = self.0.get(&id.topic_id);
        name.map_or_else(|| id.topic_id.to_string(), ToString::to_string)
    }
}
