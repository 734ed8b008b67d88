//! The payload of snapshots below version 4: one structure, with its fields in a fixed order.

use std::borrow::Cow;

use serde::Deserialize;
use tidemark_protocol::{BrokerId, TopicPartition, messages::TopicSettings};

use crate::{
    access::Access,
    definitions::Listeners,
    image::{Broker, tiering::Tiering},
    mirror::SnapshotMirrors,
    snapshot::{Section, Snapshot, SnapshotTopic},
};

#[derive(Deserialize)]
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
    #[serde(default)]
    listeners: Option<Vec<(BrokerId, Listeners)>>,
    #[serde(default)]
    tiering: Option<PositionalTiering>,
    #[serde(default)]
    mirrors: Option<SnapshotMirrors>,
    #[serde(default)]
    group_settings: Vec<(Cow<'a, str>, Cow<'a, TopicSettings>)>,
}

#[derive(Default, Deserialize)]
struct PositionalTiering {
    partitions: Vec<(TopicPartition, Tiering)>,
    short_of_space: Vec<BrokerId>,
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
