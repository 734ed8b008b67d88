//! B21: a leader knows each idempotent producer whose last batch is only in the bucket, so that it would
//! recognize a retry. The bucket has a snapshot of them, for a leader that loses its own.

use tidemark_broker::simulation::SimBroker;

use super::{Tiers, chains::Chains};
use crate::{
    oracle::{Model, ReplicaKey, Verdict, require},
    sim::figures::Figures,
};

impl Tiers {
    /// Checks a replica that has just committed records.
    pub fn check_producers(
        &self,
        model: &mut Model,
        chains: &Chains,
        (broker, key): (&SimBroker, ReplicaKey),
        figures: &mut Figures,
    ) -> Verdict {
        let (node, id) = key;
        if let Some(committed) = model.scan.partitions.get_mut(&id) {
            committed.note_superseded(|producer_id| broker.oldest_batch(id, producer_id));
        }
        let leader = model.replicas.get(&key).filter(|it| it.led.is_some());
        let (Some(leader), Some(committed)) = (leader, model.scan.partitions.get(&id)) else {
            return Ok(());
        };
        let offloaded = self.deleted(id)..leader.start;
        if offloaded.is_empty()
            || model.may_have_lost_data(id)
            || committed.end < model.committed_end(id)
        {
            return Ok(());
        }
        let Some(known) = broker.producer_ids(id) else { return Ok(()) };
        for (producer_id, producer) in &committed.producers {
            let is_transactional = committed.open.contains_key(producer_id)
                || committed.coordinators.contains_key(producer_id);
            let is_owed = !is_transactional
                && !committed.is_superseded(*producer_id)
                && committed.known_idempotent(*producer_id).is_some();
            if is_owed && offloaded.contains(&producer.last_offset) {
                figures.check("offloaded producers");
                require(known.contains(producer_id), "B21", || {
                    format!(
                        "node {node} leads {id} without producer {producer_id}, whose batch at {} \
                         is offloaded",
                        producer.last_offset
                    )
                })?;
                require(chains.snapshot_floor(id) >= leader.start, "B21", || {
                    format!("{id} is offloaded up to {}, without its producers", leader.start)
                })?;
            }
        }
        Ok(())
    }
}
