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
        &mut self,
        model: &Model,
        chains: &Chains,
        (broker, key): (&SimBroker, ReplicaKey),
        figures: &mut Figures,
    ) -> Verdict {
        let (node, id) = key;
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
            let is_owed = !is_transactional && committed.known_idempotent(*producer_id).is_some();
            // After five later batches, or one in a new epoch, it will not retry this one, even if those are lost.
            if broker.oldest_batch(id, *producer_id) > Some(producer.last_offset) {
                self.superseded.insert((id, *producer_id), producer.last_offset);
            }
            let is_superseded =
                self.superseded.get(&(id, *producer_id)) == Some(&producer.last_offset);
            if is_owed && !is_superseded && offloaded.contains(&producer.last_offset) {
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
