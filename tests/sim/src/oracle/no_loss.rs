//! S6, no loss: every record acknowledged with acks=all exists on at least one replica. This always
//! holds for topics with disk durability. With memory durability, it holds while fewer replicas
//! than the minimum ISR size have lost unflushed records.
//!
//! At acknowledgement time a stronger property must hold: every electable replica has the record.

use std::collections::BTreeMap;

use tidemark_controller::Image;
use tidemark_protocol::{NodeId, Offset, TopicPartition};

use super::{Ghost, ReplicaKey, Verdict, require};
use crate::sim::figures::Figures;

/// The acknowledged end of each partition.
#[derive(Clone, Debug, Default)]
pub struct Acknowledged {
    ends: BTreeMap<TopicPartition, Offset>,
}

impl Ghost {
    /// A produce request with acks=all was answered: everything below `end` is acknowledged.
    pub fn acknowledged(&mut self, partition: TopicPartition, end: Offset) -> Verdict {
        if self.metadata.partition(partition).is_none() {
            // The partition was deleted while the answer was in transit.
            return Ok(());
        }
        let known = self.acknowledged.ends.entry(partition).or_insert(0);
        *known = (*known).max(end);
        if self.lossy.contains(&partition) {
            return Ok(());
        }
        let committed = self.true_end(partition);
        require(committed >= end, "S6", || {
            format!("{partition} is acknowledged up to {end} and committed up to {committed}")
        })
    }

    /// Handles an in-sync set whose members have all lost their data without the controller knowing
    /// it. This happens when a partition with one replica moves and the new replica's disk is
    /// replaced just as its leader proposes it. Losing the disks of all in-sync replicas is beyond
    /// any promise.
    pub(super) fn check_isr(
        &mut self,
        image: &Image,
        changed: &[TopicPartition],
        figures: &mut Figures,
    ) {
        for partition in changed {
            let isr = image.partition(*partition).map_or(&[][..], |assigned| &assigned.isr);
            let has_lost = |id: &NodeId| {
                self.damaged.contains(&(*id, *partition))
                    || self.loss.is_unheard(*id) && self.loss.is_flagged(*id, *partition)
            };
            let is_lost = !self.keeps_a_copy && !isr.is_empty() && isr.iter().all(has_lost);
            if is_lost && self.lost.insert(*partition) {
                figures.happened("partitions whose last replica was wiped");
            }
        }
    }

    /// Checks that every acknowledged record exists somewhere.
    pub fn check_no_loss(&mut self) -> Verdict {
        let ends: Vec<_> = self.acknowledged.ends.iter().map(|(id, end)| (*id, *end)).collect();
        for (partition, end) in ends {
            let is_excused = self.lossy.contains(&partition) || self.lost.contains(&partition);
            if is_excused || self.metadata.partition(partition).is_none() {
                continue;
            }
            let holders: Vec<_> =
                self.replicas.keys().filter(|(_, id)| *id == partition).copied().collect();
            let mut best = 0;
            for key in &holders {
                self.agree(*key);
                let shadow = &self.replicas[key];
                // A replica with holes is checked record by record.
                if shadow.damaged == 0 && !self.spoiled.contains_key(key) {
                    best = best.max(shadow.agrees_to);
                }
            }
            let end = end.min(self.true_end(partition));
            let lost = (best..end).find(|offset| !self.is_held(*offset, partition, &holders));
            require(lost.is_none(), "S6", || {
                format!(
                    "{partition} is acknowledged up to {end}, and no replica has {lost:?} any more"
                )
            })?;
        }
        Ok(())
    }

    /// Whether one of these replicas has an intact copy of the committed record, or trimmed it.
    fn is_held(&self, offset: Offset, partition: TopicPartition, holders: &[ReplicaKey]) -> bool {
        let committed = self.truths.get(&partition).and_then(|truth| truth.mark(offset));
        holders.iter().any(|key| {
            let shadow = &self.replicas[key];
            offset < shadow.start
                || shadow.mark(offset).is_some()
                    && !self.spoiled.get(key).is_some_and(|spoiled| spoiled.contains(&offset))
                    && (committed.is_none() || shadow.mark(offset) == committed)
        })
    }
}
