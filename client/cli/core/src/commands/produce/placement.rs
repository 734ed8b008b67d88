//! Decides whether the records of a dump can keep their partitions.
//!
//! A key that changes its partition is separated from the later records of its own producer, which
//! may use another hash than ours. So records keep their partitions if the dump's topic had as many
//! as this one. A dump does not state that number. It has the same if its highest partition is the
//! topic's last one, or if one usual partitioner puts every key where the dump has it.

use tidemark_protocol::{PartitionIndex, partitioner::partition_for_key};

use crate::{exit::CliError, format::input::InputRecord};

type Partitioner = fn(&[u8], u32) -> PartitionIndex;

/// The defaults of Java and of librdkafka.
const PARTITIONERS: [Partitioner; 2] =
    [partition_for_key, |key, count| crc32fast::hash(key) % count];

/// What the records so far show about their topic.
#[derive(Debug)]
pub(super) struct Placement {
    topic: String,
    partitions: u32,
    /// Whether the user has asked to keep the partitions.
    is_requested: bool,
    highest: Option<PartitionIndex>,
    /// The partitioners that explain the partition of every key so far.
    partitioners: Vec<Partitioner>,
}

impl Placement {
    pub(super) fn new(topic: &str, partitions: u32, is_requested: bool) -> Self {
        let topic = topic.to_owned();
        Self { topic, partitions, is_requested, highest: None, partitioners: PARTITIONERS.into() }
    }

    pub(super) fn observe(&mut self, record: &InputRecord) {
        self.highest = self.highest.max(record.partition);
        if let (Some(key), Some(partition)) = (&record.key, record.partition) {
            self.partitioners.retain(|partitioner| partitioner(key, self.partitions) == partition);
        }
    }

    /// Fails unless the records so far can keep their partitions.
    pub(super) fn verdict(&self) -> Result<(), CliError> {
        let Self { topic, partitions, .. } = self;
        let Some(highest) = self.highest else { return Ok(()) };
        if highest >= *partitions {
            let message =
                format!("the input names partition {highest}, and {topic} has only {partitions}");
            return Err(CliError::error(message)
                .with_hint("--repartition chooses the partitions again, by key hash"));
        }
        if self.is_requested || highest + 1 == *partitions || !self.partitioners.is_empty() {
            return Ok(());
        }
        let message = format!(
            "the input seems to come from a topic with fewer partitions than the {partitions} of {topic}"
        );
        Err(CliError::error(message).with_hint(
            "--repartition chooses the partitions again, by key hash; --keep-partitions keeps them",
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether twenty keys, placed by `place`, can keep their partitions in a topic of 100.
    fn are_kept(place: impl Fn(&[u8]) -> PartitionIndex, is_requested: bool) -> bool {
        let mut placement = Placement::new("t", 100, is_requested);
        for key in 0..20_u8 {
            let partition = Some(place(&[key]));
            let key = Some(vec![key].into());
            placement.observe(&InputRecord { key, partition, ..InputRecord::default() });
        }
        placement.verdict().is_ok()
    }

    #[test]
    fn partitions_are_kept_if_the_counts_agree() {
        for partitioner in PARTITIONERS {
            assert!(are_kept(|key| partitioner(key, 100), false));
            assert!(!are_kept(|key| partitioner(key, 50), false));
            assert!(are_kept(|key| partitioner(key, 50), true));
            assert!(!are_kept(|key| partitioner(key, 200), true));
        }
        assert!(are_kept(|key| 99 - u32::from(key[0]), false));
    }
}
