//! Released items that only other programs use. Each is re-exported at its released path.

use std::collections::BTreeSet;

use tidemark_protocol::{Failure, TimestampMs, messages::TopicSettings};

use crate::{Broker, Command, DeleteTopic, Fences, Image, Partition, Reverted, TopicConfig};

pub use crate::{
    machine::event::CommittedAnswer as Answered,
    plan::{LocalPartition as Placed, ReplicaBroker as Member, replica_brokers as members},
};

impl Command {
    /// [`Self::mark_repeated`].
    #[doc(hidden)]
    pub fn repeat(&mut self) {
        self.mark_repeated();
    }
}

impl Image {
    /// [`Self::restrictions`] for a promotion that names no users.
    #[doc(hidden)]
    pub fn fences(
        &self,
        mirror: &str,
        topics: &BTreeSet<&str>,
        is_forced: bool,
        now_ms: TimestampMs,
    ) -> Fences {
        self.restrictions(mirror, topics, Reverted::by_default(is_forced), now_ms)
    }
}

impl DeleteTopic {
    /// [`Self::by_name`].
    #[doc(hidden)]
    pub fn named(name: &str) -> Self {
        Self::by_name(name)
    }
}

impl Image {
    /// [`Self::eligible_brokers`].
    #[doc(hidden)]
    pub fn live_brokers(&self) -> impl Iterator<Item = &Broker> {
        self.eligible_brokers()
    }

    /// [`Self::assignable_brokers`].
    #[doc(hidden)]
    pub fn open_brokers(&self) -> impl Iterator<Item = &Broker> {
        self.assignable_brokers()
    }

    /// [`Self::has_writable_leader`].
    #[doc(hidden)]
    pub fn takes_records(&self, partition: &Partition) -> bool {
        self.has_writable_leader(partition)
    }
}

impl TopicConfig {
    /// [`Self::new`], without the settings of later releases.
    #[doc(hidden)]
    pub fn from_settings(settings: &TopicSettings) -> Result<Self, Failure> {
        Self::new(settings, &TopicSettings::new())
    }
}
