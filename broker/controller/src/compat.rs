//! Released items that only other programs use. Each is re-exported at its released path.

use std::collections::BTreeSet;

use tidemark_protocol::{Failure, TimestampMs, messages::TopicSettings};

use crate::{
    Answer, ApplyError, Broker, Command, DeleteTopic, Fences, Image, LogEntry, MetadataRecord,
    Partition, Reverted, TopicConfig, decide::elect_compared, election::ElectCompared,
    record::Record,
};

pub use crate::{
    machine::event::CommittedAnswer as Answered,
    plan::{LocalPartition as Placed, ReplicaBroker as Member, replica_brokers as members},
};

/// Records to commit together, and the answer to give afterwards. Without records nothing changes.
pub type Decision = (Vec<MetadataRecord>, Answer);

impl Image {
    /// Checks the command against this image and returns the records to commit. They apply to this
    /// image only.
    pub fn decide(&self, command: &Command) -> Result<Decision, Failure> {
        let (records, answer) = self.decide_records(command)?;
        Ok((records.into_iter().map(Record::into_released).collect(), answer))
    }

    /// Applies the entry at `index`, which must equal [`Image::metadata_index`]. The entry may have
    /// no records. After an error the image is incomplete: drop it.
    pub fn apply(&mut self, index: u64, records: &[MetadataRecord]) -> Result<(), ApplyError> {
        self.apply_entry(index, &LogEntry::from_released(records.to_vec()))
    }
}

#[doc(hidden)]
impl Command {
    /// [`Self::mark_repeated`].
    pub fn repeat(&mut self) {
        self.mark_repeated();
    }
}

#[doc(hidden)]
impl Image {
    /// Like [`Self::decide`], for the leaders that comparisons of logs have chosen.
    pub fn decide_compared(&self, command: &ElectCompared) -> Result<Vec<MetadataRecord>, Failure> {
        Ok(elect_compared::decide(self, command)?.into_iter().map(Record::into_released).collect())
    }

    /// [`Self::restrictions`] for a promotion that names no users.
    pub fn fences(
        &self,
        mirror: &str,
        topics: &BTreeSet<&str>,
        is_forced: bool,
        now_ms: TimestampMs,
    ) -> Fences {
        self.restrictions(mirror, topics, Reverted::by_default(is_forced), now_ms)
    }

    /// [`Self::eligible_brokers`].
    pub fn live_brokers(&self) -> impl Iterator<Item = &Broker> {
        self.eligible_brokers()
    }

    /// [`Self::assignable_brokers`].
    pub fn open_brokers(&self) -> impl Iterator<Item = &Broker> {
        self.assignable_brokers()
    }

    /// [`Self::has_writable_leader`].
    pub fn takes_records(&self, partition: &Partition) -> bool {
        self.has_writable_leader(partition)
    }
}

#[doc(hidden)]
impl DeleteTopic {
    /// [`Self::by_name`].
    pub fn named(name: &str) -> Self {
        Self::by_name(name)
    }
}

#[doc(hidden)]
impl TopicConfig {
    /// [`Self::new`], without the settings of later releases.
    pub fn from_settings(settings: &TopicSettings) -> Result<Self, Failure> {
        Self::new(settings, &TopicSettings::new())
    }
}
