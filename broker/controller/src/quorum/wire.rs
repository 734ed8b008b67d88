//! Quorum messages between controllers: `u8 version | u32 CRC-32 of the rest, big-endian |
//! MessagePack`. They carry their own CRC because a frame's checksum covers only its header, and a
//! corrupt entry would otherwise be written to the log.
//!
//! Only the message types in use are defined, and any other is rejected. `raft/receive.rs` does the
//! semantic validation. The library's protobuf encoding is not used.

use bytes::Bytes;
use raft::eraftpb::{Entry, Message, MessageType};
use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    limits::FRAME_BYTES_MAX,
    messagepack::{self, MessageError},
};

use super::entry::{self, EntryError};

/// Largest message, in bytes. Fits into a frame together with the fields around it.
pub const MESSAGE_BYTES_MAX: usize = FRAME_BYTES_MAX - (1 << 20);
/// Bytes of entries after which a message takes no further entry.
const ENTRIES_BYTES: usize = 16 << 20;
/// Most entries in one message.
const ENTRIES_MAX: usize = 1 << 16;
const VERSION: u8 = 2;
const CRC_BYTES: usize = 4;
/// Context with which the library marks vote requests of a leadership transfer.
const TRANSFER: &[u8] = b"CampaignTransfer";

/// Kinds of messages, with their numbers on the wire.
const KINDS: &[(u8, MessageType)] = &[
    (1, MessageType::MsgAppend),
    (2, MessageType::MsgAppendResponse),
    (3, MessageType::MsgRequestVote),
    (4, MessageType::MsgRequestVoteResponse),
    (5, MessageType::MsgRequestPreVote),
    (6, MessageType::MsgRequestPreVoteResponse),
    (7, MessageType::MsgHeartbeat),
    (8, MessageType::MsgHeartbeatResponse),
    (9, MessageType::MsgTimeoutNow),
];
const SNAPSHOT_PART: u8 = 32;
const SNAPSHOT_ACK: u8 = 33;

#[derive(Debug)]
pub(super) enum Inbound {
    Raft(Message),
    Part { term: u64, part: Part },
    Ack { term: u64, ack: Ack },
}

impl Inbound {
    pub(super) fn term(&self) -> u64 {
        match self {
            Self::Raft(message) => message.term,
            Self::Part { term, .. } | Self::Ack { term, .. } => *term,
        }
    }
}

/// A part of a leader's snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Part {
    /// Identify the snapshot: its metadata index and its length.
    pub end: u64,
    pub total_bytes: u64,
    /// Position of this part in the snapshot.
    pub at: u64,
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
}

/// Acknowledges the received part of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ack {
    pub end: u64,
    pub bytes: u64,
}

/// Why a message is refused.
#[derive(Debug, thiserror::Error)]
pub(super) enum WireError {
    #[error("it has {bytes} bytes, but the limit is {MESSAGE_BYTES_MAX}")]
    TooLarge { bytes: usize },
    #[error("it is empty")]
    Empty,
    #[error(
        "it has version {found}, but this build reads version {VERSION}; run the same release on \
         all controllers"
    )]
    Version { found: u8 },
    #[error("it was corrupted in transit")]
    Damaged,
    #[error(
        "it has kind {found}, which this build does not know; run the same release on all \
         controllers"
    )]
    Kind { found: u8 },
    #[error("it cannot be decoded: {0}")]
    Decode(#[from] MessageError),
    #[error("it is addressed to another controller, or to this one before its disk was replaced")]
    Misdirected,
    #[error("it lacks a field that its kind requires")]
    Incomplete,
    #[error(transparent)]
    Entry(#[from] EntryError),
}

#[derive(Serialize, Deserialize)]
struct Wire {
    kind: u8,
    /// Raft id of the receiver.
    to: u64,
    term: u64,
    log_term: u64,
    index: u64,
    commit: u64,
    commit_term: u64,
    reject: bool,
    reject_hint: u64,
    is_transfer: bool,
    entries: Vec<WireEntry>,
    part: Option<Part>,
    ack: Option<Ack>,
    /// See [`RegisterBroker::supports_access`](crate::RegisterBroker::supports_access).
    #[serde(default)]
    supports_access: bool,
}

#[derive(Serialize, Deserialize)]
struct WireEntry {
    term: u64,
    kind: u8,
    #[serde(with = "serde_bytes")]
    payload: Vec<u8>,
}

impl Wire {
    fn new(kind: u8, to: u64, term: u64) -> Self {
        Self {
            kind,
            to,
            term,
            log_term: 0,
            index: 0,
            commit: 0,
            commit_term: 0,
            reject: false,
            reject_hint: 0,
            is_transfer: false,
            entries: Vec::new(),
            part: None,
            ack: None,
            supports_access: true,
        }
    }

    fn encode(&self) -> Bytes {
        let mut bytes = vec![VERSION];
        bytes.extend_from_slice(&[0; CRC_BYTES]);
        messagepack::encode(self, &mut bytes).expect("plain data encodes into a vector");
        let crc = crc32fast::hash(&bytes[1 + CRC_BYTES..]);
        bytes[1..=CRC_BYTES].copy_from_slice(&crc.to_be_bytes());
        bytes.into()
    }
}

/// Encodes a message of the library; as several if its entries do not fit into one. Returns none
/// for kinds that are not used.
///
/// # Panics
/// If the entries do not follow `message.index`. The receiver derives their indexes from it, and
/// would store them at wrong positions. With `batch_append`, `raft` 0.7 adds entries to a queued
/// empty append without comparing indexes. That is safe only while each received message is
/// followed by a `Ready`, which empties the queue.
pub(super) fn encode(message: &Message) -> Vec<Bytes> {
    let Some(kind) = number_of(message.get_msg_type()) else { return Vec::new() };
    let mut wire = Wire {
        log_term: message.log_term,
        index: message.index,
        commit: message.commit,
        commit_term: message.commit_term,
        reject: message.reject,
        reject_hint: message.reject_hint,
        is_transfer: message.context == TRANSFER,
        ..Wire::new(kind, message.to, message.term)
    };
    let mut encoded = Vec::new();
    let mut bytes = 0;
    for (entry, place) in message.get_entries().iter().zip(1..) {
        let expected = message.index.wrapping_add(place);
        assert_eq!(entry.index, expected, "the entries of an append follow its index");
        let (kind, payload) = entry::payload(entry);
        let is_full = bytes + payload.len() > ENTRIES_BYTES || wire.entries.len() == ENTRIES_MAX;
        if is_full && !wire.entries.is_empty() {
            encoded.push(wire.encode());
            // The next message continues after this one.
            wire.index = entry.index - 1;
            wire.log_term = wire.entries.last().map_or(wire.log_term, |last| last.term);
            wire.entries.clear();
            bytes = 0;
        }
        bytes += payload.len();
        wire.entries.push(WireEntry { term: entry.term, kind, payload: payload.to_vec() });
    }
    encoded.push(wire.encode());
    encoded
}

pub(super) fn encode_part(to: u64, term: u64, part: Part) -> Bytes {
    Wire { part: Some(part), ..Wire::new(SNAPSHOT_PART, to, term) }.encode()
}

pub(super) fn encode_ack(to: u64, term: u64, ack: Ack) -> Bytes {
    Wire { ack: Some(ack), ..Wire::new(SNAPSHOT_ACK, to, term) }.encode()
}

/// Decodes a message from `from` to `me`, both Raft ids; refuses invalid bytes.
pub(super) fn decode(bytes: &[u8], from: u64, me: u64) -> Result<Inbound, WireError> {
    if bytes.len() > MESSAGE_BYTES_MAX {
        return Err(WireError::TooLarge { bytes: bytes.len() });
    }
    let wire: Wire = match bytes.split_first() {
        None => return Err(WireError::Empty),
        Some((&VERSION, rest)) => match rest.split_first_chunk::<CRC_BYTES>() {
            Some((crc, body)) if crc32fast::hash(body) == u32::from_be_bytes(*crc) => {
                messagepack::decode(body, ENTRIES_MAX)?
            }
            _ => return Err(WireError::Damaged),
        },
        Some((&found, _)) => return Err(WireError::Version { found }),
    };
    if wire.to != me {
        return Err(WireError::Misdirected);
    }
    let term = wire.term;
    let inbound = match wire.kind {
        SNAPSHOT_PART => {
            let part = wire.part.ok_or(WireError::Incomplete)?;
            Inbound::Part { term, part }
        }
        SNAPSHOT_ACK => Inbound::Ack { term, ack: wire.ack.ok_or(WireError::Incomplete)? },
        _ => Inbound::Raft(message(wire, from)?),
    };
    Ok(inbound)
}

fn message(wire: Wire, from: u64) -> Result<Message, WireError> {
    let found = wire.kind;
    let kind = KINDS.iter().find(|(number, _)| *number == found);
    let (_, kind) = kind.ok_or(WireError::Kind { found })?;
    let mut message = Message::default();
    message.set_msg_type(*kind);
    (message.from, message.to, message.term) = (from, wire.to, wire.term);
    (message.index, message.log_term) = (wire.index, wire.log_term);
    (message.commit, message.commit_term) = (wire.commit, wire.commit_term);
    (message.reject, message.reject_hint) = (wire.reject, wire.reject_hint);
    if wire.is_transfer {
        message.context = Bytes::from_static(TRANSFER);
    }
    let mut entries: Vec<Entry> = Vec::with_capacity(wire.entries.len());
    let mut index = wire.index;
    for one in wire.entries {
        index = index.checked_add(1).ok_or(WireError::Incomplete)?;
        let entry = entry::entry(index, one.term, one.kind, one.payload.into())?;
        entry::content(&entry)?;
        entries.push(entry);
    }
    message.set_entries(entries.into());
    Ok(message)
}

fn number_of(kind: MessageType) -> Option<u8> {
    KINDS.iter().find(|(_, known)| *known == kind).map(|(number, _)| *number)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(payloads: &[usize]) -> Message {
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgAppend);
        (message.to, message.term) = (7, 4);
        (message.index, message.log_term, message.commit) = (10, 2, 9);
        let entries = payloads.iter().zip(11_u64..).map(|(bytes, index)| {
            let mut entry = Entry::default();
            (entry.index, entry.term) = (index, if index < 13 { 3 } else { 4 });
            entry.data = vec![0; *bytes].into();
            entry
        });
        message.set_entries(entries.collect::<Vec<_>>().into());
        message
    }

    #[test]
    fn entries_that_do_not_fit_into_one_message_are_split() {
        // These payloads are not valid records, but only decoding would notice.
        let messages = encode(&append(&[10 << 20, 5 << 20, 5 << 20, 20 << 20, 1]));
        let places = messages.iter().map(|bytes| {
            assert!(bytes.len() < MESSAGE_BYTES_MAX);
            let wire: Wire = messagepack::decode(&bytes[1 + CRC_BYTES..], ENTRIES_MAX).unwrap();
            (wire.index, wire.log_term, wire.entries.len())
        });
        let places: Vec<_> = places.collect();
        assert_eq!(places, [(10, 2, 2), (12, 3, 1), (13, 4, 1), (14, 4, 1)]);
    }

    #[test]
    #[should_panic(expected = "the entries of an append follow its index")]
    fn entries_that_were_batched_into_an_append_for_another_index_are_not_sent() {
        let mut message = append(&[0, 0]);
        message.index -= 1;
        encode(&message);
    }

    #[test]
    fn messages_survive_encoding() {
        let mut sent = append(&[0, 0]);
        sent.from = 3;
        let bytes = encode(&sent);
        let received = decode(&bytes[0], 3, 7).unwrap();
        let Inbound::Raft(received) = received else { panic!("a message") };
        assert_eq!(received, sent);
        assert!(matches!(decode(&bytes[0], 3, 8), Err(WireError::Misdirected)));
        for end in 0..bytes[0].len() {
            assert!(decode(&bytes[0][..end], 3, 7).is_err());
            let mut damaged = bytes[0].to_vec();
            damaged[end] ^= 1;
            let refused = decode(&damaged, 3, 7);
            assert!(
                matches!(refused, Err(WireError::Damaged | WireError::Version { .. })),
                "{end}"
            );
        }
    }

    #[test]
    fn invalid_records_are_refused() {
        let bytes = encode(&append(&[5]));
        assert!(matches!(decode(&bytes[0], 3, 7), Err(WireError::Entry(_))));
    }
}
