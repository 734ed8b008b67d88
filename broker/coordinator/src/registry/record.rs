//! The records of the registry's log.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidemark_protocol::messages::{RegistrySettings, SchemaDefinition, SchemaDigests, SchemaId};

use crate::record::{Record, RecordError, decode_key, decode_value, encode, encode_key};

/// The memory of an entry in the state and its indexes, without its text.
const ENTRY_BYTES: usize = 384;

#[derive(Serialize, Deserialize)]
enum Key {
    Schema { context: String, id: u32 },
    Version { subject: String, version: u32 },
    Settings { scope: String },
    MaxId { context: String },
}

/// The meaning of an id. It is never removed, so that the id cannot get another one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SchemaValue {
    pub(super) digests: SchemaDigests,
    /// `None` once its last version is deleted permanently.
    pub(super) content: Option<Content>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Content {
    pub(super) definition: SchemaDefinition,
    pub(super) dependencies: Vec<SchemaId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct VersionValue {
    pub(super) id: u32,
    pub(super) is_deleted: bool,
    /// Stands for the source from which a mirror has copied it. A change here removes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) origin: Option<u64>,
}

impl VersionValue {
    pub(super) fn own(id: u32, is_deleted: bool) -> Self {
        Self { id, is_deleted, origin: None }
    }
}

/// A decoded record. `None` is a tombstone.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Schema(SchemaId, Arc<SchemaValue>),
    Version(String, u32, Option<VersionValue>),
    Settings(String, Option<RegistrySettings>),
    /// The highest id that is used or reserved in a context.
    MaxId(String, u32),
}

impl Change {
    pub(super) fn encode(&self) -> Record {
        let (key, value) = match self.clone() {
            Self::Schema(SchemaId { context, id, .. }, value) => {
                (Key::Schema { context, id }, Some(encode(&*value)))
            }
            Self::Version(subject, version, value) => {
                (Key::Version { subject, version }, value.as_ref().map(encode))
            }
            Self::Settings(scope, value) => (Key::Settings { scope }, value.as_ref().map(encode)),
            Self::MaxId(context, id) => (Key::MaxId { context }, Some(encode(&id))),
        };
        Record { key: encode_key(&key), value }
    }

    pub(super) fn decode(record: &Record) -> Result<Self, RecordError> {
        let value = record.value.as_deref();
        Ok(match decode_key(&record.key)? {
            Key::Schema { context, id } => {
                let value = decode_value(value.unwrap_or_default())?;
                Self::Schema(SchemaId::new(context, id), Arc::new(value))
            }
            Key::Version { subject, version } => {
                Self::Version(subject, version, value.map(decode_value).transpose()?)
            }
            Key::Settings { scope } => Self::Settings(scope, value.map(decode_value).transpose()?),
            Key::MaxId { context } => {
                Self::MaxId(context, decode_value(value.unwrap_or_default())?)
            }
        })
    }

    /// The memory that the state needs for it. Indexes repeat the names.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Schema(id, value) => {
                let content = value.content.as_ref().map(|Content { definition, dependencies }| {
                    let references = definition.references.iter().zip(dependencies);
                    let indexed = references.map(|(reference, dependency)| {
                        ENTRY_BYTES + reference.subject.len() + 3 * dependency.context.len()
                    });
                    definition.bytes() + indexed.sum::<usize>()
                });
                ENTRY_BYTES + 2 * id.context.len() + content.unwrap_or(0)
            }
            Self::Version(_, _, None) | Self::Settings(_, None) => 0,
            Self::Version(name, ..) | Self::Settings(name, _) | Self::MaxId(name, _) => {
                ENTRY_BYTES + 3 * name.len()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_version_is_read_with_and_without_its_origin() {
        let own = VersionValue::own(5, false);
        let copied = VersionValue { origin: Some(9), ..own };
        for (stored, value) in [(&[1, 0x92, 5, 0xc2][..], own), (&[1, 0x93, 5, 0xc2, 9], copied)] {
            assert_eq!(decode_value::<VersionValue>(stored).unwrap(), value);
            assert_eq!(encode(&value), stored);
        }
    }
}
