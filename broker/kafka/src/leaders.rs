//! Adds the current leader to "not leader" errors, which saves the client a metadata request
//! (KIP-951).

use std::collections::BTreeSet;

use tidemark_protocol::{
    BrokerId, TopicPartition, kafka::fetch::Endpoint, messages::MetadataRequest,
};
use tidemark_service::Guarded;

use crate::metadata::number;

/// Collects the leaders that one response names.
pub(super) struct Leaders<'a> {
    broker: &'a Guarded,
    named: BTreeSet<BrokerId>,
}

impl<'a> Leaders<'a> {
    pub(super) fn new(broker: &'a Guarded) -> Self {
        Self { broker, named: BTreeSet::new() }
    }

    /// The leader of a partition and its epoch, as far as this broker knows.
    pub(super) fn of(&mut self, partition: TopicPartition) -> Option<(i32, i32)> {
        let image = self.broker.image();
        let partition = image.partition(partition)?;
        let leader = partition.leader?;
        self.named.insert(leader);
        Some((number(Some(leader)), i32::try_from(partition.leader_epoch).ok()?))
    }

    /// Where the clients find those leaders.
    pub(super) fn endpoints(&self) -> Vec<Endpoint> {
        if self.named.is_empty() {
            return Vec::new();
        }
        let brokers =
            tidemark_service::metadata::metadata(self.broker, &MetadataRequest::NO_TOPICS).brokers;
        let named = brokers.into_iter().filter(|broker| self.named.contains(&broker.id));
        let endpoints = named.map(|broker| Endpoint {
            id: number(Some(broker.id)),
            host: broker.host,
            port: broker.port,
            rack: broker.rack,
        });
        endpoints.collect()
    }
}
