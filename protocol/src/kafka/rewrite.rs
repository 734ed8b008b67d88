//! Rewrites messages in the old versions that `kafka-protocol` does not support.
//!
//! Kafka 4 and the crate have removed the oldest versions (KIP-896), but clients that do not
//! negotiate versions still send them. Such a request is rewritten to the oldest version that the
//! crate supports, using the layout that validates it, and the response is rewritten back to the
//! requested version. A field that exists in only one of the two versions is dropped or given a
//! neutral value.
//!
//! Strings may contain arbitrary bytes. Like Kafka's own decoder, this module replaces invalid
//! UTF-8.

use bytes::{BufMut, BytesMut};
use kafka_protocol::messages::ApiKey;

use super::{
    layout::{Cursor, Field, Kind, Layout, LayoutError, layout},
    writer::{STRING_BYTES_MAX, Writer},
};

macro_rules! responses {
    ($($key:ident {$($fields:tt)*})*) => { &[$((ApiKey::$key, layout!($($fields)*))),*] };
}

/// The layouts of responses in versions that the crate does not write, from there to the oldest
/// that it does.
const RESPONSES: &[(ApiKey, Layout)] = responses! {
    Produce {responses: {name: String,
            partition_responses: {index: i32, error_code: i16, base_offset: i64, log_append_time_ms: i64 @2+}},
        throttle_time_ms: i32 @1+}
    // The broker writes these itself.
    Fetch {throttle_time_ms: i32 @1+,
        responses: {topic: String,
            partitions: {partition_index: i32, error_code: i16, high_watermark: i64, last_stable_offset: i64 @4+,
                aborted_transactions: {producer_id: i64, first_offset: i64} @4+, records: Bytes}}}
    // Version 0 has the number of offsets where the others have the lower half of the timestamp.
    ListOffsets {throttle_time_ms: i32 @2+,
        topics: {name: String,
            partitions: {partition_index: i32, error_code: i16, timestamp_high: i32 @1+, timestamp_low: i32, offset: i64,
                leader_epoch: i32 @4+}}}
    OffsetCommit {topics: {name: String, partitions: {partition_index: i32, error_code: i16}}}
    OffsetFetch {topics: {name: String,
            partitions: {partition_index: i32, committed_offset: i64, metadata: Nullable, error_code: i16}}}
    CreateTopics {throttle_time_ms: i32 @2+, topics: {name: String, error_code: i16, error_message: Nullable @1+}}
    DeleteTopics {throttle_time_ms: i32 @1+, responses: {name: String, error_code: i16}}
    OffsetForLeaderEpoch {throttle_time_ms: i32 @2+,
        topics: {topic: String, partitions: {error_code: i16, partition: i32, leader_epoch: i32 @1+, end_offset: i64}}}
    DescribeAcls {throttle_time_ms: i32, error_code: i16, error_message: Nullable,
        resources: {resource_type: i8, resource_name: String, pattern_type: i8 @1+,
            acls: {principal: String, host: String, operation: i8, permission_type: i8}}}
    CreateAcls {throttle_time_ms: i32, results: {error_code: i16, error_message: Nullable}}
    DeleteAcls {throttle_time_ms: i32,
        filter_results: {error_code: i16, error_message: Nullable,
            matching_acls: {error_code: i16, error_message: Nullable, resource_type: i8, resource_name: String,
                pattern_type: i8 @1+, principal: String, host: String, operation: i8, permission_type: i8}}}
    AlterReplicaLogDirs {throttle_time_ms: i32,
        results: {topic_name: String, partitions: {partition_index: i32, error_code: i16}}}
    CreateDelegationToken {error_code: i16, principal_type: String, principal_name: String, issue_timestamp_ms: i64,
        expiry_timestamp_ms: i64, max_timestamp_ms: i64, token_id: String, hmac: Bytes, throttle_time_ms: i32}
    RenewDelegationToken {error_code: i16, expiry_timestamp_ms: i64, throttle_time_ms: i32}
    ExpireDelegationToken {error_code: i16, expiry_timestamp_ms: i64, throttle_time_ms: i32}
    DescribeDelegationToken {error_code: i16,
        tokens: {principal_type: String, principal_name: String, issue_timestamp: i64, expiry_timestamp: i64,
            max_timestamp: i64, token_id: String, hmac: Bytes, renewers: {principal_type: String, principal_name: String}},
        throttle_time_ms: i32}
    DescribeConfigs {throttle_time_ms: i32,
        results: {error_code: i16, error_message: Nullable, resource_type: i8, resource_name: String,
            configs: {name: String, value: Nullable, read_only: bool, config_source: i8, is_sensitive: bool,
                synonyms: {name: String, value: Nullable, source: i8} @1+}}}
    DescribeLogDirs {throttle_time_ms: i32,
        results: {error_code: i16, log_dir: String,
            topics: {name: String,
                partitions: {partition_index: i32, partition_size: i64, offset_lag: i64, is_future_key: bool}}}}
};

/// The layout of an API's responses, if it has versions that the crate does not write.
pub(super) fn response_layout(key: ApiKey) -> Option<Layout> {
    RESPONSES.iter().find(|(known, _)| *known == key).map(|(_, layout)| *layout)
}

/// The body of a message in version `to`, made from that in version `from`. Either both are
/// flexible or none.
pub(super) fn rewrite(
    layout: Layout,
    is_flexible: bool,
    from: i16,
    to: i16,
    body: &[u8],
) -> Result<BytesMut, LayoutError> {
    let cursor = Cursor::new(body, from, is_flexible);
    let writer = Writer { out: BytesMut::with_capacity(body.len() + 64), is_flexible };
    let mut rewriter = Rewriter { cursor, to, writer };
    rewriter.structure(layout)?;
    rewriter.writer.out.put_slice(rewriter.cursor.rest());
    Ok(rewriter.writer.out)
}

struct Rewriter<'a> {
    cursor: Cursor<'a>,
    to: i16,
    writer: Writer,
}

impl<'a> Rewriter<'a> {
    fn structure(&mut self, layout: Layout) -> Result<(), LayoutError> {
        for &Field { kind, ref versions, .. } in layout {
            let is_read = versions.contains(&self.cursor.version());
            let is_written = versions.contains(&self.to);
            match (is_read, is_written) {
                (true, true) => self.copy(kind)?,
                (true, false) => self.cursor.field(kind)?,
                (false, true) => self.insert(kind),
                (false, false) => {}
            }
        }
        if self.cursor.is_flexible() {
            let tagged = self.skipped(Cursor::tagged_fields)?;
            self.writer.out.put_slice(tagged);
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

    fn copy(&mut self, kind: Kind) -> Result<(), LayoutError> {
        match kind {
            Kind::String | Kind::Nullable => {
                let text = self.cursor.string()?;
                self.string(text.map(String::from_utf8_lossy).as_deref())
            }
            Kind::Values(element) => self.array(|rewriter| rewriter.copy(*element)),
            Kind::Structures(inner) => self.array(|rewriter| rewriter.structure(inner)),
            Kind::Fixed(_) | Kind::Bytes | Kind::Structure(_) => {
                let bytes = self.skipped(|cursor| cursor.field(kind))?;
                self.writer.out.put_slice(bytes);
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
        self.writer.out.put_slice(length);
        (0..count).try_for_each(|_| element(self))
    }

    /// A value that means nothing: -1, `false`, no text, no elements.
    fn insert(&mut self, kind: Kind) {
        match kind {
            Kind::Fixed(bytes @ (4 | 8)) => self.writer.out.put_bytes(0xff, bytes),
            Kind::Fixed(bytes) => self.writer.out.put_bytes(0, bytes),
            Kind::Nullable => self.writer.nullable_string(None),
            Kind::String => self.writer.string(""),
            Kind::Structure(_) => self.writer.out.put_u8(0xff),
            Kind::Bytes | Kind::Values(_) | Kind::Structures(_) => self.writer.count(0),
        }
    }

    fn string(&mut self, text: Option<&str>) -> Result<(), LayoutError> {
        if let Some(text) = text.filter(|text| text.len() > STRING_BYTES_MAX) {
            return Err(LayoutError::Text(text.len()));
        }
        self.writer.nullable_string(text);
        Ok(())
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

    #[test]
    fn a_topic_id_survives_the_repair_of_a_text() {
        let body = [b"\x02\x05caf\xe9\0\xff\xff\xff\xff\x02", &[0xe9; 16][..], b"\x01\0\0\0\0"];
        let fetch: OffsetFetchRequest = read(9, 10, &body.concat());
        assert_eq!(fetch.groups[0].group_id.as_str(), "caf\u{fffd}");
        assert_eq!(fetch.groups[0].topics.as_ref().unwrap()[0].topic_id.as_bytes(), &[0xe9; 16]);
    }
}
