//! Cluster metadata: brokers, topics, partitions and their leaders, and the log on which all nodes
//! agree.
//!
//! [`Image`] and its commands are pure: [`Image::decide`] turns a command into records,
//! [`Image::apply`] turns records into the next image. Neither depends on how records are
//! committed.
//!
//! A [`quorum::Quorum`] commits records. A [`ControllerMachine`] combines image and quorum; it is
//! what a node runs.
//!
//! Reading order: [`record`], [`image`], [`apply`], [`command`], [`decide`], [`plan`],
//! [`settings`], [`feature_level`], [`snapshot`], [`quorum`], [`machine`].

pub mod access;
pub mod apply;
mod assignment;
#[doc(hidden)]
pub mod balancing;
pub mod command;
mod compat;
pub mod decide;
mod definitions;
#[doc(hidden)]
pub mod election;
pub mod feature_level;
mod group_settings;
pub mod image;
mod leader_racks;
mod listeners;
mod losses;
pub mod machine;
mod mirror;
#[doc(hidden)]
pub mod moves;
pub mod names;
pub mod plan;
pub mod quorum;
pub mod record;
mod recovery;
pub mod settings;
pub mod snapshot;
mod tiering;
mod topic_defaults;

pub use access::{Access, AccessChange, User};
pub use apply::ApplyError;
pub use command::{
    AddPartitions, AlterPartition, AlterPartitions, AlterTopic, Answer, BrokerRun, Command,
    CreateTopic, DeleteTopic, ElectLeaders, Elected, Election, IsrMember, PartitionState, Reassign,
    ReassignPartition, RegisterBroker, SetDraining, Submission, UnregisterBroker,
};
pub use decide::Decision;
pub use definitions::{CLUSTER_PARTITIONS_MAX, IncarnationId, Listeners, REPLICAS_MAX};
pub use feature_level::{Feature, FeatureLevel};
pub use group_settings::{ChangeGroupSettings, SHARE_GROUPS};
pub use image::{
    Broker, Image, Partition, Topic,
    mirrors::{CopiedAccess, Mirror, MirrorPhase, MirroredTopic},
    tiering::Tiering,
};
pub use listeners::{LISTENERS_MAX, SetListeners};
pub use machine::{
    ControllerMachine, NodeSupport,
    event::{
        CommittedAnswer, ConnectionId, ControllerConfig, ControllerEffect, ControllerEvent, Token,
        UncleanElection,
    },
    refusal::{leader_hint, not_controller},
};
pub use mirror::{ChangeMirror, FollowTopic, is_mirrored_setting};
pub use quorum::{
    Committed, EntryId, LatestSnapshot, ProposeError, Quorum, QuorumAction, QuorumConfig,
    QuorumError, QuorumEvent, QuorumStatus, RaftQuorum, RecoveryPlan, Superseded, VoterChange,
    VoterStatus,
};
pub use record::{MetadataRecord, PartitionChange, RecordError, decode_entry, encode_entry};
pub use recovery::Survival;
pub use settings::{BucketConfig, CleanupPolicy, TopicConfig, TopicDurability};
pub use snapshot::SnapshotError;
pub use tiering::ChangeTiering;

#[doc(hidden)]
pub use self::{
    group_settings::STREAMS_GROUPS,
    image::topic_defaults::TopicDefaults,
    leader_racks::{LeaderRacks, RACK_PREFERENCE},
    mirror::{
        AccessPlan, COPIED_USERS, Fences, Reverted, SourceSetting, defaults_of_source,
        facts as mirror_facts, settings_of_copy,
    },
    quorum::Diverged,
    record::LogEntry,
    recovery::is_recovery_between,
    topic_defaults::{
        ChangeTopicDefaults, DataRisk, DefaultSource, EffectiveSettings, TOPIC_DEFAULTS,
    },
};
#[doc(hidden)]
pub use crate::compat::Answered;
