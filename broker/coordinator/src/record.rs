//! Records of a coordinator's log: a compaction key, and a value or a tombstone.
//!
//! Key and value each consist of a version byte and a MessagePack value. The encoding of a key
//! never changes between builds, because compaction compares the bytes. Values evolve by appending
//! optional fields. A build that encounters an unknown kind or version refuses to load the log,
//! because partial state is worse than none.

use serde::{Serialize, de::DeserializeOwned};
use tidemark_protocol::{
    LeaderEpoch, Offset,
    limits::BATCH_BYTES_MAX,
    messagepack::{self, MessageError},
};

use crate::limits::LIST_ELEMENTS_MAX;

const VERSION: u8 = 1;
/// Most bytes of a key: two names, a few numbers, and MessagePack's overhead.
const KEY_BYTES_MAX: usize = 1024;

/// One record, as it is appended and read back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub key: Vec<u8>,
    /// `None` is a tombstone: it removes the key.
    pub value: Option<Vec<u8>>,
}

/// The key of the record that every coordinator writes first. No other key has this form.
const OPENING: &str = "Opening";

impl Record {
    /// The record that a coordinator appends before it answers anything. It carries no state. Once
    /// it is committed, records that earlier leaders left uncommitted can no longer appear and
    /// invalidate a response, not even a response that needs no record (section 6.4 of the Raft
    /// dissertation).
    pub fn opening(leader_epoch: LeaderEpoch) -> Self {
        Self { key: encode_key(&OPENING), value: Some(encode(&leader_epoch)) }
    }

    pub fn is_opening(&self) -> bool {
        decode_key::<String>(&self.key).is_ok_and(|key| key == OPENING)
    }

    /// Whether the key is an enum's variant whose name begins like this.
    pub(crate) fn key_starts_with(&self, prefix: &[u8]) -> bool {
        // The name follows the version, a map's marker and a string's marker.
        self.key.get(3..).is_some_and(|name| name.starts_with(prefix))
    }

    /// Length of key and value, in bytes.
    pub fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Vec::len)
    }
}

/// Why a record cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    #[error("its {part} is empty")]
    Empty { part: &'static str },
    #[error("its {part} has version {found}; this build reads {VERSION}")]
    Version { part: &'static str, found: u8 },
    #[error("its {part} has {bytes} bytes; the limit is {limit_bytes}")]
    TooLarge { part: &'static str, bytes: usize, limit_bytes: usize },
    #[error("its {part} cannot be decoded: {error}")]
    Decode { part: &'static str, error: MessageError },
}

/// Why a log does not load. The coordinator then stays unavailable until an operator acts.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    #[error("record {offset}: {error}")]
    Record { offset: Offset, error: RecordError },
    #[error("record {offset} is out of order: the next offset is {expected} or higher")]
    Order { offset: Offset, expected: Offset },
    #[error("the log is inconsistent: {0}")]
    Contradiction(String),
}

pub(crate) fn encode_key<T: Serialize>(key: &T) -> Vec<u8> {
    let bytes = encode(key);
    assert!(bytes.len() <= KEY_BYTES_MAX, "names are bounded when they come in: {}", bytes.len());
    bytes
}

pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = vec![VERSION];
    messagepack::encode(value, &mut bytes).expect("plain data encodes into a vector");
    bytes
}

pub(crate) fn decode_key<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, RecordError> {
    decode_part("key", bytes, KEY_BYTES_MAX, LIST_ELEMENTS_MAX)
}

pub(crate) fn decode_value<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, RecordError> {
    decode_part("value", bytes, BATCH_BYTES_MAX, LIST_ELEMENTS_MAX)
}

/// Decodes the value of a record. `None` is a tombstone.
pub(crate) fn optional<T: DeserializeOwned>(
    value: Option<&[u8]>,
) -> Result<Option<T>, RecordError> {
    value.map(decode_value).transpose()
}

/// Only its length limits a snapshot, because whatever was stored must be readable.
pub(crate) fn decode_snapshot<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, RecordError> {
    decode_part("snapshot", bytes, bytes.len(), bytes.len())
}

fn decode_part<T: DeserializeOwned>(
    part: &'static str,
    bytes: &[u8],
    limit_bytes: usize,
    elements_max: usize,
) -> Result<T, RecordError> {
    if bytes.len() > limit_bytes {
        return Err(RecordError::TooLarge { part, bytes: bytes.len(), limit_bytes });
    }
    match bytes.split_first() {
        None => Err(RecordError::Empty { part }),
        Some((&VERSION, body)) => messagepack::decode(body, elements_max)
            .map_err(|error| RecordError::Decode { part, error }),
        Some((&found, _)) => Err(RecordError::Version { part, found }),
    }
}
