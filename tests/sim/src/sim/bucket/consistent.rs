//! B16, B23 and B31 for each consistent cut, when it is stored and at the end, and the choice to restore one.

use std::sync::Arc;

use tidemark_bucket::{consistent::ConsistentCut, layout};
use tidemark_protocol::TopicPartition;

use super::{Backup, CLUSTER_ID, Source, plans::Wanted};
use crate::{
    oracle::{Model, Verdict, require},
    sim::{core::Micros, world::World},
};

/// Whether a transaction had some of its commit markers at the cut, or none yet.
pub(super) fn is_during_commit(cut: &ConsistentCut) -> bool {
    !cut.committing.is_empty()
}

impl Backup {
    fn retained_cuts(&self) -> Vec<Arc<ConsistentCut>> {
        let (objects, dir) = (&self.store.lock().objects, format!("{CLUSTER_ID}/consistent-cuts"));
        let retained = objects.iter().filter(|(name, _)| layout::is_in(name, &dir));
        retained
            .map(|(name, (content, _))| ConsistentCut::decode(name, content))
            .map(|cut| Arc::new(cut.expect("a broker has encoded it")))
            .collect()
    }

    /// B16, B31: a restore of the cut has these partitions as they were, or reports that their history has expired.
    fn check_cut(
        &self,
        model: &Model,
        cut: &Arc<ConsistentCut>,
        partitions: &[TopicPartition],
    ) -> Verdict {
        for &id in partitions.iter().filter(|id| !model.may_have_lost_data(**id)) {
            let Some(position) = cut.position(id) else { continue };
            let plan = self.plan(id, &Wanted::at_cut(cut))?;
            if plan.history_ms.is_some() {
                continue;
            }
            let offsets = plan.state.start..plan.state.end;
            require(offsets == (position.start..position.end), "B31", || {
                format!("{id} is restored as {offsets:?}, but its cut has {position:?}")
            })?;
            // The archives have the later outcomes of open transactions, so those are checked by the restore.
            if position.open.is_empty() && self.tiers.was_compacted(id) {
                let entries = self.entries(&plan)?;
                self.tiers.has_state(
                    model,
                    (id, &offsets),
                    (&entries, &self.store.lock().objects),
                )?;
            }
        }
        Ok(())
    }
}

impl World {
    pub(super) fn audit_consistent_cut(&mut self, cut: &Arc<ConsistentCut>) -> Verdict {
        let (partitions, now_us) = (self.copied_partitions(), self.core.now_us());
        let Self { backup: Some(backup), model, core, .. } = self else { return Ok(()) };
        backup.tiers.is_one_moment(model, cut)?;
        backup.check_cut(model, cut, &partitions)?;
        if is_during_commit(cut) {
            // Such a cut is rare, so the cluster is lost now, as far as the restore can tell.
            core.figures.happened("consistent cuts during a commit");
            backup.snapshot_us = Micros::MAX;
            backup.take_snapshot(now_us);
        }
        Ok(())
    }

    /// Trims, compaction, merges and sweeps have had their turn since the cuts were stored.
    pub(super) fn audit_retained_cuts(&mut self) -> Verdict {
        let partitions = self.copied_partitions();
        let backup = self.backup.as_ref().expect("the run has a bucket");
        for cut in backup.retained_cuts() {
            backup.check_cut(&self.model, &cut, &partitions)?;
            self.core.figures.check("retained cuts");
        }
        Ok(())
    }

    /// Makes the epilogue restore one of the source's consistent cuts, unless the history that it needs has expired.
    pub(super) fn choose_consistent_cut(&mut self, source: &Source) -> Verdict {
        let backup = self.backup.as_mut().expect("the run has a bucket");
        let Some(mut cut) = source.chains.cut_at(None).cloned() else { return Ok(()) };
        if !is_during_commit(&cut) && self.core.chance(500) {
            cut = Arc::clone(self.core.random.pick(&backup.retained_cuts()));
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
