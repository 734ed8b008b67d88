//! Cursors: a reader's position as text, which any broker can continue from or commit. A cursor grants
//! no permissions.

use std::{collections::BTreeMap, sync::Arc};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    Offset, PartitionIndex, TopicId, limits::REQUEST_PARTITIONS_MAX, messagepack,
    messages::GroupMember,
};

use crate::ApiError;

/// The first byte of a cursor. Applications store cursors, so every later release has to read this one.
const VERSION: u8 = 1;
const TEXT_BYTES_MAX: usize = 256 << 10;

/// A partition, by the name of its topic.
pub(crate) type PartitionKey = (Arc<str>, PartitionIndex);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cursor {
    /// The ids tell a topic from a later one of the same name.
    pub(crate) topics: BTreeMap<Arc<str>, TopicId>,
    /// The next offset to read.
    pub(crate) offsets: BTreeMap<PartitionKey, Offset>,
    /// Whether the reader has chosen its partitions. If not, it also reads those that are added.
    pub(crate) is_partial: bool,
    /// Empty: none.
    pub(crate) group: String,
    pub(crate) member: Option<GroupMember>,
    /// How many records its stream has sent.
    pub(crate) sent: u64,
}

#[derive(Serialize, Deserialize)]
struct Encoded {
    topics: Vec<EncodedTopic>,
    is_partial: bool,
    group: String,
    member: Option<GroupMember>,
    sent: u64,
}

type EncodedTopic = (String, TopicId, BTreeMap<PartitionIndex, Offset>);

impl Cursor {
    pub(crate) fn parse(text: &str) -> Result<Self, ApiError> {
        let invalid =
            || ApiError::invalid("the cursor is invalid; send it exactly as a read returned it");
        let bytes =
            (text.len() <= TEXT_BYTES_MAX).then(|| URL_SAFE_NO_PAD.decode(text).ok()).flatten();
        let bytes = bytes.ok_or_else(invalid)?;
        let encoded = bytes.strip_prefix(&[VERSION]).ok_or_else(invalid)?;
        let Encoded { topics, is_partial, group, member, sent } =
            messagepack::decode(encoded, REQUEST_PARTITIONS_MAX).map_err(|_| invalid())?;
        let mut cursor = Self { is_partial, group, member, sent, ..Self::default() };
        for (name, id, offsets) in topics {
            let name: Arc<str> = name.into();
            cursor
                .offsets
                .extend(offsets.into_iter().map(|(it, next)| ((Arc::clone(&name), it), next)));
            cursor.topics.insert(name, id);
            if cursor.offsets.len() > REQUEST_PARTITIONS_MAX {
                return Err(invalid());
            }
        }
        Ok(cursor)
    }

    pub(crate) fn text(&self) -> String {
        let topic = |(name, id): (&Arc<str>, &TopicId)| {
            let range = (Arc::clone(name), 0)..=(Arc::clone(name), PartitionIndex::MAX);
            (
                name.to_string(),
                *id,
                self.offsets.range(range).map(|((_, it), next)| (*it, *next)).collect(),
            )
        };
        let Self { is_partial, sent, .. } = *self;
        let (group, member) = (self.group.clone(), self.member.clone());
        let encoded = Encoded {
            topics: self.topics.iter().map(topic).collect(),
            is_partial,
            group,
            member,
            sent,
        };
        let mut bytes = vec![VERSION];
        messagepack::encode(&encoded, &mut bytes).expect("plain data encodes into a vector");
        URL_SAFE_NO_PAD.encode(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_cursor_keeps_its_meaning() {
        let stored = "AZWRk6F0xBAHBwcHBwcHBwcHBwcHBwcHggDNASwCAMOhZ5OhbQPACQ";
        let cursor = Cursor {
            topics: [("t".into(), TopicId([7; 16]))].into(),
            offsets: [(("t".into(), 0), 300), (("t".into(), 2), 0)].into(),
            is_partial: true,
            group: "g".to_owned(),
            member: Some(GroupMember { member: "m".to_owned(), epoch: 3, instance: None }),
            sent: 9,
        };
        assert_eq!(cursor.text(), stored);
        assert_eq!(Cursor::parse(stored).unwrap(), cursor);
        for end in 0..stored.len() {
            assert!(Cursor::parse(&stored[..end]).is_err(), "cut at {end}");
        }
    }
}
