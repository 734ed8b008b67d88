//! The committed metadata log: records each entry when the first node delivers it, and compares all
//! other nodes with it. The properties are in `isr_cas` (S13), `metadata_matching` (S14) and `raft`
//! (S15).

use std::{collections::BTreeMap, sync::Arc};

use tidemark_controller::{Image, Partition, Record, quorum::Committed};
use tidemark_protocol::{NodeId, TopicPartition};

use super::{
    Model, Verdict, candidate_completeness, isr_cas, require, unclean_election, violation,
};
use crate::sim::figures::Figures;

/// One committed entry.
#[derive(Clone, Debug)]
pub struct Entry {
    pub term: u64,
    pub records: Vec<Record>,
}

/// All committed entries, and the images they lead to.
#[derive(Debug, Default)]
pub struct Metadata {
    pub(super) entries: Vec<Entry>,
    /// The image after each committed entry, by metadata index.
    pub(super) images: BTreeMap<u64, Arc<Image>>,
    pub image: Arc<Image>,
    /// For each node, its incarnation and the index of the next entry that it must receive.
    pub(super) delivered: BTreeMap<NodeId, (u64, u64)>,
    /// The last node and incarnation that started with damaged metadata. That process may discard
    /// its log and replay from the start.
    pub damaged: Option<(NodeId, u64)>,
}

impl Metadata {
    pub fn partition(&self, partition: TopicPartition) -> Option<&Arc<Partition>> {
        self.image.partition(partition)
    }

    /// Whether a broker is registered and not fenced.
    pub fn is_live(&self, node: NodeId) -> bool {
        self.image.broker(node).is_some_and(|broker| !broker.fenced)
    }

    /// The term of the committed entry with this index.
    pub fn term(&self, index: u64) -> Option<u64> {
        Some(self.entries.get(usize::try_from(index).ok()?)?.term)
    }

    /// The index after the last committed entry.
    pub fn end(&self) -> u64 {
        self.entries.len() as u64
    }
}

impl Model {
    /// Records and checks a committed entry that a controller delivers.
    pub fn committed(
        &mut self,
        node: NodeId,
        incarnation: u64,
        entry: &Committed,
        figures: &mut Figures,
    ) -> Verdict {
        self.metadata.check_delivered(node, incarnation, entry)?;
        if entry.index < self.metadata.end() {
            return Ok(());
        }
        let before = Arc::clone(&self.metadata.image);
        let mut image = Image::clone(&before);
        if let Err(error) = image.apply(entry.index, &entry.records) {
            return Err(violation("S13", format!("a committed entry does not apply: {error}")));
        }
        let after = Arc::new(image);
        let Committed { term, records, .. } = entry.clone();
        self.metadata.entries.push(Entry { term, records });
        self.metadata.images.insert(after.metadata_index(), Arc::clone(&after));
        self.metadata.image = Arc::clone(&after);
        let changed = isr_cas::check((&before, &after), &entry.records, &self.unclean, figures)?;
        self.levels.check((&before, &after), &self.loss, figures)?;
        super::placement::check((&before, &after), figures)?;
        super::topic_defaults::check((&before, &after), figures)?;
        figures.check("metadata entries");
        self.check_isr(&after, &changed, figures);
        self.draw_conclusions(&before, &after, entry, &changed)
    }

    fn draw_conclusions(
        &mut self,
        before: &Image,
        after: &Image,
        entry: &Committed,
        changed: &[TopicPartition],
    ) -> Verdict {
        for record in &entry.records {
            match record {
                Record::BrokerRegistered { broker_id, incarnation, .. }
                    if self.loss.is_running(*broker_id, *incarnation) =>
                {
                    let has_new_disk = self.replaced.contains(broker_id);
                    self.note_new_disk(*broker_id, before);
                    self.loss.registered(*broker_id, entry.index, after, has_new_disk)?;
                }
                Record::TopicDeleted { topic_id } => {
                    self.committed_logs.retain(|id, _| id.topic_id != *topic_id);
                }
                _ => {}
            }
        }
        for partition in changed {
            let now = after.partition(*partition);
            let joined = now.map_or(&[][..], |now| &now.isr);
            let was = before.partition(*partition).map_or(&[][..], |was| &was.isr);
            for node in joined.iter().filter(|node| !was.contains(node)) {
                // A replica that is admitted because of its progress before a crash has not really
                // caught up.
                if !self.loss.has_unreported_crash(*node) {
                    self.loss.clear_loss(*node, *partition);
                }
                if let Some(replica) = self.replicas.get_mut(&(*node, *partition)) {
                    replica.may_be_gone = false;
                }
            }
            let replicas = now.map_or(&[][..], |now| &now.replicas);
            let were = before.partition(*partition).map_or(&[][..], |was| &was.replicas);
            for node in were.iter().filter(|node| !replicas.contains(node)) {
                if let Some(replica) = self.replicas.get_mut(&(*node, *partition)) {
                    replica.may_be_gone = true;
                }
            }
            unclean_election::check(self, *partition, before)?;
            candidate_completeness::check_partition(self, *partition)?;
        }
        // A broker that is no longer fenced can be elected from now on.
        let let_in = after.eligible_brokers().filter(|broker| !before.is_eligible(broker.id));
        for broker in let_in {
            for partition in self.held_by(broker.id) {
                candidate_completeness::check_partition(self, partition)?;
            }
        }
        Ok(())
    }

    /// Called when the controller learns that a broker has a new disk. Partitions that were
    /// assigned to the broker since the replacement count as wiped too.
    fn note_new_disk(&mut self, node: NodeId, before: &Image) {
        if !self.replaced.remove(&node) {
            return;
        }
        for topic in before.topics() {
            for (assigned, partition) in topic.partitions.iter().zip(0..) {
                if assigned.replicas.contains(&node) {
                    self.wiped.insert(TopicPartition { topic_id: topic.id, partition });
                }
            }
        }
    }

    /// Checks an image that a controller has installed from its leader's snapshot.
    pub fn restored(&mut self, node: NodeId, incarnation: u64, image: &Image) -> Verdict {
        let index = image.metadata_index();
        if index == 0 {
            return Ok(());
        }
        self.metadata.delivered.insert(node, (incarnation, index));
        let known = self.metadata.images.get(&index);
        require(known.is_some_and(|known| **known == *image), "S15", || {
            format!(
                "node {node} is given a snapshot at {index} that differs from the committed one"
            )
        })
    }
}
