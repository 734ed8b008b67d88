//! The encoding of a log entry: a version byte, then a `MessagePack` array of records.
//!
//! From feature level 4 on, the version is the cluster's level after the entry, and the array holds
//! [`Record`]s. Below that it holds [`MetadataRecord`]s, and the version is 1 unless the entry
//! raises the level. Either way, a build stops at the entry that raises the level beyond its own.

use serde::Serialize;
use tidemark_protocol::messagepack;

use super::{MetadataRecord, Record, RecordError};
use crate::{definitions::CLUSTER_PARTITIONS_MAX, feature_level::FeatureLevel};

/// The first version whose array holds [`Record`]s.
pub(super) const TYPED: FeatureLevel = FeatureLevel::V4;
/// Longest list in a record, and most records in an entry. A decision about a broker has a record
/// for each topic, and some for brokers.
pub(super) const LIST_ELEMENTS_MAX: usize = 2 * CLUSTER_PARTITIONS_MAX as usize;

/// The records of one decision, and the format in which they are stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogEntry {
    version: FeatureLevel,
    pub(crate) records: Vec<Record>,
}

impl LogEntry {
    /// An entry for a cluster that is at `level` before it.
    pub(crate) fn new(level: FeatureLevel, records: Vec<Record>) -> Self {
        let unchanged = if level >= TYPED { level } else { FeatureLevel::V1 };
        let version = records.iter().find_map(Record::raised_level).unwrap_or(unchanged);
        Self { version, records }
    }

    /// Encodes the entry, for the log and the wire. Without records it is empty.
    pub(crate) fn encode(&self) -> Vec<u8> {
        if self.version >= TYPED {
            encode(self.version, &self.records)
        } else {
            encode(self.version, &self.clone().into_released())
        }
    }

    /// Decodes an entry of any version that this build supports; refuses any other bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let Some((version, body)) = split_version(bytes)? else { return Ok(Self::default()) };
        let records = if version >= TYPED {
            messagepack::decode(body, LIST_ELEMENTS_MAX)?
        } else {
            let released: Vec<MetadataRecord> = messagepack::decode(body, LIST_ELEMENTS_MAX)?;
            released.into_iter().map(Record::from_released).collect()
        };
        Ok(Self { version, records })
    }

    /// An entry for records from the public API, which does not know the cluster's level.
    pub(crate) fn from_released(records: Vec<MetadataRecord>) -> Self {
        Self::new(FeatureLevel::V1, records.into_iter().map(Record::from_released).collect())
    }

    pub(crate) fn into_released(self) -> Vec<MetadataRecord> {
        self.records.into_iter().map(Record::into_released).collect()
    }
}

pub(super) fn encode(version: FeatureLevel, records: &[impl Serialize]) -> Vec<u8> {
    if records.is_empty() {
        return Vec::new();
    }
    let mut bytes = vec![version.number()];
    messagepack::encode(&records, &mut bytes).expect("plain data encodes into a vector");
    bytes
}

/// The version and the body of an entry. `None`: it is empty.
pub(super) fn split_version(bytes: &[u8]) -> Result<Option<(FeatureLevel, &[u8])>, RecordError> {
    let Some((&found, body)) = bytes.split_first() else { return Ok(None) };
    let version = FeatureLevel::new(found).filter(|version| *version <= FeatureLevel::LATEST);
    Ok(Some((version.ok_or(RecordError::Version { found })?, body)))
}
