//! What a node may do, given that it may have been replaced or have a wrong clock.

use std::sync::Arc;

use tidemark_controller::{Image, Topic};
use tidemark_protocol::{
    ErrorCode, Failure, PartitionIndex, TopicPartition, messages::NodeStatusResponse,
};

use crate::{
    Node,
    monitor::{
        peers::PeerTable,
        standing::{Knowledge, Standing},
    },
};

/// Says for which partitions retention and compaction may run now.
pub struct RetentionPermit {
    image: Arc<Image>,
    standing: Option<Standing>,
    /// `None`: no peer has confirmed the time, so only limits of size apply.
    time_ms: Option<u64>,
}

impl RetentionPermit {
    /// The time from which the ages of records count, or `None` if nothing may be deleted.
    pub fn of(&self, id: TopicPartition) -> Option<u64> {
        let standing = self.standing.as_ref()?;
        let is_confirmed = *standing == Standing::Connected
            || self.image.partition(id).is_some_and(|it| !standing.may_have_lost(it));
        is_confirmed.then_some(self.time_ms.unwrap_or(0))
    }

    /// Whether both the partition's settings and the time are confirmed.
    pub fn is_complete(&self, id: TopicPartition) -> bool {
        self.of(id).and(self.time_ms).is_some()
    }
}

impl Node {
    pub(crate) fn knowledge<'a>(&self, image: &'a Image, peers: &'a PeerTable) -> Knowledge<'a> {
        Knowledge {
            me: self.id,
            now_ms: self.clock.monotonic_ms(),
            timing: self.monitor.timing,
            image,
            applied_index: *self.assigned.borrow(),
            peers,
        }
    }

    /// Whether this node is the whole cluster.
    pub fn is_alone(&self, image: &Image) -> bool {
        !self.config.has_other_controllers() && image.brokers().all(|it| it.id == self.id)
    }

    /// Whether the active controller has this broker at one end of a network cut.
    pub(crate) fn is_cut(&self) -> bool {
        self.controller_status().is_some_and(|it| it.is_sender_cut)
            || self.monitor.evidence().cuts.involves(self.id)
    }

    /// Whether it has also chosen this broker to withdraw.
    pub(crate) fn is_excluded(&self) -> bool {
        self.controller_status().is_some_and(|it| it.is_sender_excluded)
            || self.monitor.evidence().cuts.excluded.contains(&self.id)
    }

    /// Refuses at once what would wait for a controller that has long been out of reach.
    pub fn require_connected(&self) -> Result<(), Failure> {
        if self.monitor.is_connected() {
            return Ok(());
        }
        let message = format!("broker {} is not in contact with an active controller", self.id);
        Err(Failure::new(ErrorCode::NotReady, message))
    }

    /// Refuses if another broker may lead the partition, although the local metadata says otherwise.
    pub fn require_unreplaced(
        &self,
        topic: &Topic,
        index: PartitionIndex,
        code: ErrorCode,
    ) -> Result<(), Failure> {
        if !topic.partition(index).is_some_and(|it| self.monitor.may_have_lost(it)) {
            return Ok(());
        }
        let message = format!(
            "broker {} is cut off from its cluster, so another may lead {}/{index}",
            self.id, topic.name
        );
        Err(Failure::new(code, message))
    }

    fn controller_status(&self) -> Option<NodeStatusResponse> {
        self.monitor.status_of(self.control.leader()?, self.clock.monotonic_ms())
    }

    /// The time by which anything may expire. `None`: no peer has confirmed one.
    pub(crate) fn confirmed_time_ms(&self) -> Option<u64> {
        // The times of files come from the system clock, even if it is behind.
        let own_ms = self.clock.system_ms();
        let confirmed_ms =
            self.clock.agreed_ms().or_else(|| self.is_alone(&self.image()).then_some(own_ms))?;
        confirmed_ms.min(own_ms).try_into().ok()
    }

    pub fn retention_permit(&self) -> RetentionPermit {
        let time_ms = self.confirmed_time_ms();
        let (image, evidence) = (self.image(), self.monitor.evidence());
        let standing = evidence.lease.for_deletions(self.knowledge(&image, &evidence.peers));
        RetentionPermit { image, standing, time_ms }
    }
}
