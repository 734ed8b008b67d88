//! Replica placement: the current and target replicas of partitions, and their problems.
//!
//! Works on metadata alone and sends no requests.

use std::fmt;

use tidemark_protocol::{
    BrokerId, PartitionIndex, TopicId, TopicPartition,
    messages::{BrokerMetadata, MetadataRequest, PartitionMetadata, TopicMetadata},
};

/// The default of `min_insync_replicas`.
const MIN_INSYNC_REPLICAS: usize = 1;

/// One partition and its metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    pub topic: String,
    pub topic_id: TopicId,
    pub index: PartitionIndex,
    pub metadata: PartitionMetadata,
    min_insync_replicas: usize,
}

/// `topic/partition`.
impl fmt::Display for Partition {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.topic, self.index)
    }
}

impl Partition {
    pub fn id(&self) -> TopicPartition {
        TopicPartition { topic_id: self.topic_id, partition: self.index }
    }

    /// The replicas before the current move.
    pub fn origin(&self) -> Vec<BrokerId> {
        without(&self.metadata.replicas, &self.metadata.adding)
    }

    /// The replicas after the current move.
    pub fn target(&self) -> Vec<BrokerId> {
        without(&self.metadata.replicas, &self.metadata.removing)
    }

    /// Whether the user may not describe its topic, whose name is then a placeholder.
    pub fn is_hidden(&self) -> bool {
        is_hidden(&self.topic)
    }

    pub fn is_moving(&self) -> bool {
        !self.metadata.adding.is_empty() || !self.metadata.removing.is_empty()
    }

    pub fn is_leaderless(&self) -> bool {
        self.metadata.leader.is_none()
    }

    /// Whether it can only be read, because the disk of its leader has failed.
    pub fn is_read_only(&self, brokers: &[BrokerMetadata]) -> bool {
        let mut failed = brokers.iter().filter(|broker| broker.read_only);
        failed.any(|broker| self.metadata.leader == Some(broker.id))
    }

    /// Whether a replica is out of sync. Replicas that a move is still adding do not count.
    pub fn is_under_replicated(&self) -> bool {
        self.origin().iter().any(|replica| !self.metadata.isr.contains(replica))
    }

    /// In-sync replicas that a write with acks=all needs.
    pub fn min_isr(&self) -> usize {
        self.min_insync_replicas.min(self.target().len())
    }

    pub fn is_below_min_isr(&self) -> bool {
        self.metadata.isr.len() < self.min_isr()
    }

    /// The replica that should lead: the first one.
    pub fn preferred(&self) -> Option<BrokerId> {
        self.target().first().copied()
    }

    /// Whether another replica leads although the preferred one is in sync.
    pub fn is_led_by_another(&self) -> bool {
        let preferred = self.preferred();
        self.metadata.leader.is_some()
            && self.metadata.leader != preferred
            && preferred.is_some_and(|preferred| self.metadata.isr.contains(&preferred))
    }

    /// Its worst problem, for one cell of a table.
    pub fn health(&self) -> &'static str {
        if self.is_leaderless() {
            "no leader"
        } else if self.is_below_min_isr() {
            "below min ISR"
        } else if self.is_under_replicated() {
            "under-replicated"
        } else if self.is_moving() {
            "moving"
        } else {
            "ok"
        }
    }

    pub fn is_in_trouble(&self) -> bool {
        self.is_leaderless() || self.is_below_min_isr() || self.is_under_replicated()
    }
}

/// Whether this is the placeholder name of a topic that the user may not describe.
pub fn is_hidden(topic: &str) -> bool {
    topic.starts_with(MetadataRequest::HIDDEN_PREFIX)
}

fn without(all: &[BrokerId], some: &[BrokerId]) -> Vec<BrokerId> {
    all.iter().filter(|id| !some.contains(id)).copied().collect()
}

/// Every partition of these topics, in order.
pub fn partitions(topics: &[TopicMetadata]) -> Vec<Partition> {
    topics.iter().flat_map(partitions_of).collect()
}

pub fn partitions_of(topic: &TopicMetadata) -> Vec<Partition> {
    let setting = topic.settings.get("min_insync_replicas");
    let min_insync_replicas =
        setting.and_then(|text| text.parse().ok()).unwrap_or(MIN_INSYNC_REPLICAS);
    let numbered = topic.partitions.iter().zip(0..);
    let partition = |(metadata, index): (&PartitionMetadata, _)| Partition {
        topic: topic.name.clone(),
        topic_id: topic.id,
        index,
        metadata: metadata.clone(),
        min_insync_replicas,
    };
    numbered.map(partition).collect()
}

/// `1,2,3`.
pub fn ids(ids: &[BrokerId]) -> String {
    ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// `1,2,3`, and `-` for none.
pub fn ids_or_dash(some: &[BrokerId]) -> String {
    if some.is_empty() { "-".to_owned() } else { ids(some) }
}

/// The names of up to five partitions, and how many more there are.
pub fn named(partitions: &[&Partition]) -> String {
    const NAMED_MAX: usize = 5;
    let visible: Vec<_> = partitions.iter().filter(|it| !it.is_hidden()).collect();
    let mut names: Vec<String> = visible.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    if visible.len() > NAMED_MAX {
        names.push(format!("and {} more", visible.len() - NAMED_MAX));
    }
    if let hidden @ 1.. = partitions.len() - visible.len() {
        names.push(format!("{hidden} in topics that you may not describe"));
    }
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::messages::TopicSettings;

    use super::*;

    /// A topic `orders`, one partition for each `(leader, replicas, isr)`.
    fn topic(
        partitions: &[(Option<BrokerId>, &[BrokerId], &[BrokerId])],
        min_isr: &str,
    ) -> TopicMetadata {
        let partition =
            |(leader, replicas, isr): &(Option<BrokerId>, &[_], &[_])| PartitionMetadata {
                leader: *leader,
                replicas: replicas.to_vec(),
                isr: isr.to_vec(),
                ..PartitionMetadata::default()
            };
        TopicMetadata {
            name: "orders".to_owned(),
            id: TopicId([1; 16]),
            partitions: partitions.iter().map(partition).collect(),
            settings: TopicSettings::from([("min_insync_replicas".to_owned(), min_isr.to_owned())]),
        }
    }

    #[test]
    fn a_partitions_health_is_its_worst_problem() {
        let topic = topic(
            &[
                (Some(1), &[1, 2, 3], &[1, 2, 3]),
                (Some(1), &[1, 2, 3], &[1, 3]),
                (Some(1), &[1, 2, 3], &[1]),
                (None, &[1, 2, 3], &[]),
                (Some(2), &[1, 2, 3], &[1, 2, 3]),
            ],
            "2",
        );
        let partitions = partitions_of(&topic);
        let health: Vec<_> = partitions.iter().map(Partition::health).collect();
        assert_eq!(health, ["ok", "under-replicated", "below min ISR", "no leader", "ok"]);
        assert!(partitions[4].is_led_by_another() && !partitions[0].is_led_by_another());
    }

    #[test]
    fn replicas_that_a_move_adds_do_not_count_as_out_of_sync() {
        let mut topic = topic(&[(Some(1), &[1, 2, 3, 4], &[1, 2, 3])], "3");
        topic.partitions[0].adding = vec![4];
        topic.partitions[0].removing = vec![1];
        let partition = &partitions_of(&topic)[0];
        assert_eq!((partition.origin(), partition.target()), (vec![1, 2, 3], vec![2, 3, 4]));
        assert_eq!((partition.health(), partition.preferred()), ("moving", Some(2)));
        topic.partitions[0].isr = vec![1, 3];
        assert_eq!(partitions_of(&topic)[0].health(), "below min ISR");
    }

    #[test]
    fn min_isr_is_at_most_the_number_of_replicas() {
        let partition = &partitions_of(&topic(&[(Some(1), &[1], &[1])], "3"))[0];
        assert_eq!((partition.min_isr(), partition.health()), (1, "ok"));
    }

    #[test]
    fn of_many_partitions_only_some_are_named() {
        let seven: &[_] = &[(Some(1), &[1][..], &[1][..]); 7];
        let all = partitions(&[topic(seven, "1")]);
        let all: Vec<&Partition> = all.iter().collect();
        assert_eq!(named(&all[..2]), "orders/0, orders/1");
        assert!(named(&all).ends_with("orders/4, and 2 more"), "{}", named(&all));
    }
}
