//! Chooses the replica that a partition is read from: an in-sync follower in the consumer's rack,
//! or else the leader.

use std::{sync::Arc, time::Duration};

use tidemark_protocol::{LeaderEpoch, PartitionIndex};
use tokio::time::Instant;

use crate::metadata::Metadata;

/// How long a partition is read from its leader after its follower has failed once, and many times.
const HOLD_MIN: Duration = Duration::from_secs(1);
const HOLD_MAX: Duration = Duration::from_mins(4);
const HOLD_GROWTH: u32 = 4;

/// The broker to read a partition from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Source {
    pub(super) address: Arc<str>,
    pub(super) epoch: LeaderEpoch,
    pub(super) is_follower: bool,
}

/// Keeps a partition at its leader after a follower has failed, for longer each time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Hold {
    length: Duration,
    until: Option<Instant>,
}

impl Hold {
    pub(super) fn follower_failed(&mut self) {
        self.length = (self.length * HOLD_GROWTH).clamp(HOLD_MIN, HOLD_MAX);
        self.until = Some(Instant::now() + self.length);
    }

    fn is_over(self) -> bool {
        self.until.is_none_or(|until| until <= Instant::now())
    }
}

impl Source {
    /// `None`: the partition has no leader.
    pub(super) fn choose(
        metadata: &Metadata,
        topic: &str,
        partition: PartitionIndex,
        rack: Option<&str>,
        hold: Hold,
    ) -> Option<Self> {
        let leader = metadata.leader(topic, partition)?;
        let rack = rack.filter(|_| hold.is_over());
        let follower = rack.and_then(|rack| metadata.follower_in(rack, topic, partition));
        let address = follower.cloned().unwrap_or(leader.address);
        Some(Self { address, epoch: leader.epoch, is_follower: follower.is_some() })
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::{
        BrokerId, TopicId,
        messages::{
            BrokerMetadata, MetadataResponse, PartitionMetadata, TopicMetadata, TopicSettings,
        },
    };

    use super::*;

    /// Broker 1 leads both partitions. It shares rack `a` with 2, and 3 and 4 are in rack `b`.
    fn metadata(isr: &[BrokerId]) -> Metadata {
        let broker = |(id, rack): (BrokerId, &str)| BrokerMetadata {
            id,
            host: format!("host-{id}"),
            rack: Some(rack.to_owned()),
            ..BrokerMetadata::default()
        };
        let partition = PartitionMetadata {
            leader: Some(1),
            replicas: vec![1, 2, 3, 4],
            isr: isr.to_vec(),
            ..PartitionMetadata::default()
        };
        let (name, partitions) = ("t".to_owned(), vec![partition; 2]);
        let topic = TopicMetadata {
            name,
            id: TopicId([7; 16]),
            partitions,
            settings: TopicSettings::new(),
        };
        let answer = MetadataResponse {
            cluster_id: "c".to_owned(),
            controller_id: None,
            broker_id: 1,
            metadata_index: 1,
            brokers: (1..).zip(["a", "a", "b", "b"]).map(broker).collect(),
            topics: vec![topic],
            page: None,
        };
        Metadata::default().updated(answer, &[], Instant::now())
    }

    fn chosen(isr: &[BrokerId], rack: Option<&str>, hold: Hold) -> [String; 2] {
        let source = |index| Source::choose(&metadata(isr), "t", index, rack, hold).unwrap();
        [0, 1].map(|index| source(index).address.to_string())
    }

    #[test]
    fn an_in_sync_follower_in_the_rack_is_chosen_unless_the_leader_is_there() {
        let (all, hold) = ([1, 2, 3, 4], Hold::default());
        assert_eq!(chosen(&all, Some("b"), hold), ["host-3:0", "host-4:0"]);
        assert_eq!(chosen(&[1, 2, 4], Some("b"), hold), ["host-4:0"; 2]);
        assert_eq!(chosen(&[1, 2], Some("b"), hold), ["host-1:0"; 2]);
        for rack in [Some("a"), Some("c"), None] {
            assert_eq!(chosen(&all, rack, hold), ["host-1:0"; 2]);
        }
    }

    #[test]
    fn a_follower_that_keeps_failing_is_tried_less_often() {
        let mut hold = Hold::default();
        for seconds in [1, 4, 16, 64, 240, 240] {
            hold.follower_failed();
            assert_eq!(hold.length, Duration::from_secs(seconds));
        }
        assert_eq!(chosen(&[1, 3], Some("b"), hold), ["host-1:0"; 2]);
        hold.until = Some(Instant::now());
        assert_eq!(chosen(&[1, 3], Some("b"), hold), ["host-3:0"; 2]);
    }
}
