//! Topic commands. [`crate::Image::decide`] validates them.

use serde::{Deserialize, Serialize};
use tidemark_protocol::{BrokerId, TopicId, messages::TopicSettings};

use crate::settings::SettingChanges;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateTopic {
    pub name: String,
    /// New and random; never [`TopicId::ZERO`].
    pub id: TopicId,
    pub partitions: u32,
    pub replication_factor: u16,
    pub settings: TopicSettings,
    /// Random: the broker at which the assignment of replicas starts.
    pub seed: u64,
    /// Only check the request; create nothing.
    pub validate_only: bool,
    /// All settings, in canonical form, for controllers that are newer than the first release.
    /// `settings` then has what that one takes of them.
    #[serde(default)]
    pub given: Option<TopicSettings>,
    /// The replicas of each partition, leader first. Empty: the controller places them, as those of
    /// earlier versions always do.
    #[serde(default)]
    pub replicas: Vec<Vec<BrokerId>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteTopic {
    pub name: String,
    /// If given, only a topic with this id is deleted.
    pub id: Option<TopicId>,
    /// The id that the topic had when the request arrived, if the sender knew it.
    pub known: Option<TopicId>,
    /// See [`Command::mark_repeated`](super::Command::mark_repeated).
    pub is_repeated: bool,
    /// If given, the topic is deleted only while it has these [leaderships](crate::Topic::leaderships).
    #[serde(default)]
    pub leaderships: Option<u64>,
}

impl DeleteTopic {
    /// Deletes the topic that has the name now.
    pub fn by_name(name: &str) -> Self {
        Self { name: name.to_owned(), id: None, known: None, is_repeated: false, leaderships: None }
    }
}

/// Changes settings: all of them or none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlterTopic {
    pub name: String,
    pub set: TopicSettings,
    /// Settings to reset to their default.
    pub unset: Vec<String>,
    pub validate_only: bool,
    /// All changes, for controllers that are newer than the first release. `set` and `unset` then
    /// have what that one takes of them.
    #[serde(default)]
    pub given: Option<SettingChanges>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddPartitions {
    pub name: String,
    /// The new total. The present number changes nothing, so that a request can be repeated.
    pub partitions: u32,
    /// Random: the broker at which the assignment of replicas starts.
    pub seed: u64,
    pub validate_only: bool,
    /// The replicas of each new partition; see [`CreateTopic::replicas`].
    #[serde(default)]
    pub replicas: Vec<Vec<BrokerId>>,
}
