//! The consumer protocol embedded in classic groups: subscriptions and assignments. The classic
//! group protocol treats them as opaque bytes, which start with a version.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::{
    messages::{ConsumerProtocolAssignment, ConsumerProtocolSubscription},
    protocol::{Decodable, Encodable, Message},
};

use super::layout::{self, Field, Kind, Layout, layout};

const ASSIGNMENT: Layout =
    layout!(assigned_partitions: {topic: String, partitions: [i32]}, user_data: Bytes);
const SUBSCRIPTION: Layout = layout!(
    topics: [String], user_data: Bytes, owned_partitions: {topic: String, partitions: [i32]} @1+,
    generation_id: i32 @2+, rack_id: String @3+
);

/// The partitions that the leader of a classic group has assigned to a member, if both use the
/// format of Kafka's consumers.
pub fn decode_assignment(bytes: Bytes) -> Option<ConsumerProtocolAssignment> {
    decode(bytes, ASSIGNMENT)
}

/// What a member of a classic group wants to consume, if it uses the format of Kafka's consumers.
pub fn decode_subscription(bytes: Bytes) -> Option<ConsumerProtocolSubscription> {
    decode(bytes, SUBSCRIPTION)
}

fn decode<M: Decodable + Message>(mut bytes: Bytes, layout: Layout) -> Option<M> {
    let version = i16::from_be_bytes(*bytes.first_chunk()?);
    bytes.advance(size_of_val(&version));
    // Later versions would add fields at the end.
    let version = version.min(M::VERSIONS.max);
    layout::check(layout, version, false, &bytes).ok()?;
    M::decode(&mut bytes, version).ok()
}

/// Encodes a subscription or an assignment in `version`, or in the newest one if that is older.
/// `None` if a name in it is longer than any topic's.
pub fn encode_embedded<M: Encodable + Message>(message: &M, version: i16) -> Option<Bytes> {
    let version = version.clamp(M::VERSIONS.min, M::VERSIONS.max);
    let mut out = BytesMut::new();
    out.put_i16(version);
    message.encode(&mut out, version).ok()?;
    Some(out.freeze())
}
