//! The losses of committed records that the metadata records as accepted.

use tidemark_protocol::{LeaderEpoch, TopicId, TopicPartition};

use crate::{
    image::{Image, Topic},
    old_data,
    record::PartitionChange,
};

impl Image {
    /// The leader epoch that began with the partition's latest unclean election.
    pub fn loss_epoch(&self, partition: TopicPartition) -> Option<LeaderEpoch> {
        self.loss_epochs.get(&partition).copied()
    }

    /// Records that the leader of `epoch` may lack committed records.
    pub(crate) fn accept_loss(&mut self, partition: TopicPartition, epoch: LeaderEpoch) {
        if old_data::records_losses(self.feature_level) {
            self.loss_epochs.insert(partition, epoch);
        }
    }

    pub(crate) fn note_losses(&mut self, topic_id: TopicId, changes: &[PartitionChange]) {
        for change in changes.iter().filter(|change| change.is_unclean) {
            let partition = TopicPartition { topic_id, partition: change.partition };
            self.accept_loss(partition, change.state.leader_epoch);
        }
    }

    pub(crate) fn forget_losses(&mut self, topic: &Topic) {
        for partition in 0..topic.partition_count() {
            let id = TopicPartition { topic_id: topic.id, partition };
            if self.loss_epochs.contains_key(&id) {
                self.loss_epochs.remove(&id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::messages::TopicSettings;

    use super::*;
    use crate::{FeatureLevel, image::Partition, record::Record};

    const ID: TopicPartition = TopicPartition { topic_id: TopicId([7; 16]), partition: 0 };

    fn apply(image: &mut Image, records: &[Record]) {
        image.apply(image.metadata_index(), records).unwrap();
        let raised = image.clone().raised_to_minimum();
        assert_eq!(Image::from_snapshot(&raised.to_snapshot()).unwrap(), raised);
    }

    fn elect(image: &mut Image, is_unclean: bool) -> Option<LeaderEpoch> {
        let before = image.partition(ID).unwrap();
        let (leader_epoch, partition_epoch) = (before.leader_epoch + 1, before.partition_epoch + 1);
        let state = Partition { leader_epoch, partition_epoch, ..Partition::clone(before) };
        let changes = vec![PartitionChange { partition: 0, state, is_unclean }];
        apply(image, &[Record::PartitionsChanged { topic_id: ID.topic_id, changes }]);
        image.loss_epoch(ID)
    }

    #[test]
    fn the_latest_unclean_election_after_the_raise_is_kept_until_the_topic_is_deleted() {
        let (mut image, topic_id) = (Image::default(), ID.topic_id);
        let (name, settings) = ("orders".to_owned(), TopicSettings::new());
        let created = [
            Record::LevelRaised { level: FeatureLevel::new(3).unwrap() },
            Record::TopicCreated { id: topic_id, name, settings, given: None },
            Record::PartitionsAdded { topic_id, first_partition: 0, replicas: vec![vec![1]] },
        ];
        apply(&mut image, &created);
        assert_eq!(elect(&mut image, true), None);
        apply(&mut image, &[Record::LevelRaised { level: FeatureLevel::MINIMUM }]);
        assert_eq!(elect(&mut image, false), None);
        assert_eq!(elect(&mut image, true), Some(3));
        assert_eq!(elect(&mut image, false), Some(3));
        assert_eq!(elect(&mut image, true), Some(5));
        apply(&mut image, &[Record::TopicDeleted { topic_id }]);
        assert_eq!(image.loss_epoch(ID), None);
    }
}
