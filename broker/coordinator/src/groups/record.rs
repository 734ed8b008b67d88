//! The records of a group coordinator's log: the keys, their values and their encoding.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    LeaderEpoch, Offset, PartitionIndex, TimestampMs, TopicId, TopicPartition,
};

pub use super::member_progress::MemberState;
use super::{share::record::ShareChange, streams::record::StreamsChange};
use crate::{
    ProducerEpoch, ProducerId,
    groups::assignor::Assignor,
    record::{Record, RecordError, decode_key, decode_value, encode, encode_key, optional},
    topics::Reader,
};

/// The key of a record. The order and content of the fields never change: compaction compares their
/// bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Key {
    Epochs { group: String },
    Topics { group: String },
    Member { group: String, member: String },
    Target { group: String, member: String },
    Current { group: String, member: String },
    Classic { group: String },
    Offset { group: String, topic_id: TopicId, partition: PartitionIndex },
    Pending { group: String, producer_id: ProducerId, topic_id: TopicId, partition: PartitionIndex },
    Seek { group: String, id: u64 },
    Producer { producer_id: ProducerId },
}

impl Key {
    /// Reads the key of a record. The bytes may be anything.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, RecordError> {
        decode_key(bytes)
    }
}

/// The header of a tombstone for offsets or queue progress in a topic that existed when it was written. A
/// restore of that topic undoes only the other tombstones, which its deletion may have caused.
pub const TOPIC_EXISTS_HEADER: &str = "topic-exists";

/// The topic in which a record has a group's offset or queue progress.
pub(crate) fn topic_of_progress(record: &Record) -> Option<TopicId> {
    if ShareChange::is_in(record) {
        return Some(ShareChange::decode(record).ok()?.1.partition()?.topic_id);
    }
    let Ok(Key::Offset { topic_id, .. }) = Key::from_bytes(&record.key) else { return None };
    Some(topic_id)
}

impl fmt::Display for Key {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Epochs { group } => write!(out, "epochs of {group}"),
            Self::Topics { group } => write!(out, "topics of {group}"),
            Self::Member { member, .. } => write!(out, "member {member}"),
            Self::Target { member, .. } => write!(out, "target of {member}"),
            Self::Current { member, .. } => write!(out, "current {member}"),
            Self::Classic { group } => write!(out, "generation of {group}"),
            Self::Offset { topic_id, partition, .. } => {
                write!(out, "offset of {topic_id}/{partition}")
            }
            Self::Pending { producer_id, topic_id, partition, .. } => {
                write!(out, "offset of {topic_id}/{partition} pending for {producer_id}")
            }
            Self::Seek { id, .. } => write!(out, "seek {id}"),
            Self::Producer { producer_id } => write!(out, "producer {producer_id}"),
        }
    }
}

/// The epochs of a group with server-side assignment. `epoch >= assignment >=` every member's
/// epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Epochs {
    /// Grows with every change of members, subscriptions or topics.
    pub epoch: i32,
    /// The group epoch that the targets were computed for.
    pub assignment: i32,
    /// As in [`ClassicGeneration`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub empty_since_ms: Option<TimestampMs>,
}

/// The topics that a group's members are subscribed to, as of the last computation of its targets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscribedTopics {
    /// Number of partitions.
    pub partitions: BTreeMap<TopicId, u32>,
}

/// What a member reported about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The name under which a static member keeps its place over restarts.
    pub instance: Option<String>,
    pub rack: Option<String>,
    pub client_id: String,
    pub host: String,
    pub topics: BTreeSet<String>,
    pub regex: Option<String>,
    /// How long it may take to revoke a partition, including the records that it is processing.
    pub rebalance_timeout_ms: u32,
    pub assignor: Option<Assignor>,
    /// Of a member that uses the classic protocol. A build that does not know this field takes it
    /// for one that does not, and refuses its requests.
    #[serde(default)]
    pub classic: Option<ClassicProtocols>,
    /// As in [`Heartbeat`](super::Heartbeat).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
}

impl Member {
    pub(crate) fn reader(&self) -> Reader<'_> {
        Reader { user: self.user.as_deref(), host: &self.host }
    }
}

/// What a member that uses the classic protocol needs, in a group with server-side assignment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClassicProtocols {
    pub session_timeout_ms: u32,
    /// The protocols that it supports, in order of preference; never empty.
    pub protocols: Vec<ClassicProtocol>,
}

/// A protocol that a classic member supports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClassicProtocol {
    pub name: String,
    /// The member's subscription.
    #[serde(with = "serde_bytes")]
    pub metadata: Vec<u8>,
}

impl ClassicProtocols {
    /// The protocol that the coordinator uses with the member.
    pub(crate) fn first(&self) -> &ClassicProtocol {
        &self.protocols[0]
    }

    pub(crate) fn supports(&self, name: &str) -> bool {
        self.protocols.iter().any(|protocol| protocol.name == name)
    }
}

/// The partitions that a member will have once the group is stable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    pub partitions: BTreeSet<TopicPartition>,
}

/// The partitions that a member has now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Current {
    /// [`crate::groups::LEAVE_STATIC_EPOCH`] for a static member that left temporarily.
    pub epoch: i32,
    /// The previous epoch, 0 if there was none. Requests from that epoch may still arrive.
    pub previous_epoch: i32,
    pub state: MemberState,
    /// The partitions that the member may consume.
    pub assigned: BTreeSet<TopicPartition>,
    /// The partitions that the member was asked to revoke. No other member gets them before it has.
    pub revoking: BTreeSet<TopicPartition>,
}

impl Current {
    /// A member without partitions.
    pub(crate) fn new() -> Self {
        Self {
            epoch: 0,
            previous_epoch: 0,
            state: MemberState::Stable,
            assigned: BTreeSet::new(),
            revoking: BTreeSet::new(),
        }
    }

    /// Whether the member may be consuming the partition.
    pub fn holds(&self, partition: &TopicPartition) -> bool {
        self.assigned.contains(partition) || self.revoking.contains(partition)
    }

    /// Everything the member may be consuming.
    pub fn held(&self) -> impl Iterator<Item = &TopicPartition> {
        self.assigned.iter().chain(&self.revoking)
    }
}

/// The last complete generation of a classic group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClassicGeneration {
    pub generation: i32,
    /// `consumer`, `connect`, …: the type of its members, or of its last ones. `None` in a group
    /// without members that an earlier build wrote.
    pub protocol_type: Option<String>,
    /// The assignor that its leader used.
    pub protocol: Option<String>,
    pub leader: Option<String>,
    pub members: BTreeMap<String, ClassicMember>,
    /// When a sweep first found the group without members. `None` if it has members, or if no sweep
    /// has run since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub empty_since_ms: Option<TimestampMs>,
}

/// A member of a classic group, in one generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClassicMember {
    pub instance: Option<String>,
    pub client_id: String,
    pub host: String,
    pub session_timeout_ms: u32,
    pub rebalance_timeout_ms: u32,
    /// Its subscription, in the group's protocol; opaque.
    #[serde(with = "serde_bytes")]
    pub metadata: Vec<u8>,
    /// What the leader assigned to it; opaque.
    #[serde(with = "serde_bytes")]
    pub assignment: Vec<u8>,
}

/// A committed offset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffsetValue {
    /// The next record to read.
    pub offset: Offset,
    /// Epoch of the last record read, if the client sent it.
    pub leader_epoch: Option<LeaderEpoch>,
    pub metadata: String,
    pub committed_ms: TimestampMs,
    /// For an offset that was committed in a transaction: the offset in this log at which it was
    /// pending. The later of two commits of a partition is the one further on in the log, however
    /// late a transaction ends.
    pub position: Option<Offset>,
}

impl OffsetValue {
    /// Reads the value of a record. The bytes may be anything.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, RecordError> {
        decode_value(bytes)
    }
}

/// A change of offsets by an administrator, with the previous ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seek {
    pub at_ms: TimestampMs,
    /// Who asked for it.
    pub by: String,
    /// The id of the change that this one undid.
    pub undo_of: Option<u64>,
    pub changes: Vec<SeekChange>,
}

/// One partition of a [`Seek`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeekChange {
    pub partition: TopicPartition,
    /// `None` if there was no committed offset.
    pub before: Option<Offset>,
    /// The metadata of the offset in `before`.
    pub before_metadata: String,
    /// `None` if the change removed the committed offset.
    pub after: Option<Offset>,
}

/// A transactional producer that committed offsets here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerFence {
    /// The highest epoch seen. A request with a lower one comes from a zombie.
    pub epoch: ProducerEpoch,
    /// The highest epoch of a transaction coordinator that ended a transaction here; -1 if none
    /// has.
    pub coordinator_epoch: i32,
    /// Whether a transaction of `epoch` is open.
    pub is_open: bool,
    pub updated_ms: TimestampMs,
}

impl ProducerFence {
    /// Reads the value of a record. The bytes may be anything.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, RecordError> {
        decode_value(bytes)
    }
}

/// Whether the record belongs to a Streams group. [`Key`] does not have the keys of those.
pub fn is_of_streams_group(record: &Record) -> bool {
    record.key_starts_with(StreamsChange::KEY_PREFIX)
}

/// A decoded record. `None` as the last field is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Epochs(String, Option<Epochs>),
    Topics(String, Option<SubscribedTopics>),
    Member(String, String, Option<Member>),
    Target(String, String, Option<Target>),
    Current(String, String, Option<Current>),
    Classic(String, Option<ClassicGeneration>),
    Offset(String, TopicPartition, Option<OffsetValue>),
    Pending(String, ProducerId, TopicPartition, Option<OffsetValue>),
    Seek(String, u64, Option<Seek>),
    Producer(ProducerId, Option<ProducerFence>),
    /// It has keys of its own, which [`Key`] does not include.
    Share(String, ShareChange),
    Streams(String, StreamsChange),
}

impl Change {
    pub(crate) fn encode(&self) -> Record {
        fn bytes<T: Serialize>(value: Option<&T>) -> Option<Vec<u8>> {
            value.map(encode)
        }
        let value = match self {
            Self::Epochs(_, value) => bytes(value.as_ref()),
            Self::Topics(_, value) => bytes(value.as_ref()),
            Self::Member(_, _, value) => bytes(value.as_ref()),
            Self::Target(_, _, value) => bytes(value.as_ref()),
            Self::Current(_, _, value) => bytes(value.as_ref()),
            Self::Classic(_, value) => bytes(value.as_ref()),
            Self::Offset(_, _, value) | Self::Pending(_, _, _, value) => bytes(value.as_ref()),
            Self::Seek(_, _, value) => bytes(value.as_ref()),
            Self::Producer(_, value) => bytes(value.as_ref()),
            Self::Share(group, change) => return change.encode(group),
            Self::Streams(group, change) => return change.encode(group),
        };
        Record { key: encode_key(&self.key()), value }
    }

    /// Reads what [`Change::encode`] wrote. The bytes may be anything.
    pub(crate) fn decode(record: &Record) -> Result<Self, RecordError> {
        if ShareChange::is_in(record) {
            return ShareChange::decode(record).map(|(group, change)| Self::Share(group, change));
        }
        if is_of_streams_group(record) {
            let (group, change) = StreamsChange::decode(record)?;
            return Ok(Self::Streams(group, change));
        }
        let value = record.value.as_deref();
        Ok(match Key::from_bytes(&record.key)? {
            Key::Epochs { group } => Self::Epochs(group, optional(value)?),
            Key::Topics { group } => Self::Topics(group, optional(value)?),
            Key::Member { group, member } => Self::Member(group, member, optional(value)?),
            Key::Target { group, member } => Self::Target(group, member, optional(value)?),
            Key::Current { group, member } => Self::Current(group, member, optional(value)?),
            Key::Classic { group } => Self::Classic(group, optional(value)?),
            Key::Offset { group, topic_id, partition } => {
                Self::Offset(group, TopicPartition { topic_id, partition }, optional(value)?)
            }
            Key::Pending { group, producer_id, topic_id, partition } => {
                let partition = TopicPartition { topic_id, partition };
                Self::Pending(group, producer_id, partition, optional(value)?)
            }
            Key::Seek { group, id } => Self::Seek(group, id, optional(value)?),
            Key::Producer { producer_id } => Self::Producer(producer_id, optional(value)?),
        })
    }

    fn key(&self) -> Key {
        match self {
            Self::Epochs(group, _) => Key::Epochs { group: group.clone() },
            Self::Topics(group, _) => Key::Topics { group: group.clone() },
            Self::Member(group, member, _) => {
                Key::Member { group: group.clone(), member: member.clone() }
            }
            Self::Target(group, member, _) => {
                Key::Target { group: group.clone(), member: member.clone() }
            }
            Self::Current(group, member, _) => {
                Key::Current { group: group.clone(), member: member.clone() }
            }
            Self::Classic(group, _) => Key::Classic { group: group.clone() },
            Self::Offset(group, TopicPartition { topic_id, partition }, _) => {
                Key::Offset { group: group.clone(), topic_id: *topic_id, partition: *partition }
            }
            Self::Pending(group, producer_id, TopicPartition { topic_id, partition }, _) => {
                Key::Pending {
                    group: group.clone(),
                    producer_id: *producer_id,
                    topic_id: *topic_id,
                    partition: *partition,
                }
            }
            Self::Seek(group, id, _) => Key::Seek { group: group.clone(), id: *id },
            Self::Producer(producer_id, _) => Key::Producer { producer_id: *producer_id },
            Self::Share(..) | Self::Streams(..) => unreachable!("these encode their own keys"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A member as builds know it that have neither `classic` nor `user`. They skip what they do not know.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct FormerMember {
        instance: Option<String>,
        rack: Option<String>,
        client_id: String,
        host: String,
        topics: BTreeSet<String>,
        regex: Option<String>,
        rebalance_timeout_ms: u32,
        assignor: Option<Assignor>,
    }

    #[test]
    fn builds_read_each_others_members() {
        let user = Some("shop".to_owned());
        let protocols = ClassicProtocols { session_timeout_ms: 6, protocols: Vec::new() };
        for (classic, user) in [(None, None), (None, user), (Some(protocols), None)] {
            let member = Member {
                instance: None,
                rack: Some("a".to_owned()),
                client_id: "client".to_owned(),
                host: "10.0.0.1".to_owned(),
                topics: BTreeSet::new(),
                regex: Some("orders.*".to_owned()),
                rebalance_timeout_ms: 5,
                assignor: None,
                classic,
                user,
            };
            let bytes = encode(&member);
            assert_eq!(decode_value::<Member>(&bytes).unwrap(), member);
            let former: FormerMember = decode_value(&bytes).unwrap();
            assert_eq!((&former.host, &former.regex), (&member.host, &member.regex));
            // What they wrote is read with all that they know.
            let known = Member { classic: None, user: None, ..member };
            assert_eq!(decode_value::<Member>(&encode(&former)).unwrap(), known);
        }
    }
}
