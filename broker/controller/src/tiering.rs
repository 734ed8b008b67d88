//! Which records of a partition may be only in the bucket. See `docs/design/object-storage.md`.

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition,
    messages::TopicSettings,
};

use crate::{
    command::{BrokerRun, Command, CreateTopic},
    definitions::PRODUCER_IDS_END,
    image::{Image, Topic, tiering::Tiering},
    record::Record,
    settings::BucketConfig,
};

/// A change of the tiering state. Each can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeTiering {
    /// From the partition's leader, before it drops local records that the bucket has.
    Offload { partition: TopicPartition, leader_epoch: LeaderEpoch, floor: (Offset, LeaderEpoch) },
    /// From the leader: the log is complete on disk, because the import has ended or the records below
    /// this floor are deleted.
    Local { partition: TopicPartition, leader_epoch: LeaderEpoch, floor: Offset },
    /// Asks the leaders of a broker's replicas to offload, or stops asking.
    ShortOfSpace { run: BrokerRun, is_short: bool },
    /// Creates a topic whose partitions continue from manifests. Producer ids then begin at
    /// `next_producer_id` or later.
    Restore { topic: CreateTopic, partitions: Vec<Tiering>, next_producer_id: u64 },
}

impl Image {
    pub fn tiering(&self, partition: TopicPartition) -> Tiering {
        self.tiering.get(&partition).copied().unwrap_or_default()
    }

    /// The brokers that have asked for their replicas to be offloaded.
    pub fn short_of_space(&self) -> &BTreeSet<BrokerId> {
        &self.short_of_space
    }

    /// The lowest producer id that is not allocated.
    pub fn next_producer_id(&self) -> u64 {
        self.next_producer_id
    }

    /// `None`: one of the partitions does not exist.
    pub(crate) fn apply_tiering(
        &mut self,
        topic_id: TopicId,
        partitions: &[(PartitionIndex, Tiering)],
    ) -> Option<()> {
        for &(partition, tiering) in partitions {
            let id = TopicPartition { topic_id, partition };
            self.partition(id)?;
            self.tiering.insert(id, tiering);
        }
        Some(())
    }

    pub(crate) fn set_short_of_space(&mut self, broker: BrokerId, is_short: bool) {
        if self.short_of_space.contains(&broker) != is_short {
            let all = Arc::make_mut(&mut self.short_of_space);
            if is_short {
                all.insert(broker)
            } else {
                all.remove(&broker)
            };
        }
    }

    pub(crate) fn forget_tiering(&mut self, topic: &Topic) {
        for partition in 0..topic.partition_count() {
            let id = TopicPartition { topic_id: topic.id, partition };
            if self.tiering.contains_key(&id) {
                self.tiering.remove(&id);
            }
        }
    }

    /// Refuses settings under which a topic could not keep the records that are only in the bucket.
    pub(crate) fn check_tiering(
        &self,
        topic: &Topic,
        given: &TopicSettings,
    ) -> Result<(), Failure> {
        let config = BucketConfig::of(given);
        let needs_bucket = |partition: &PartitionIndex| {
            let tiering =
                self.tiering(TopicPartition { topic_id: topic.id, partition: *partition });
            (tiering.is_remote && !config.may_offload)
                || (tiering.is_importing && !config.is_copied)
        };
        let Some(partition) = (0..topic.partition_count()).find(needs_bucket) else {
            return Ok(());
        };
        let (name, id) = (&topic.name, TopicPartition { topic_id: topic.id, partition });
        let message = format!(
            "{name}/{partition} has records that are only in the bucket, so the topic cannot be \
             compacted, or have copy_to_bucket or remote.storage.enable set to false; wait until \
             retention has deleted those below offset {}, or use `tidemark topic trim`",
            self.tiering(id).floor.max(self.tiering(id).import_end())
        );
        Err(Failure::new(ErrorCode::InvalidConfig, message))
    }

    pub(crate) fn decide_tiering(&self, change: &ChangeTiering) -> Result<Vec<Record>, Failure> {
        let records = match *change {
            ChangeTiering::Offload { partition, leader_epoch, floor: (floor, floor_epoch) } => {
                let (topic, before) = self.tiering_for_leader(partition, leader_epoch)?;
                if !self.effective_settings(topic).bucket().may_offload || before.is_importing {
                    let message = format!("{} must stay on local disks", topic.name);
                    return Err(Failure::new(ErrorCode::InvalidConfig, message));
                }
                let after = Tiering { floor, floor_epoch, is_remote: true, ..before };
                change_of(partition, before, if floor > before.floor { after } else { before })
            }
            ChangeTiering::Local { partition, leader_epoch, floor } => {
                let (_, before) = self.tiering_for_leader(partition, leader_epoch)?;
                let after = Tiering { is_remote: false, is_importing: false, ..before };
                change_of(partition, before, if floor == before.floor { after } else { before })
            }
            ChangeTiering::ShortOfSpace { run, is_short } => {
                self.require_run(run.broker_id, run.broker_epoch)?;
                let is_new = self.short_of_space.contains(&run.broker_id) != is_short;
                let record = Record::DiskSpaceChanged { broker_id: run.broker_id, is_short };
                is_new.then_some(record).into_iter().collect()
            }
            ChangeTiering::Restore { ref topic, ref partitions, next_producer_id } => {
                self.decide_restore(topic, partitions, next_producer_id)?
            }
        };
        Ok(records)
    }

    fn tiering_for_leader(
        &self,
        id: TopicPartition,
        leader_epoch: LeaderEpoch,
    ) -> Result<(&Topic, Tiering), Failure> {
        let (topic, partition) = self.require_partition(id)?;
        if partition.leader_epoch != leader_epoch {
            let message = format!("{id} is no longer in leader epoch {leader_epoch}");
            return Err(Failure::new(ErrorCode::FencedLeaderEpoch, message));
        }
        Ok((topic, self.tiering(id)))
    }

    fn decide_restore(
        &self,
        topic: &CreateTopic,
        partitions: &[Tiering],
        next_producer_id: u64,
    ) -> Result<Vec<Record>, Failure> {
        if partitions.len() != topic.partitions as usize || next_producer_id > PRODUCER_IDS_END {
            let message = format!("the backup of topic {} is inconsistent", topic.name);
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        }
        let (mut records, _) = self.decide(&Command::CreateTopic(topic.clone()))?;
        if !records.is_empty() {
            let partitions = (0..).zip(partitions.iter().copied()).collect();
            records.push(Record::TieringChanged { topic_id: topic.id, partitions });
            if next_producer_id > self.next_producer_id {
                records.push(Record::ProducerIdsAllocated { next: next_producer_id });
            }
        }
        Ok(records)
    }
}

fn change_of(id: TopicPartition, before: Tiering, after: Tiering) -> Vec<Record> {
    let partitions = vec![(id.partition, after)];
    let record = Record::TieringChanged { topic_id: id.topic_id, partitions };
    (after != before).then_some(record).into_iter().collect()
}
