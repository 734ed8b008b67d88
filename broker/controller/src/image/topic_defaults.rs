//! The part of an image that holds the cluster-wide defaults of topic settings.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidemark_protocol::{BrokerId, messages::TopicSettings};

/// The defaults that the cluster has. All names and values are in canonical form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicDefaults {
    pub(crate) dynamic: TopicSettings,
    /// For each setting, the last value on which the configurations of all brokers agreed.
    pub(crate) configured: TopicSettings,
    pub(crate) copied: TopicSettings,
    /// The `topic_defaults` of each registered broker that has any.
    pub(crate) by_broker: BTreeMap<BrokerId, TopicSettings>,
}
