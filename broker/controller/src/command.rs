//! Controller commands and their responses. Random values, such as ids, are passed as arguments.
//!
//! Nodes exchange both as opaque bytes in this crate's own `MessagePack` encoding. Decoding accepts
//! any well-formed command; its content is validated when it is decided.

pub mod admin;
pub mod broker;
pub mod partitions;
mod submission;

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    BrokerEpoch, Failure,
    limits::REQUEST_PARTITIONS_MAX,
    messagepack::{self, MessageError},
    messages::{
        AddPartitionsResponse, AlterTopicResponse, CreateTopicResponse, DeleteTopicResponse,
    },
};

use crate::access::AccessChange;

pub use admin::{AddPartitions, AlterTopic, CreateTopic, DeleteTopic};
pub use broker::{BrokerRun, RegisterBroker, SetDraining, UnregisterBroker};
pub use partitions::{
    AlterPartition, AlterPartitions, ElectLeaders, Elected, Election, IsrMember, PartitionState,
    Reassign, ReassignPartition,
};
pub use submission::Submission;

/// A request to change the metadata. [`crate::Image::decide`] turns it into records or refuses it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    RegisterBroker(RegisterBroker),
    /// The controller has not received a heartbeat for too long, or the broker asked for it.
    FenceBroker(BrokerRun),
    /// The broker is alive and has applied the metadata up to its registration.
    UnfenceBroker(BrokerRun),
    /// The broker's disk takes no more writes. Other brokers take over its partitions; it keeps
    /// leading those that no other broker can lead, so that they can still be read.
    MakeReadOnly(BrokerRun),
    /// The broker is about to stop: other brokers take over its partitions.
    BeginControlledShutdown(BrokerRun),
    SetDraining(SetDraining),
    UnregisterBroker(UnregisterBroker),
    CreateTopic(CreateTopic),
    DeleteTopic(DeleteTopic),
    AlterTopic(AlterTopic),
    AddPartitions(AddPartitions),
    AlterPartitions(AlterPartitions),
    ElectLeaders(ElectLeaders),
    Reassign(Reassign),
    /// See [`crate::Image::replication_throttle`].
    SetReplicationThrottle {
        bytes_per_second: Option<u64>,
    },
    /// Allocates a block of producer ids to this run of a broker. Every call allocates another
    /// block.
    AllocateProducerIds(BrokerRun),
    /// Changes users, rules and quotas, in this order, each by itself: one that is refused leaves the others.
    ChangeAccess {
        changes: Vec<AccessChange>,
    },
}

/// The answer to a command, one variant per command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The broker epoch: the index of the registration in the metadata log.
    BrokerRegistered {
        broker_epoch: BrokerEpoch,
    },
    BrokerFenced,
    BrokerUnfenced,
    BrokerMadeReadOnly,
    ControlledShutdownBegun,
    DrainingSet,
    BrokerUnregistered,
    TopicCreated(CreateTopicResponse),
    TopicDeleted(DeleteTopicResponse),
    TopicAltered(AlterTopicResponse),
    PartitionsAdded(AddPartitionsResponse),
    /// In the order of the command's changes.
    PartitionsAltered(Vec<Result<PartitionState, Failure>>),
    LeadersElected(Elected),
    /// In the order of the command's changes.
    Reassigned(Vec<Result<(), Failure>>),
    ReplicationThrottleSet,
    /// `end` is exclusive.
    ProducerIdsAllocated {
        first: u64,
        end: u64,
    },
    /// In the order of the command's changes.
    AccessChanged(Vec<Result<(), Failure>>),
}

impl Command {
    /// Marks the command as sent again, since the first attempt may have been carried out. A
    /// repeated deletion succeeds if its target is gone, and does not delete what has been created
    /// in its place.
    pub fn mark_repeated(&mut self) {
        match self {
            Self::DeleteTopic(command) => command.is_repeated = true,
            Self::UnregisterBroker(command) => command.is_repeated = true,
            // The others recognise a repetition by an id of their own, or find nothing left to
            // change.
            _ => {}
        }
    }

    /// Whether only the controller itself may issue it, because it depends on heartbeats, which are
    /// not in the image.
    pub fn is_internal(&self) -> bool {
        matches!(
            self,
            Self::FenceBroker(_)
                | Self::UnfenceBroker(_)
                | Self::MakeReadOnly(_)
                | Self::BeginControlledShutdown(_)
        )
    }
}

impl Answer {
    /// Encodes the answer for other nodes.
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Decodes what [`Answer::encode`] wrote; refuses any other bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, MessageError> {
        messagepack::decode(bytes, REQUEST_PARTITIONS_MAX)
    }
}

fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::new();
    messagepack::encode(value, &mut bytes).expect("plain data encodes into a vector");
    bytes
}
