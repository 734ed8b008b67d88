//! Records of the metadata log. Every node applies them in the same order.
//!
//! An entry of the log holds the records of one decision: a version byte, then a `MessagePack`
//! array. Records evolve by optional fields added at the end. An older build stops at a kind of
//! record that it does not know: if it skipped the record, its metadata would diverge from that of
//! the other nodes.
//!
//! The version of an entry is 1, unless it raises the feature level. Then it is that level, so that
//! builds which do not support the level stop at this entry.

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    BrokerEpoch, BrokerId, DirectoryId, PartitionIndex, TopicId,
    messagepack::{self, MessageError},
    messages::TopicSettings,
};

pub use crate::definitions::IncarnationId;
use crate::{
    access::AccessChange,
    definitions::{CLUSTER_PARTITIONS_MAX, METADATA_TOPIC_ID},
    feature_level::FeatureLevel,
    image::Partition,
};

/// Version byte at the start of an entry that does not raise the feature level.
const ENTRY_VERSION: u8 = 1;
/// The setting of the metadata log that holds the cluster's feature level.
const LEVEL_SETTING: &str = "feature_level";
/// Longest list in a record, and most records in an entry. A decision about a broker has a record
/// for each topic, and some for brokers.
const LIST_ELEMENTS_MAX: usize = 2 * CLUSTER_PARTITIONS_MAX as usize;

/// One change of the metadata. The records of a decision are committed together or not at all.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetadataRecord {
    /// A broker process started. It is fenced, and its broker epoch is the index of this entry. A
    /// broker that was draining stays so.
    BrokerRegistered {
        broker_id: BrokerId,
        incarnation: IncarnationId,
        directory: DirectoryId,
        host: String,
        port: u16,
        rack: Option<String>,
        /// See [`RegisterBroker::supports_access`](crate::RegisterBroker::supports_access).
        #[serde(default)]
        supports_access: bool,
    },
    /// The state of a broker after a change.
    BrokerChanged {
        broker_id: BrokerId,
        broker_epoch: BrokerEpoch,
        fenced: bool,
        in_controlled_shutdown: bool,
        draining: bool,
        #[serde(default)]
        read_only: bool,
        /// Once true it stays so for this run. Controllers of the first release leave it out.
        #[serde(default)]
        supports_access: bool,
    },
    /// The broker is removed. It holds no replicas.
    BrokerUnregistered { broker_id: BrokerId },
    /// The topic exists, without partitions yet. The two maps are those of [`crate::Topic`].
    TopicCreated {
        id: TopicId,
        name: String,
        settings: TopicSettings,
        /// `None`: written by the first release.
        #[serde(default)]
        given: Option<TopicSettings>,
    },
    /// Partitions were added, from index `first_partition` on. All replicas of an empty log are in
    /// sync, so every replica starts in the ISR, and the first one leads in leader epoch 0. If some
    /// of the brokers are not eligible, a `PartitionsChanged` in the same entry removes them from
    /// the ISR.
    PartitionsAdded {
        topic_id: TopicId,
        first_partition: PartitionIndex,
        /// The replicas of each partition, in order of preference.
        replicas: Vec<Vec<BrokerId>>,
    },
    /// Partitions of one topic, after a change.
    PartitionsChanged { topic_id: TopicId, changes: Vec<PartitionChange> },
    /// All settings of a topic that differ from their default, after a change. The metadata log
    /// itself has settings too: the [feature level](MetadataRecord::raised_level) and brokers'
    /// [listeners](crate::SetListeners).
    TopicSettingsChanged {
        topic_id: TopicId,
        settings: TopicSettings,
        /// `None`: written by the first release.
        #[serde(default)]
        given: Option<TopicSettings>,
    },
    /// The topic, its partitions and their data are deleted.
    TopicDeleted { topic_id: TopicId },
    /// See [`crate::Image::replication_throttle`].
    ReplicationThrottled { bytes_per_second: Option<u64> },
    /// Producer ids below `next` are allocated to brokers and are never allocated again.
    ProducerIdsAllocated { next: u64 },
    /// Users and rules change, in this order. The first release stops at it.
    AccessChanged { changes: Vec<AccessChange> },
}

impl MetadataRecord {
    /// The record that raises the cluster's feature level.
    pub(crate) fn raising_level(level: FeatureLevel) -> Self {
        let settings = TopicSettings::from([(LEVEL_SETTING.to_owned(), level.to_string())]);
        Self::TopicSettingsChanged { topic_id: METADATA_TOPIC_ID, settings, given: None }
    }

    /// The level to which this record raises the cluster, if it does. The level is a setting of the
    /// metadata log.
    pub fn raised_level(&self) -> Option<FeatureLevel> {
        match self {
            Self::TopicSettingsChanged { topic_id: METADATA_TOPIC_ID, settings, .. } => {
                FeatureLevel::new(settings.get(LEVEL_SETTING)?.parse().ok()?)
            }
            _ => None,
        }
    }
}

/// One partition after a change. The change applies to the state with the previous partition epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionChange {
    pub partition: PartitionIndex,
    pub state: Partition,
    /// The new leader may lack committed records.
    pub is_unclean: bool,
}

/// An entry of the log that this build cannot read.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    #[error(
        "the entry needs feature level {found}, but this build supports up to {}; start a newer \
         build",
        FeatureLevel::LATEST
    )]
    Version { found: u8 },
    #[error("the entry cannot be decoded: {0}")]
    Decode(#[from] MessageError),
}

/// Encodes an entry, for the log and the wire. Without records it is empty.
pub fn encode_entry(records: &[MetadataRecord]) -> Vec<u8> {
    if records.is_empty() {
        return Vec::new();
    }
    let raised = records.iter().find_map(MetadataRecord::raised_level);
    let mut bytes = vec![raised.map_or(ENTRY_VERSION, FeatureLevel::number)];
    messagepack::encode(&records, &mut bytes).expect("plain data encodes into a vector");
    bytes
}

/// Decodes what [`encode_entry`] wrote; refuses any other bytes.
pub fn decode_entry(bytes: &[u8]) -> Result<Vec<MetadataRecord>, RecordError> {
    let versions = ENTRY_VERSION..=FeatureLevel::LATEST.number();
    match bytes.split_first() {
        None => Ok(Vec::new()),
        Some((version, body)) if versions.contains(version) => {
            Ok(messagepack::decode(body, LIST_ELEMENTS_MAX)?)
        }
        Some((&found, _)) => Err(RecordError::Version { found }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The records of the first release that have changed since, as it reads and writes them.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum First {
        BrokerRegistered,
        BrokerChanged,
        BrokerUnregistered,
        TopicCreated { id: TopicId, name: String, settings: TopicSettings },
        PartitionsAdded,
        PartitionsChanged,
        TopicSettingsChanged { topic_id: TopicId, settings: TopicSettings },
    }

    #[test]
    fn nodes_of_the_first_release_read_these_records_and_are_read() {
        let (id, name) = (TopicId([1; 16]), "orders".to_owned());
        let settings = TopicSettings::from([("retention_ms".to_owned(), "1".to_owned())]);
        let given = Some(TopicSettings::from([("retention_ms".to_owned(), "0".to_owned())]));
        let first = [
            First::TopicCreated { id, name: name.clone(), settings: settings.clone() },
            First::TopicSettingsChanged { topic_id: id, settings: settings.clone() },
        ];
        let now = |given: Option<TopicSettings>| {
            let (name, settings) = (name.clone(), settings.clone());
            vec![
                MetadataRecord::TopicCreated {
                    id,
                    name,
                    settings: settings.clone(),
                    given: given.clone(),
                },
                MetadataRecord::TopicSettingsChanged { topic_id: id, settings, given },
            ]
        };
        let entry = encode_entry(&now(given));
        let read: Vec<First> = messagepack::decode(&entry[1..], LIST_ELEMENTS_MAX).unwrap();
        assert_eq!(read, first);
        let mut entry = vec![ENTRY_VERSION];
        messagepack::encode(&first, &mut entry).unwrap();
        assert_eq!(decode_entry(&entry).unwrap(), now(None));
    }
}
