//! Converts entries between the library's form, bytes on disk or on the wire, and records.
//!
//! An entry holds either the records of one decision or one change of voters, in this crate's
//! encoding. The library's protobuf form of a change exists only while a leader proposes it; it is
//! never stored, sent or read.

use bytes::Bytes;
use raft::eraftpb::{Entry, EntryType};

use super::{
    EntryId,
    membership::{ChangeError, MembershipChange},
};
use crate::record::{LogEntry, Record, RecordError};

/// The kind of an entry's payload, on disk and on the wire.
pub(super) const RECORDS: u8 = 0;
pub(super) const CHANGE: u8 = 1;

/// Estimated size of an entry beyond its payload, in bytes.
const OVERHEAD_BYTES: usize = 32;

#[derive(Debug)]
pub(super) enum Content {
    Records(LogEntry),
    Change(MembershipChange),
}

impl Content {
    /// A change of voters has no records.
    pub(super) fn into_records(self) -> Vec<Record> {
        match self {
            Self::Records(entry) => entry.records,
            Self::Change(_) => Vec::new(),
        }
    }
}

/// An entry that this build cannot read.
#[derive(Debug, thiserror::Error)]
pub(super) enum EntryError {
    #[error("entry {index} has kind {found}, which this build does not know; start a newer build")]
    Kind { index: u64, found: u8 },
    #[error("entry {index}: {source}")]
    Records { index: u64, source: RecordError },
    #[error("entry {index}: {source}")]
    Change { index: u64, source: ChangeError },
}

/// Builds an entry of the library. Check the payload with [`content`].
pub(super) fn entry(
    raft_index: u64,
    term: u64,
    kind: u8,
    payload: Bytes,
) -> Result<Entry, EntryError> {
    let mut entry = Entry::default();
    (entry.index, entry.term) = (raft_index, term);
    match kind {
        RECORDS => entry.data = payload,
        CHANGE => {
            entry.set_entry_type(EntryType::EntryConfChangeV2);
            entry.context = payload;
        }
        found => return Err(EntryError::Kind { index: metadata_index(raft_index), found }),
    }
    Ok(entry)
}

/// The kind of an entry and its payload.
pub(super) fn payload(entry: &Entry) -> (u8, &Bytes) {
    match entry.get_entry_type() {
        EntryType::EntryNormal => (RECORDS, &entry.data),
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => (CHANGE, &entry.context),
    }
}

/// Estimated size of an entry in memory and on the wire.
pub(super) fn bytes(entry: &Entry) -> usize {
    payload(entry).1.len() + OVERHEAD_BYTES
}

/// Decodes the payload of an entry.
pub(super) fn content(entry: &Entry) -> Result<Content, EntryError> {
    let index = metadata_index(entry.index);
    let (kind, payload) = payload(entry);
    if kind == CHANGE {
        let change = MembershipChange::decode(payload);
        return change.map(Content::Change).map_err(|source| EntryError::Change { index, source });
    }
    let records = LogEntry::decode(payload);
    records.map(Content::Records).map_err(|source| EntryError::Records { index, source })
}

pub(super) fn id(entry: &Entry) -> EntryId {
    EntryId { index: metadata_index(entry.index), term: entry.term }
}

/// The metadata index, which counts from 0. The library counts from 1.
pub(super) fn metadata_index(raft_index: u64) -> u64 {
    raft_index.saturating_sub(1)
}
