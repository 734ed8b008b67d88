//! A fault that kills the leader of a compacted partition during a transaction, and keeps it down
//! until the other replicas may have removed the transaction's marker. The next leader has never
//! had a fetch from it, and so retains nothing for it.

use tidemark_protocol::TopicPartition;

use super::{
    core::{Event, FaultStep, SECOND},
    node::Node,
    shape::COPIES,
    world::World,
};

impl World {
    pub(super) fn miss_marker(&mut self) {
        let copies = self.model.metadata.image.topic(COPIES);
        let Some(topic) = copies.filter(|topic| topic.config.cleanup_policy.compact) else {
            return;
        };
        let mut ids = (0..topic.partition_count())
            .map(|partition| TopicPartition { topic_id: topic.id, partition });
        let open = ids.find(|id| self.model.scan.has_open_transaction(*id));
        let leader = open.and_then(|id| self.model.metadata.partition(id)?.leader);
        if let Some(node) = leader
            && self.has_random_faults()
            && self.nodes.values().all(Node::is_up)
            && self.core.chance(200)
        {
            self.core.figures.fault("leader killed before a marker");
            self.crash(node);
            let away_us = self.core.draw(8 * SECOND, 16 * SECOND);
            self.core.after(away_us, Event::FaultStep(FaultStep::Start { node }));
        }
    }
}
