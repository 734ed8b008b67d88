//! S6, no loss: every record acknowledged with acks=all exists on at least one replica. This always
//! holds for topics with disk durability. With memory durability, it holds while fewer replicas
//! than the minimum ISR size have lost unflushed records.
//!
//! At acknowledgement time a stronger property must hold: every electable replica has the record.

use std::collections::BTreeMap;

use tidemark_controller::Image;
use tidemark_protocol::{NodeId, Offset, TopicPartition};

use super::{Model, ReplicaKey, Verdict, require};
use crate::sim::figures::Figures;

/// The acknowledged end of each partition.
#[derive(Clone, Debug, Default)]
pub struct Acknowledged {
    ends: BTreeMap<TopicPartition, Offset>,
}

impl Model {
    /// Records that a produce request with acks=all was acknowledged up to `end`.
    pub fn acknowledged(&mut self, partition: TopicPartition, end: Offset) -> Verdict {
        if self.metadata.partition(partition).is_none() {
            // The partition was deleted while the response was in transit.
            return Ok(());
        }
        let known = self.acknowledged.ends.entry(partition).or_insert(0);
        *known = (*known).max(end);
        if self.lossy.contains(&partition) {
            return Ok(());
        }
        let committed = self.committed_end(partition);
        require(committed >= end, "S6", || {
            format!("{partition} is acknowledged up to {end} and committed up to {committed}")
        })
    }

    /// Detects an ISR whose members have all lost their data without the controller knowing it.
    /// This happens when a partition with one replica is reassigned, and the new replica's disk is
    /// replaced just as its leader proposes it. No guarantee covers the loss of all in-sync disks.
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
                    || self.loss.has_unreported_crash(*id) && self.loss.is_flagged(*id, *partition)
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
                let replica = &self.replicas[key];
                // A replica with holes is checked record by record.
                if replica.damaged == 0 && !self.corrupt_ranges.contains_key(key) {
                    best = best.max(replica.agrees_to);
                }
            }
            let end = end.min(self.committed_end(partition));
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
        let committed = self
            .committed_logs
            .get(&partition)
            .and_then(|committed_log| committed_log.mark(offset));
        holders.iter().any(|key| {
            let replica = &self.replicas[key];
            offset < replica.start
                || replica.mark(offset).is_some()
                    && !self
                        .corrupt_ranges
                        .get(key)
                        .is_some_and(|corrupt_ranges| corrupt_ranges.contains(&offset))
                    && (committed.is_none() || replica.mark(offset) == committed)
        })
    }
}
