//! The released form of records, which converts to and from [`Record`].
//! Nothing here can change: it is also the log's format below feature level 4.

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    BrokerEpoch, BrokerId, DirectoryId, PartitionIndex, TopicId, messagepack,
    messages::TopicSettings,
};

use super::{
    IncarnationId, LogEntry, PartitionChange, Record, RecordError,
    entry::{self, LIST_ELEMENTS_MAX, TYPED},
    pseudo_topic,
};
use crate::{access::AccessChange, definitions::METADATA_TOPIC_ID, feature_level::FeatureLevel};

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
    /// All settings of a topic that differ from their default, after a change. Changes that have no
    /// variant here, such as a [new feature level](MetadataRecord::raised_level), appear as
    /// settings of the metadata log itself.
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
    /// The level to which this record raises the cluster, if it does.
    pub fn raised_level(&self) -> Option<FeatureLevel> {
        match self {
            Self::TopicSettingsChanged { topic_id: METADATA_TOPIC_ID, settings, .. } => {
                pseudo_topic::decode_level(settings)
            }
            _ => None,
        }
    }
}

/// Defines the conversions, given the variants that both enums have.
macro_rules! conversions {
    ($($variant:ident { $($field:ident),+ })+) => {
        impl Record {
            /// Settings of the pseudo-topic that cannot be decoded remain settings, and fail to apply.
            pub(crate) fn from_released(record: MetadataRecord) -> Self {
                if let MetadataRecord::TopicSettingsChanged { topic_id, settings, .. } = &record
                    && *topic_id == METADATA_TOPIC_ID
                    && let Some(typed) = pseudo_topic::decode(settings)
                {
                    return typed;
                }
                match record {
                    $(MetadataRecord::$variant { $($field),+ } => Self::$variant { $($field),+ },)+
                }
            }

            pub(crate) fn into_released(self) -> MetadataRecord {
                match self {
                    $(Self::$variant { $($field),+ } => MetadataRecord::$variant { $($field),+ },)+
                    other => MetadataRecord::TopicSettingsChanged {
                        topic_id: METADATA_TOPIC_ID,
                        settings: pseudo_topic::encode(other),
                        given: None,
                    },
                }
            }
        }
    };
}

conversions! {
    BrokerRegistered { broker_id, incarnation, directory, host, port, rack, supports_access }
    BrokerChanged {
        broker_id, broker_epoch, fenced, in_controlled_shutdown, draining, read_only, supports_access
    }
    BrokerUnregistered { broker_id }
    TopicCreated { id, name, settings, given }
    PartitionsAdded { topic_id, first_partition, replicas }
    PartitionsChanged { topic_id, changes }
    TopicSettingsChanged { topic_id, settings, given }
    TopicDeleted { topic_id }
    ReplicationThrottled { bytes_per_second }
    ProducerIdsAllocated { next }
    AccessChanged { changes }
}

/// Encodes an entry, for the log and the wire. Without records it is empty.
pub fn encode_entry(records: &[MetadataRecord]) -> Vec<u8> {
    let version = records.iter().find_map(MetadataRecord::raised_level).unwrap_or_default();
    if version >= TYPED {
        LogEntry::from_released(records.to_vec()).encode()
    } else {
        entry::encode(version, records)
    }
}

/// Decodes an entry of the log, such as one from [`encode_entry`]; refuses any other bytes.
pub fn decode_entry(bytes: &[u8]) -> Result<Vec<MetadataRecord>, RecordError> {
    match entry::split_version(bytes)? {
        Some((version, body)) if version < TYPED => {
            Ok(messagepack::decode(body, LIST_ELEMENTS_MAX)?)
        }
        _ => Ok(LogEntry::decode(bytes)?.into_released()),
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
        let mut entry = vec![1];
        messagepack::encode(&first, &mut entry).unwrap();
        assert_eq!(decode_entry(&entry).unwrap(), now(None));
    }
}
