//! Plans restores with the production code, but without a broker and without delay. A run can then
//! check hundreds of them, at any moment.

use std::{
    collections::BTreeSet,
    future::{Future, ready},
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use bytes::Bytes;
use tidemark_bucket::{
    Bucket, BucketError, Cut, Entry, Listed, Store,
    backup::find_unlisted,
    layout,
    restore::{self, Plan, Wanted},
};
use tidemark_controller::Topic;
use tidemark_protocol::{
    Offset, TimestampMs, TopicPartition,
    batch::{Batch, BatchHeader},
    messages::CutPosition,
};

use super::{
    Backup, CLUSTER_ID, Source,
    store::{Reply, SimStore},
};
use crate::{
    oracle::{Model, Verdict, Violation, bucket::ByTime, require, violation},
    sim::{
        core::{MS, Micros},
        world::{EPOCH_MS, World},
    },
};

/// The producers whose last batch was no marker.
#[derive(Debug, Default)]
pub(super) struct OpenTransactions(BTreeSet<i64>);

impl OpenTransactions {
    pub(super) fn follow(&mut self, batches: impl Iterator<Item = Batch>) {
        for header in batches.map(|batch| batch.header).filter(BatchHeader::is_transactional) {
            if header.is_control() {
                self.0.remove(&header.producer_id);
            } else {
                self.0.insert(header.producer_id);
            }
        }
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}

impl Backup {
    /// Plans the restore of a partition of the original cluster.
    pub(super) fn plan(
        &self,
        id: TopicPartition,
        (at_ms, cut_ms): (Option<TimestampMs>, Option<TimestampMs>),
        cut: &Cut,
    ) -> Result<Plan, Violation> {
        let mut wanted = Wanted::default();
        (wanted.at_ms, wanted.cut_ms, wanted.trims) = (at_ms, cut_ms, cut.trims(id));
        wanted.number_min = cut.manifest_number(id).unwrap_or(0);
        let empty = CutPosition::default();
        wanted.consistent =
            self.restored_cut.as_deref().map(|it| (it, it.position(id).unwrap_or(&empty)));
        let (bucket, dir) = (self.direct(), layout::partition(CLUSTER_ID, id));
        at_once(async {
            let mut plan = restore::plan(&bucket, &dir, wanted).await?;
            plan.damage.take().map_or(Ok(plan), Err)
        })
    }

    pub(super) fn entries(&self, plan: &Plan) -> Result<Vec<Entry>, Violation> {
        at_once(self.direct().entries(&plan.state))
    }

    /// Reads all of a plan's objects, whereas a broker begins at a consistent cut.
    pub(super) fn open_transactions(
        &self,
        id: TopicPartition,
        plan: &Plan,
    ) -> Result<OpenTransactions, Violation> {
        let (mut open, dir) = (OpenTransactions::default(), layout::partition(CLUSTER_ID, id));
        for entry in self.entries(plan)? {
            let object = at_once(self.direct().object(&dir, &entry))?;
            open.follow(object.batches(entry.base.max(plan.state.start), entry.end));
        }
        Ok(open)
    }

    /// B15, B16: checks a restore to a time, from the bucket as it was at `copied_us`.
    pub(super) fn check_by_time(
        &self,
        model: &Model,
        (id, at_ms): (TopicPartition, TimestampMs),
        (cut, copied_us): (&Cut, Micros),
    ) -> Result<Plan, Violation> {
        let plan = self.plan(id, (Some(at_ms), Some(at_ms)), cut)?;
        let lag_us = self.shape.lag_ms * MS;
        self.tiers.ends_in_time(model, ByTime { id, at_ms, plan: &plan, copied_us, lag_us })?;
        let (offsets, entries) = (plan.state.start..plan.state.end, self.entries(&plan)?);
        self.tiers.has_state(model, (id, &offsets), (&entries, &self.store.lock().objects))?;
        Ok(plan)
    }

    /// B29: if the catalogs and cuts since the snapshot were lost, readers would notice that they lack a topic with
    /// records. Returns whether there is such a topic.
    pub(super) fn check_lost_catalogs(&self, model: &Model) -> Result<bool, Violation> {
        let Some((objects, Source { chains, .. })) = &self.snapshot else { return Ok(false) };
        let Some(catalog) = chains.catalog(objects) else { return Ok(false) };
        let has_records = |topic: &Topic| {
            let ids = (0..topic.partition_count())
                .map(|partition| TopicPartition { topic_id: topic.id, partition });
            ids.filter_map(|id| self.chains.newest(id)).any(|it| !it.entries.is_empty())
        };
        let is_named = |topic: &Topic| catalog.topics.iter().any(|it| it.id == topic.id);
        let mut topics = model.metadata.image.topics();
        let Some(lost) = topics.find(|it| !is_named(it) && has_records(it)) else {
            return Ok(false);
        };
        let found = at_once(find_unlisted(&self.direct(), CLUSTER_ID, &catalog, chains.cut()))?;
        require(found.is_some(), "B29", || {
            format!(
                "catalog {} passes for whole, although it lacks {}",
                catalog.metadata_index, lost.name
            )
        })?;
        Ok(true)
    }

    fn direct(&self) -> Bucket {
        Bucket::new(Arc::new(Direct(self.store.clone())))
    }
}

impl World {
    pub(super) fn audit_restore(&mut self, id: TopicPartition) -> Verdict {
        let at_ms = self.draw_time(self.core.now_us());
        let backup = self.backup.as_ref().expect("the run has a bucket");
        let (cut, now_us) = (backup.chains.cut(), self.core.now_us());
        let plan = backup.check_by_time(&self.model, (id, at_ms), (cut, now_us))?;
        let name = if plan.is_approximate { "approximate restores" } else { "restores by time" };
        self.core.figures.check(name);
        backup.tiers.keeps_trims(&self.model, id, backup.plan(id, (None, None), cut)?.state.start)
    }

    /// B9: checks a trim that has just been acknowledged. The check is skipped while a node has a
    /// private store, to which it may have written the trim.
    pub(in crate::sim) fn audit_trim(&mut self, id: TopicPartition, before: Offset) -> Verdict {
        let backup = self.backup.as_mut().filter(|it| it.stray.is_none());
        let Some(backup) = backup else { return Ok(()) };
        if self.model.metadata.partition(id).is_none() {
            return Ok(());
        }
        backup.tiers.trim_acknowledged(id, before);
        let plan = backup.plan(id, (None, None), backup.chains.cut())?;
        backup.tiers.keeps_trims(&self.model, id, plan.state.start)
    }

    /// Draws a time to restore to, which is often shortly before `until_us`.
    pub(super) fn draw_time(&mut self, until_us: Micros) -> TimestampMs {
        let until_ms = until_us / MS;
        let ago_ms = *self.core.random.pick(&[2_000, 8_000, until_ms]);
        (EPOCH_MS + self.core.draw(until_ms.saturating_sub(ago_ms), until_ms)).cast_signed()
    }
}

fn at_once<T>(reading: impl Future<Output = Result<T, BucketError>>) -> Result<T, Violation> {
    let Poll::Ready(read) = pin!(reading).poll(&mut Context::from_waker(Waker::noop())) else {
        unreachable!("direct access never waits")
    };
    read.map_err(|error| violation("B7", format!("a restore would fail: {error}")))
}

/// Reads the objects as they were written, bypassing all faults of the store.
#[derive(Debug)]
struct Direct(SimStore);

impl Store for Direct {
    fn get(&self, name: String, _bytes_max: u64) -> Reply<'_, Option<Bytes>> {
        Box::pin(ready(Ok(self.0.lock().objects.get(&name).map(|(content, _)| content.clone()))))
    }

    fn list(&self, dir: String) -> Reply<'_, Vec<Listed>> {
        let state = self.0.lock();
        let below = state.below(&dir);
        let listed =
            below.map(|(name, _, (it, ms))| Listed::new(name.into(), it.len() as u64, *ms));
        Box::pin(ready(Ok(listed.collect())))
    }

    fn list_dirs(&self, dir: String) -> Reply<'_, Vec<String>> {
        Box::pin(ready(Ok(self.0.lock().dirs(&dir))))
    }

    fn create(&self, _name: String, _content: Bytes) -> Reply<'_, bool> {
        unreachable!("a plan changes nothing")
    }

    fn delete(&self, _names: Vec<String>) -> Reply<'_, ()> {
        unreachable!("a plan changes nothing")
    }
}
