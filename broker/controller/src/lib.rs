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
pub mod balancing;
pub mod command;
pub mod decide;
mod definitions;
pub mod election;
pub mod feature_level;
mod group_settings;
pub mod image;
mod leader_racks;
mod listeners;
mod losses;
pub mod machine;
mod min_isr;
mod mirror;
pub mod moves;
pub mod names;
mod old_data;
pub mod plan;
pub mod quorum;
pub mod record;
mod recovery;
pub mod settings;
pub mod snapshot;
mod tiering;
mod topic_defaults;
mod upgrade;

pub use access::{Access, AccessChange, User};
pub use apply::ApplyError;
pub use command::{
    AddPartitions, AlterPartition, AlterPartitions, AlterTopic, Answer, BrokerRun, Command,
    CreateTopic, DeleteTopic, ElectLeaders, Elected, Election, IsrMember, PartitionState, Reassign,
    ReassignPartition, RegisterBroker, SetDraining, Submission, UnregisterBroker,
};
pub use definitions::{CLUSTER_PARTITIONS_MAX, IncarnationId, Listeners, REPLICAS_MAX};
pub use feature_level::FeatureLevel;
pub use group_settings::ChangeGroupSettings;
pub use image::{
    Broker, Image, Partition, ReplacedSettings, Topic,
    mirrors::{CopiedAccess, Mirror, MirrorPhase, MirroredTopic},
    tiering::Tiering,
    topic_defaults::TopicDefaults,
};
pub use leader_racks::LeaderRacks;
pub use listeners::{LISTENERS_MAX, SetListeners};
pub use machine::{
    ControllerMachine, LevelPolicy, NodeSupport,
    event::{
        CommittedAnswer, ConnectionId, ControllerConfig, ControllerEffect, ControllerEvent,
        Succession, Token, UncleanElection,
    },
    refusal::{leader_hint, not_controller},
};
pub use mirror::{
    AccessPlan, ChangeMirror, ChangedSetting, Fences, FollowTopic, SourceSetting,
    defaults_of_source, facts as mirror_facts, is_mirrored_setting, settings_of_copy,
};
pub use quorum::{
    Committed, Diverged, EntryId, LatestSnapshot, ProposeError, Quorum, QuorumAction, QuorumConfig,
    QuorumError, QuorumEvent, QuorumStatus, RaftQuorum, RecoveryPlan, Superseded, VoterChange,
    VoterStatus,
};
pub use record::{Decision, LogEntry, PartitionChange, Record, RecordError};
pub use recovery::{Survival, is_recovery_between};
pub use settings::{BucketConfig, CleanupPolicy, TopicConfig, TopicDurability};
pub use snapshot::SnapshotError;
pub use tiering::ChangeTiering;
pub use topic_defaults::{
    ChangeTopicDefaults, DataRisk, DefaultSource, EffectiveSettings, PinnedSettings,
};
pub use upgrade::{Countdown, RaiseLevel, UPGRADE_DELAY, UpgradeSchedule};
