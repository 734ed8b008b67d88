//! The payload of snapshots below version 4: one structure, with its fields in a fixed order.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use tidemark_protocol::{BrokerId, TopicPartition, messages::TopicSettings};

use super::{Section, Snapshot, SnapshotTopic};
use crate::{
    access::Access,
    definitions::Listeners,
    image::{Broker, tiering::Tiering},
    mirror::SnapshotMirrors,
};

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Positional<'a> {
    metadata_index: u64,
    brokers: Vec<Cow<'a, Broker>>,
    topics: Vec<SnapshotTopic<'a>>,
    replication_throttle: Option<u64>,
    #[serde(default)]
    next_producer_id: u64,
    /// From version 2 on.
    #[serde(default)]
    access: Option<Cow<'a, Access>>,
    /// From version 3 on. Each of the remaining fields is present, even if empty, whenever the next
    /// one is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    listeners: Option<Vec<(BrokerId, Listeners)>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tiering: Option<PositionalTiering>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    mirrors: Option<SnapshotMirrors>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    group_settings: Vec<(Cow<'a, str>, Cow<'a, TopicSettings>)>,
}

#[derive(Default, Serialize, Deserialize)]
struct PositionalTiering {
    partitions: Vec<(TopicPartition, Tiering)>,
    short_of_space: Vec<BrokerId>,
}

impl<'a> From<Snapshot<'a>> for Positional<'a> {
    fn from(Snapshot { metadata_index, sections }: Snapshot<'a>) -> Self {
        let mut this = Self { metadata_index, ..Self::default() };
        let (mut listeners, mut tiering) = (Vec::new(), PositionalTiering::default());
        for section in sections {
            match section {
                Section::Brokers(brokers) => this.brokers = brokers,
                Section::Topics(topics) => this.topics = topics,
                Section::ReplicationThrottle(throttle) => this.replication_throttle = throttle,
                Section::NextProducerId(next) => this.next_producer_id = next,
                Section::Access(access) => {
                    this.access = (*access != Access::default()).then_some(access);
                }
                Section::Listeners(all) => listeners = all,
                Section::Tiering(partitions) => tiering.partitions = partitions,
                Section::ShortOfSpace(brokers) => tiering.short_of_space = brokers,
                Section::Mirrors(mirrors) => this.mirrors = Some(mirrors),
                Section::GroupSettings(groups) => this.group_settings = groups,
                Section::LossEpochs(epochs) => assert!(epochs.is_empty(), "they need level 4"),
                Section::FoundingLevel(_)
                | Section::MirrorHistory(_)
                | Section::HasPromoted(_)
                | Section::TopicDefaults(_)
                | Section::InheritedAtSource(_)
                | Section::Balancing(_)
                | Section::MirrorFacts(_)
                | Section::CopiedUsers(_) => {
                    unreachable!("it needs level 4 or later")
                }
            }
        }
        if !this.group_settings.is_empty() {
            this.mirrors.get_or_insert_default();
        }
        let is_used = !tiering.partitions.is_empty() || !tiering.short_of_space.is_empty();
        this.tiering = (is_used || this.mirrors.is_some()).then_some(tiering);
        this.listeners = (!listeners.is_empty() || this.tiering.is_some()).then_some(listeners);
        this
    }
}

impl<'a> From<Positional<'a>> for Snapshot<'a> {
    fn from(positional: Positional<'a>) -> Self {
        let tiering = positional.tiering.unwrap_or_default();
        let sections = vec![
            Section::Brokers(positional.brokers),
            Section::Topics(positional.topics),
            Section::ReplicationThrottle(positional.replication_throttle),
            Section::NextProducerId(positional.next_producer_id),
            Section::Access(positional.access.unwrap_or_default()),
            Section::Listeners(positional.listeners.unwrap_or_default()),
            Section::Tiering(tiering.partitions),
            Section::ShortOfSpace(tiering.short_of_space),
            Section::Mirrors(positional.mirrors.unwrap_or_default()),
            Section::GroupSettings(positional.group_settings),
        ];
        Self { metadata_index: positional.metadata_index, sections }
    }
}
