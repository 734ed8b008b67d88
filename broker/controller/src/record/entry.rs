//! The encoding of a log entry: a version byte, then a `MessagePack` array of records.
//!
//! The version is the cluster's feature level after the entry, so a build stops at the entry that
//! raises the level beyond its own.

use tidemark_protocol::messagepack;

use super::{Record, RecordError};
use crate::{definitions::CLUSTER_PARTITIONS_MAX, feature_level::FeatureLevel, old_data};

/// Longest list in a record, and most records in an entry. A decision about a broker has a record
/// for each topic, and some for brokers.
const LIST_ELEMENTS_MAX: usize = 2 * CLUSTER_PARTITIONS_MAX as usize;

/// The records of one decision, and the version with which they are stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogEntry {
    version: FeatureLevel,
    pub records: Vec<Record>,
}

impl LogEntry {
    /// An entry for a cluster that is at `level` before it.
    pub fn new(level: FeatureLevel, records: Vec<Record>) -> Self {
        let version = records.iter().find_map(Record::raised_level).unwrap_or(level);
        Self { version, records }
    }

    /// Encodes the entry, for the log and the wire. Without records it is empty.
    pub fn encode(&self) -> Vec<u8> {
        if self.records.is_empty() {
            return Vec::new();
        }
        assert!(self.version >= FeatureLevel::MINIMUM, "older formats are only read");
        let mut bytes = vec![self.version.number()];
        messagepack::encode(&self.records, &mut bytes).expect("plain data encodes into a vector");
        bytes
    }

    /// Decodes an entry of any version up to that of this build; refuses any other bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let Some((&found, body)) = bytes.split_first() else { return Ok(Self::default()) };
        let version = FeatureLevel::new(found).filter(|version| *version <= FeatureLevel::LATEST);
        let version = version.ok_or(RecordError::Version { found })?;
        let mut records: Vec<Record> = messagepack::decode(body, LIST_ELEMENTS_MAX)?;
        old_data::convert_records(version, &mut records);
        Ok(Self { version, records })
    }
}
