//! Tells the replicas which brokers cannot append, so that their leaders need not wait to find out.

use tidemark_protocol::BrokerId;
use tidemark_replication::Event;

use super::{Shard, ShardContext, partition::Partition};

/// The brokers whose disks are full, which may include this one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FullBrokers {
    /// The brokers that refuse the records of users.
    pub for_records: Vec<BrokerId>,
    /// The brokers that have also used up the reserve for coordinators.
    pub for_coordinators: Vec<BrokerId>,
}

impl Shard {
    pub(super) fn set_full_brokers(&mut self, full: FullBrokers) {
        self.full_brokers = full;
        for partition in self.partitions.values_mut() {
            partition.set_full_brokers(&self.full_brokers, &mut self.context);
        }
    }
}

impl Partition {
    pub(super) fn set_full_brokers(&mut self, full: &FullBrokers, context: &mut ShardContext) {
        let brokers = if self.uses_reserve() { &full.for_coordinators } else { &full.for_records };
        self.step(Event::FullBrokers(brokers.clone()), context);
    }
}
