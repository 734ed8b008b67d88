//! B16 and B23 for each consistent cut when it is stored, and the choice to restore one.

use std::sync::Arc;

use tidemark_bucket::{consistent::ConsistentCut, layout};
use tidemark_protocol::TopicPartition;

use super::{CLUSTER_ID, Source, plans::Wanted};
use crate::{
    oracle::Verdict,
    sim::{core::Micros, world::World},
};

/// Whether a transaction had some of its commit markers at the cut, or none yet.
pub(super) fn is_during_commit(cut: &ConsistentCut) -> bool {
    !cut.committing.is_empty()
}

impl World {
    pub(super) fn audit_consistent_cut(&mut self, cut: &Arc<ConsistentCut>) -> Verdict {
        let (partitions, now_us) = (self.copied_partitions(), self.core.now_us());
        let Self { backup: Some(backup), model, core, .. } = self else { return Ok(()) };
        backup.tiers.is_one_moment(model, cut)?;
        // The archives have the later outcomes of open transactions, so those are checked by the restore.
        let is_closed = |id| cut.position(id).is_some_and(|it| it.open.is_empty());
        for id in
            partitions.into_iter().filter(|id| is_closed(*id) && !model.may_have_lost_data(*id))
        {
            let plan = backup.plan(id, &Wanted::at_cut(cut))?;
            if plan.history_ms.is_none() && backup.tiers.was_compacted(id) {
                let (offsets, entries) = (plan.state.start..plan.state.end, backup.entries(&plan)?);
                backup.tiers.has_state(
                    model,
                    (id, &offsets),
                    (&entries, &backup.store.lock().objects),
                )?;
            }
        }
        if is_during_commit(cut) {
            // Such a cut is rare, so the cluster is lost now, as far as the restore can tell.
            core.figures.happened("consistent cuts during a commit");
            backup.snapshot_us = Micros::MAX;
            backup.take_snapshot(now_us);
        }
        Ok(())
    }

    /// Makes the epilogue restore one of the source's consistent cuts, unless the history that it needs has expired.
    pub(super) fn choose_consistent_cut(&mut self, source: &Source) -> Verdict {
        let backup = self.backup.as_mut().expect("the run has a bucket");
        let Some(mut cut) = source.chains.cut_at(None).cloned() else { return Ok(()) };
        if !is_during_commit(&cut) && self.core.chance(500) {
            let (objects, dir) =
                (&backup.store.lock().objects, format!("{CLUSTER_ID}/consistent-cuts"));
            let retained: Vec<_> =
                objects.iter().filter(|(name, _)| layout::is_in(name, &dir)).collect();
            let (name, (content, _)) = *self.core.random.pick(&retained);
            cut = Arc::new(ConsistentCut::decode(name, content).expect("a broker has encoded it"));
        }
        let wanted = Wanted::at_cut(&cut);
        let catalog = source.chains.catalog(&backup.store.lock().objects).unwrap_or_default();
        for topic in catalog.topics.iter().filter(|it| !it.is_expired && cut.topic(it.id).is_some())
        {
            for partition in 0..topic.partitions {
                let id = TopicPartition { topic_id: topic.id, partition };
                if backup.plan(id, &wanted)?.history_ms.is_some() {
                    return Ok(());
                }
            }
        }
        backup.restored = wanted;
        backup.tiers.rewind(&self.model, &cut);
        self.core.figures.check("consistent restores");
        Ok(())
    }
}
