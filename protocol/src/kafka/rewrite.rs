//! Rewrites messages in versions that `kafka-protocol` does not support.
//!
//! Kafka 4 and the crate have removed the oldest versions (KIP-896), but clients that do not
//! negotiate versions still send them. For some APIs the crate also lacks the newest. Such a
//! request is rewritten to the nearest version that the crate supports, using the layout that
//! validates it, and the response is rewritten back to the requested version. A field that exists
//! in only one of the two versions is dropped or given a neutral value.
//!
//! Strings may contain arbitrary bytes. Like Kafka's own decoder, this module replaces invalid
//! UTF-8.

use std::str;

use bytes::{BufMut, BytesMut};
use kafka_protocol::messages::ApiKey;
use uuid::Uuid;

use super::layout::{Cursor, Field, LayoutError, next_field};

/// Length of a topic's id.
pub(super) const ID_BYTES: usize = 16;

/// The layouts of responses in versions that the crate does not write, from there to the nearest
/// that it does.
const RESPONSES: &[(ApiKey, &str)] = &[
    (ApiKey::Produce, "{S {4 2 8 8@2..}} 4@1.."),
    // The broker writes these itself.
    (ApiKey::Fetch, "4@1.. {S {4 2 8 8@4.. {8 8}@4.. B}}"),
    // Version 0 has the number of offsets where the others have the lower half of the timestamp.
    (ApiKey::ListOffsets, "4@2.. {S {4 2 4@1.. 4 8 4@4..}}"),
    (ApiKey::OffsetCommit, "4@3.. {T@..9 {4 2}}"),
    (ApiKey::OffsetFetch, "4@3.. {S {4 8 4@5.. N 2}}@..7 2@2..7 {S {T@..9 {4 8 4 N 2}} 2}@8.."),
    (ApiKey::ApiVersions, "2 {2 2 2} 4@1.."),
    (ApiKey::CreateTopics, "4@2.. {S 2 N@1..}"),
    (ApiKey::DeleteTopics, "4@1.. {S 2}"),
    (ApiKey::OffsetForLeaderEpoch, "4@2.. {S {2 4 4@1.. 8}}"),
    (ApiKey::WriteTxnMarkers, "{8 {S {4 2}}}"),
    (ApiKey::TxnOffsetCommit, "4 {T@..5 {4 2}}"),
    (ApiKey::DescribeAcls, "4 2 N {1 S 1@1.. {S S 1 1}}"),
    (ApiKey::CreateAcls, "4 {2 N}"),
    (ApiKey::DeleteAcls, "4 {2 N {2 N 1 S 1@1.. S S 1 1}}"),
    (ApiKey::AlterReplicaLogDirs, "4 {S {4 2}}"),
    (ApiKey::CreateDelegationToken, "2 S S 8 8 8 S B 4"),
    (ApiKey::RenewDelegationToken, "2 8 4"),
    (ApiKey::ExpireDelegationToken, "2 8 4"),
    (ApiKey::DescribeDelegationToken, "2 {S S 8 8 8 S B {S S}} 4"),
    (ApiKey::DescribeConfigs, "4 {2 N 1 S {S N 1 1 1 {S N 1}@1..}}"),
    (ApiKey::DescribeLogDirs, "4 2@3.. {2 S {S {4 8 8 1}} 8@4.. 8@4.. 1@5..}"),
    (ApiKey::DeleteGroups, "4 {S 2 N@3..}"),
    // The broker writes these itself. The 9 bytes are a leader with its epoch and no tagged fields.
    (ApiKey::ShareFetch, "4 2 N 4 {16 {4 2 N 2 N 9 B {8 8 2}}} {4 S 4 N}"),
    (ApiKey::ShareAcknowledge, "4 2 N 4@2.. {16 {4 2 N 9}} {4 S 4 N}"),
    (ApiKey::DescribeShareGroupOffsets, "4 {S {S 16 {4 8 4 8@1.. 2 N}} 2 N}"),
];

/// The layout of an API's responses, if it has versions that the crate does not write.
pub(super) fn response_layout(key: ApiKey) -> Option<&'static str> {
    RESPONSES.iter().find(|(known, _)| *known == key).map(|(_, layout)| *layout)
}

/// The body of a message in version `to`, made from that in version `from`. Either both are
/// flexible or none.
pub(super) fn rewrite(
    layout: &'static str,
    is_flexible: bool,
    (from, to): (i16, i16),
    body: &[u8],
) -> Result<BytesMut, LayoutError> {
    let cursor = Cursor::new(body, from, is_flexible);
    let mut rewriter = Rewriter { cursor, to, out: BytesMut::with_capacity(body.len() + 64) };
    rewriter.structure(layout)?;
    rewriter.out.put_slice(rewriter.cursor.rest());
    Ok(rewriter.out)
}

struct Rewriter<'a> {
    cursor: Cursor<'a>,
    to: i16,
    out: BytesMut,
}

impl<'a> Rewriter<'a> {
    fn structure(&mut self, layout: &'static str) -> Result<(), LayoutError> {
        let mut rest = layout;
        while let Some((field, versions, behind)) = next_field(rest) {
            rest = behind;
            let is_read = versions.contains(&self.cursor.version());
            let is_written = versions.contains(&self.to);
            match field {
                Field::Topic => self.topic(is_read, is_written)?,
                _ if is_read && is_written => self.copy(field)?,
                _ if is_read => drop(self.skipped(|cursor| cursor.field(field))?),
                _ if is_written => self.insert(field),
                _ => {}
            }
        }
        if self.cursor.is_flexible() {
            let tagged = self.skipped(Cursor::tagged_fields)?;
            self.out.put_slice(tagged);
        }
        Ok(())
    }

    /// What `skip` moves over.
    fn skipped(
        &mut self,
        skip: impl FnOnce(&mut Cursor<'a>) -> Result<(), LayoutError>,
    ) -> Result<&'a [u8], LayoutError> {
        let before = self.cursor.rest();
        skip(&mut self.cursor)?;
        Ok(&before[..before.len() - self.cursor.rest().len()])
    }

    fn copy(&mut self, field: Field) -> Result<(), LayoutError> {
        match field {
            Field::String | Field::Nullable => {
                let text = self.cursor.string()?;
                self.string(text.map(String::from_utf8_lossy).as_deref())
            }
            Field::Values(inner) => {
                let (field, _, _) = next_field(inner).expect("an array has elements");
                self.array(|rewriter| rewriter.copy(field))
            }
            Field::Structures(inner) => self.array(|rewriter| rewriter.structure(inner)),
            Field::Fixed(_) | Field::Bytes | Field::Topic | Field::Structure(_) => {
                let bytes = self.skipped(|cursor| cursor.field(field))?;
                self.out.put_slice(bytes);
                Ok(())
            }
        }
    }

    fn array(
        &mut self,
        mut element: impl FnMut(&mut Self) -> Result<(), LayoutError>,
    ) -> Result<(), LayoutError> {
        let mut count = 0;
        let length = self.skipped(|cursor| {
            count = cursor.count()?;
            Ok(())
        })?;
        self.out.put_slice(length);
        (0..count).try_for_each(|_| element(self))
    }

    /// A topic's name in some versions is its id in others. Decoders that know names only get the
    /// id as a text.
    fn topic(&mut self, reads_name: bool, writes_name: bool) -> Result<(), LayoutError> {
        match (reads_name, writes_name) {
            (true, true) => self.copy(Field::String),
            (false, false) => self.copy(Field::Fixed(ID_BYTES)),
            (false, true) => {
                let id = Uuid::from_bytes(self.cursor.take()?);
                self.string(Some(&id.to_string()))
            }
            (true, false) => {
                let text = self.cursor.string()?.and_then(|text| str::from_utf8(text).ok());
                let id = text.and_then(|text| text.parse::<Uuid>().ok());
                self.out.put_slice(id.ok_or(LayoutError::TopicId)?.as_bytes());
                Ok(())
            }
        }
    }

    /// A value that means nothing: -1, `false`, no text, no elements.
    fn insert(&mut self, field: Field) {
        match field {
            Field::Fixed(bytes @ (4 | 8)) => self.out.put_bytes(0xff, bytes),
            Field::Fixed(bytes) => self.out.put_bytes(0, bytes),
            Field::Nullable | Field::Topic => self.no_string(),
            Field::String if self.cursor.is_flexible() => self.out.put_u8(1),
            Field::String => self.out.put_u16(0),
            Field::Structure(_) => self.out.put_u8(0xff),
            Field::Bytes | Field::Values(_) | Field::Structures(_) => {
                self.out.put_slice(if self.cursor.is_flexible() { &[1] } else { &[0; 4] });
            }
        }
    }

    fn string(&mut self, text: Option<&str>) -> Result<(), LayoutError> {
        let Some(text) = text else {
            self.no_string();
            return Ok(());
        };
        let too_long = |_| LayoutError::Text(text.len());
        let length = u16::try_from(i16::try_from(text.len()).map_err(too_long)?);
        let length = length.expect("a length is not negative");
        if self.cursor.is_flexible() {
            let mut left = length + 1;
            while left >= 0x80 {
                self.out.put_u8(left.to_le_bytes()[0] | 0x80);
                left >>= 7;
            }
            self.out.put_u8(left.to_le_bytes()[0]);
        } else {
            self.out.put_u16(length);
        }
        self.out.put_slice(text.as_bytes());
        Ok(())
    }

    fn no_string(&mut self) {
        self.out.put_slice(if self.cursor.is_flexible() { &[0] } else { &[0xff; 2] });
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kafka_protocol::{
        messages::{OffsetCommitRequest, OffsetFetchRequest, ProduceRequest},
        protocol::{Decodable, Message},
    };

    use crate::kafka::apis;

    /// What an old client sends, byte for byte as its version is described.
    fn read<M: Decodable + Message>(key: i16, version: i16, body: &[u8]) -> M {
        let api = apis::find(key).unwrap();
        let known = api.known(version);
        let mut body = api.request_in(version, known, body).unwrap();
        let message = M::decode(&mut body, known).unwrap();
        assert_eq!(body, Bytes::new());
        message
    }

    #[test]
    fn sarama_commits_in_version_1() {
        let body = b"\0\x01g\0\0\0\x05\0\x01m\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\x03\0\0\0\0\0\0\0\x07\xff\xff\xff\xff\xff\xff\xff\xff\0\x04note";
        let commit: OffsetCommitRequest = read(8, 1, body);
        assert_eq!((commit.group_id.as_str(), commit.member_id.as_str()), ("g", "m"));
        assert_eq!((commit.generation_id_or_member_epoch, commit.retention_time_ms), (5, -1));
        let one = &commit.topics[0].partitions[0];
        assert_eq!((one.partition_index, one.committed_offset), (3, 7));
        assert_eq!(one.committed_metadata.as_deref(), Some("note"));
    }

    #[test]
    fn the_oldest_commit_comes_from_no_member() {
        let body = b"\0\x01g\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\x03\0\0\0\0\0\0\0\x07\xff\xff";
        let commit: OffsetCommitRequest = read(8, 0, body);
        assert_eq!((commit.generation_id_or_member_epoch, commit.member_id.as_str()), (-1, ""));
        assert_eq!(commit.topics[0].partitions[0].committed_metadata, None);
    }

    #[test]
    fn the_oldest_producers_have_no_transactions() {
        let body = b"\xff\xff\0\0\0\x09\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\x02\0\0\0\x03abc";
        let produce: ProduceRequest = read(0, 0, body);
        assert_eq!((produce.transactional_id, produce.acks, produce.timeout_ms), (None, -1, 9));
        let data = &produce.topic_data[0].partition_data[0];
        assert_eq!((data.index, data.records.as_deref()), (2, Some(&b"abc"[..])));
    }

    #[test]
    fn a_text_in_another_encoding_is_read_as_kafka_reads_it() {
        // "café" in Latin-1, in a version with fixed and in one with compact lengths.
        for (version, body) in [(1, &b"\0\x04caf\xe9\0\0\0\0"[..]), (6, b"\x05caf\xe9\x01\0")] {
            let fetch: OffsetFetchRequest = read(9, version, body);
            assert_eq!(fetch.group_id.as_str(), "caf\u{fffd}", "version {version}");
        }
    }
}
