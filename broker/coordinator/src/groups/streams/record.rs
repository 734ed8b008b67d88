//! The records of Streams groups in a coordinator's log.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    PartitionIndex, TopicId,
    kafka::streams::{Endpoint, KeyValue, Topology},
};

use crate::{
    groups::{
        footprint::{ELEMENT_BYTES, Footprint, MEMBER_BYTES},
        member_progress::Progress,
    },
    record::{Record, RecordError, decode_key, encode, encode_key, optional},
};

/// A task in a member's target and in its current assignment, and in the index of holders.
pub(super) const TASK_BYTES: usize = 5 * ELEMENT_BYTES;

/// The order and content of the fields never change: compaction compares their bytes.
#[derive(Serialize, Deserialize)]
#[expect(clippy::enum_variant_names, reason = "the names are stored beside those of other keys")]
enum Key {
    StreamsTopology { group: String },
    StreamsPlan { group: String },
    StreamsShutdown { group: String },
    StreamsMember { group: String, member: String },
    StreamsTarget { group: String, member: String },
    StreamsCurrent { group: String, member: String },
    StreamsOffsets { group: String, member: String },
}

/// The work on one partition number of the topics that a subtopology reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Task {
    /// An index into the stored topology, which does not change while the group has members.
    pub(super) subtopology: usize,
    pub(super) partition: PartitionIndex,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Role {
    /// It processes records.
    Active,
    /// It keeps a copy of the task's state.
    Standby,
}

/// The tasks of one member.
pub(crate) type Tasks = BTreeSet<(Task, Role)>;

/// The topics that a subtopology reads, with their partition counts, largest first.
pub(super) type Inputs = Vec<(TopicId, u32)>;

/// What the targets were computed from, apart from the members. An empty group has none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Plan {
    /// One for each subtopology. `None` while the group is not ready.
    pub(super) inputs: Option<Vec<Inputs>>,
    pub(super) standby_replicas: u32,
}

/// What a member reported about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(super) instance: Option<String>,
    pub(super) rack: Option<String>,
    pub(super) client_id: String,
    pub(super) host: String,
    pub(super) process: String,
    pub(super) endpoint: Option<Endpoint>,
    pub(super) tags: Vec<KeyValue>,
    pub(super) topology_epoch: i32,
    pub(in crate::groups) session_timeout_ms: u64,
    pub(in crate::groups) rebalance_timeout_ms: u32,
}

/// The tasks that a member has now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Current {
    pub(in crate::groups) progress: Progress<(Task, Role)>,
    /// Whether the member has reported to run exactly the assigned tasks.
    pub(super) is_confirmed: bool,
    /// The epoch in which it got each active task that it holds.
    pub(super) active_since: BTreeMap<Task, i32>,
}

impl Current {
    /// A member without tasks.
    pub(super) fn at(epoch: i32) -> Self {
        Self { progress: Progress::at(epoch), is_confirmed: true, active_since: BTreeMap::new() }
    }
}

/// The sums of changelog offsets that a member has reported for its local state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Offsets {
    pub(super) positions: BTreeMap<Task, i64>,
    pub(super) ends: BTreeMap<Task, i64>,
}

/// A decoded record, without its group. `None` as the last field is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StreamsChange {
    /// A group is a Streams group while it has a topology.
    Topology(Option<Topology>),
    Plan(Option<Plan>),
    /// The member that has asked all members to shut down.
    Shutdown(Option<String>),
    Member(String, Option<Member>),
    Target(String, Option<Tasks>),
    Current(String, Option<Current>),
    Offsets(String, Option<Offsets>),
}

impl StreamsChange {
    /// How the name of every key begins.
    pub(crate) const KEY_PREFIX: &[u8] = b"Streams";

    pub(crate) fn encode(&self, group: &str) -> Record {
        let group = group.to_owned();
        let (key, value) = match self {
            Self::Topology(value) => (Key::StreamsTopology { group }, value.as_ref().map(encode)),
            Self::Plan(value) => (Key::StreamsPlan { group }, value.as_ref().map(encode)),
            Self::Shutdown(value) => (Key::StreamsShutdown { group }, value.as_ref().map(encode)),
            Self::Member(id, value) => {
                (Key::StreamsMember { group, member: id.clone() }, value.as_ref().map(encode))
            }
            Self::Target(id, value) => {
                (Key::StreamsTarget { group, member: id.clone() }, value.as_ref().map(encode))
            }
            Self::Current(id, value) => {
                (Key::StreamsCurrent { group, member: id.clone() }, value.as_ref().map(encode))
            }
            Self::Offsets(id, value) => {
                (Key::StreamsOffsets { group, member: id.clone() }, value.as_ref().map(encode))
            }
        };
        Record { key: encode_key(&key), value }
    }

    /// Reads what [`Self::encode`] wrote. The bytes may be anything.
    pub(crate) fn decode(record: &Record) -> Result<(String, Self), RecordError> {
        let value = record.value.as_deref();
        Ok(match decode_key(&record.key)? {
            Key::StreamsTopology { group } => (group, Self::Topology(optional(value)?)),
            Key::StreamsPlan { group } => (group, Self::Plan(optional(value)?)),
            Key::StreamsShutdown { group } => (group, Self::Shutdown(optional(value)?)),
            Key::StreamsMember { group, member } => (group, Self::Member(member, optional(value)?)),
            Key::StreamsTarget { group, member } => (group, Self::Target(member, optional(value)?)),
            Key::StreamsCurrent { group, member } => {
                (group, Self::Current(member, optional(value)?))
            }
            Key::StreamsOffsets { group, member } => {
                (group, Self::Offsets(member, optional(value)?))
            }
        })
    }
}

fn pairs_bytes(pairs: &[KeyValue]) -> usize {
    pairs.iter().map(|pair| 2 * ELEMENT_BYTES + pair.key.len() + pair.value.len()).sum()
}

impl Footprint for Topology {
    /// The soft state may have a copy of the internal topics.
    fn bytes(&self) -> usize {
        let parts = self.subtopologies.iter().map(|one| {
            let groups = one.copartition_groups.iter().map(|group| {
                let indexes = group.source_topics.len() + group.repartition_source_topics.len();
                3 * ELEMENT_BYTES + 2 * indexes
            });
            let configs = one.internal_topics().map(|topic| 2 * pairs_bytes(&topic.topic_configs));
            4 * ELEMENT_BYTES + one.id.len() + groups.chain(configs).sum::<usize>()
        });
        parts.chain(self.topics().map(|name| 2 * (ELEMENT_BYTES + name.len()))).sum()
    }
}

impl Footprint for Plan {
    fn bytes(&self) -> usize {
        self.inputs.iter().flatten().map(|inputs| ELEMENT_BYTES * (1 + inputs.len())).sum()
    }
}

impl Footprint for Member {
    fn bytes(&self) -> usize {
        let host = self.endpoint.as_ref().map(|endpoint| &endpoint.host);
        let texts = [self.instance.as_ref(), self.rack.as_ref(), host];
        (MEMBER_BYTES + self.client_id.len() + self.process.len() + pairs_bytes(&self.tags))
            + texts.into_iter().flatten().map(String::len).sum::<usize>()
    }
}

impl Footprint for Tasks {
    fn bytes(&self) -> usize {
        ELEMENT_BYTES * self.len()
    }
}

impl Footprint for Current {
    fn bytes(&self) -> usize {
        (TASK_BYTES - ELEMENT_BYTES) * (self.progress.assigned.len() + self.progress.revoking.len())
    }
}

impl Footprint for Offsets {
    fn bytes(&self) -> usize {
        MEMBER_BYTES + ELEMENT_BYTES * (self.positions.len() + self.ends.len())
    }
}
