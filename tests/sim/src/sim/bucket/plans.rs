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
    Bucket, BucketError, Entry, Listed, Store,
    consistent::ConsistentCut,
    layout,
    restore::{self, End, Plan, Start},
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

/// A state of the original cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct Wanted {
    /// It has the log starts and the progress of groups.
    pub(super) cut: Option<Arc<ConsistentCut>>,
    pub(super) end: End,
    /// Without a cut, the time of those.
    pub(super) start_ms: Option<TimestampMs>,
}

impl Wanted {
    pub(super) fn at_cut(cut: &Arc<ConsistentCut>) -> Self {
        Self { cut: Some(Arc::clone(cut)), end: End::Cut, start_ms: None }
    }

    /// As of a time, from a backup without a cut.
    pub(super) fn at_time(at_ms: TimestampMs) -> Self {
        Self { cut: None, end: End::Time(at_ms), start_ms: Some(at_ms) }
    }

    pub(super) fn at_ms(&self) -> Option<TimestampMs> {
        if let End::Time(at_ms) = self.end { Some(at_ms) } else { None }
    }

    pub(super) fn position(&self, id: TopicPartition) -> Option<&CutPosition> {
        self.cut.as_ref()?.position(id)
    }
}

impl Backup {
    /// Plans the restore of a partition of the original cluster.
    pub(super) fn plan(&self, id: TopicPartition, state: &Wanted) -> Result<Plan, Violation> {
        let start = match (&state.cut, state.start_ms) {
            (Some(cut), _) => Start::Cut(cut, cut.position(id)),
            (None, Some(at_ms)) => Start::Time { at_ms, trims: &[] },
            (None, None) => Start::Newest,
        };
        let number_min = state.position(id).map_or(0, |it| it.manifest);
        let wanted = restore::Wanted { start, end: state.end, number_min };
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
        id: TopicPartition,
        state: &Wanted,
        copied_us: Micros,
    ) -> Result<Plan, Violation> {
        let (plan, at_ms) = (self.plan(id, state)?, state.at_ms().expect("a time is wanted"));
        let (base, lag_us) = (state.cut.as_deref(), self.shape.lag_ms * MS);
        self.tiers
            .ends_in_time(model, ByTime { id, at_ms, plan: &plan, base, copied_us, lag_us })?;
        // The archives have the later outcomes of the transactions that a cut ends.
        let has_open = state.position(id).is_some_and(|it| !it.open.is_empty());
        if !(plan.is_at_cut && (has_open || plan.history_ms.is_some())) {
            let (offsets, entries) = (plan.state.start..plan.state.end, self.entries(&plan)?);
            self.tiers.has_state(model, (id, &offsets), (&entries, &self.store.lock().objects))?;
        }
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
        let index = catalog.metadata_index;
        let cut = chains.cut_at(None).map(|cut| ConsistentCut::clone(cut));
        let older = tidemark_bucket::backup::Backup { catalog, cut, ..Default::default() };
        let found = at_once(older.find_uncataloged(&self.direct(), CLUSTER_ID))?;
        require(found.iter().any(|it| it.topic.id == lost.id && it.is_missing), "B29", || {
            format!("catalog {index} passes for whole, although it lacks {}", lost.name)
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
        // Backups of earlier releases have no cut.
        let cut = backup.chains.cut_at(Some(at_ms)).filter(|_| at_ms % 3 != 0).cloned();
        let state = Wanted { cut, ..Wanted::at_time(at_ms) };
        let plan = backup.check_by_time(&self.model, id, &state, self.core.now_us())?;
        let name = if plan.is_approximate { "approximate restores" } else { "restores by time" };
        self.core.figures.check(name);
        backup.tiers.keeps_trims(&self.model, id, backup.plan(id, &Wanted::default())?.state.start)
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
        let plan = backup.plan(id, &Wanted::default())?;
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
