//! Decides which offsets a member commits: only those that the program has finished with.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};

use tidemark_protocol::{Offset, PartitionIndex, TopicPartition, messages::OffsetToCommit};
use tokio::{sync::oneshot, time::Instant};

use super::{GroupConsumer, OwnedPartition, commits::Commit, to_commit};
use crate::error::GroupError;

impl GroupConsumer {
    /// Commits the positions after all records that polls have returned, and waits until the commit
    /// is confirmed.
    ///
    /// # Errors
    /// [`GroupError::CommitRefused`] if another member may have the partition by now: it will
    /// process the records again.
    pub async fn commit(&mut self) -> Result<(), GroupError> {
        // Includes offsets of background commits that are not confirmed: they may still fail.
        let offsets = self.positions(|_, owned, position| owned.committed != Some(position));
        self.send_commit(offsets).await
    }

    /// Like [`GroupConsumer::commit`], but does not wait. A failure is logged, and the next commit
    /// covers the offsets.
    pub fn commit_in_background(&mut self) {
        self.commit_below(|_, _| None);
    }

    /// Like [`Self::commit_in_background`], but stops at the `first_unfinished` record of a partition that has one.
    pub(crate) fn commit_below(
        &mut self,
        first_unfinished: impl Fn(&Arc<str>, PartitionIndex) -> Option<Offset>,
    ) {
        let mut offsets = self.positions(|_, _, _| true);
        offsets.retain(|id, one| {
            let owned = &self.owned[id];
            one.offset = first_unfinished(&owned.topic, id.partition).unwrap_or(one.offset);
            owned.asked != Some(one.offset)
        });
        let commit =
            Commit { generation: self.generation.now(), offsets: offsets.clone(), reply: None };
        // If the queue is full, the next commit covers these offsets.
        if !offsets.is_empty() && self.commits.try_send(commit).is_ok() {
            self.record_sent(&offsets, false);
        }
    }

    /// Commits these offsets, each that of the next record to read, with a text of the program's
    /// own of at most 4096 bytes.
    pub async fn commit_offsets<T: AsRef<str>>(
        &mut self,
        offsets: impl IntoIterator<Item = (T, PartitionIndex, Offset, String)>,
    ) -> Result<(), GroupError> {
        let mut wanted = BTreeMap::new();
        for (topic, partition, offset, metadata) in offsets {
            let offset = self.offset_of_owned(topic.as_ref(), partition, offset)?;
            wanted.insert(offset.partition, OffsetToCommit { metadata, ..offset });
        }
        self.send_commit(wanted).await
    }

    /// It has the id of the topic that this member reads, even if another topic has taken the name since.
    pub(crate) fn offset_of_owned(
        &self,
        topic: &str,
        partition: PartitionIndex,
        offset: Offset,
    ) -> Result<OffsetToCommit, GroupError> {
        let mut owned = self.owned.iter();
        let found = owned.find(|(id, owned)| id.partition == partition && &*owned.topic == topic);
        let (id, _) =
            found.ok_or_else(|| GroupError::NotAssigned { topic: topic.into(), partition })?;
        Ok(to_commit(*id, offset, String::new()))
    }

    /// Whether polls, rebalances and `close` commit.
    pub(super) fn commits_automatically(&self) -> bool {
        self.config.auto_commit.is_some() && !self.is_transactional.load(Ordering::Relaxed)
    }

    /// Starts a background commit if one is due.
    pub(super) fn auto_commit(&mut self) {
        let Some(every) = self.config.auto_commit.filter(|_| self.commits_automatically()) else {
            return;
        };
        if self.next_auto_commit.is_some_and(|at| at <= Instant::now()) {
            self.next_auto_commit = Some(Instant::now() + every);
            self.commit_in_background();
        }
    }

    /// The positions after the records that polls have returned, for partitions that `wanted`
    /// selects.
    pub(super) fn positions(
        &mut self,
        wanted: impl Fn(&TopicPartition, &OwnedPartition, Offset) -> bool,
    ) -> BTreeMap<TopicPartition, OffsetToCommit> {
        if self.commit_failed.swap(false, Ordering::Relaxed) {
            self.forget_committed();
        }
        let mut offsets = BTreeMap::new();
        for (id, owned) in &self.owned {
            if let Some(position) = self.consumer.position(&owned.topic, id.partition)
                && wanted(id, owned, position)
            {
                offsets.insert(*id, to_commit(*id, position, String::new()));
            }
        }
        offsets
    }

    /// The offsets after the processed records, where those are not committed yet.
    pub(super) fn processed_offsets(&self) -> BTreeMap<TopicPartition, OffsetToCommit> {
        let due = self.owned.iter().filter_map(|(id, owned)| {
            // The program may have sought back, to process records again.
            let offset = owned.processed.min(self.position(&owned.topic, id.partition)?);
            (owned.committed != Some(offset)).then(|| (*id, to_commit(*id, offset, String::new())))
        });
        due.collect()
    }

    /// Records which offsets were sent to be committed, and whether that is confirmed.
    fn record_sent(
        &mut self,
        offsets: &BTreeMap<TopicPartition, OffsetToCommit>,
        is_confirmed: bool,
    ) {
        for (id, one) in offsets {
            if let Some(owned) = self.owned.get_mut(id) {
                owned.processed = one.offset;
                owned.asked = Some(one.offset);
                owned.committed = is_confirmed.then_some(one.offset);
            }
        }
    }

    /// Commits these offsets, after all earlier commits.
    pub(super) async fn send_commit(
        &mut self,
        offsets: BTreeMap<TopicPartition, OffsetToCommit>,
    ) -> Result<(), GroupError> {
        let (reply, outcome) = oneshot::channel();
        let generation = self.generation.now();
        let commit = Commit { generation, offsets: offsets.clone(), reply: Some(reply) };
        self.commits.send(commit).await.map_err(|_closed| GroupError::Closed)?;
        self.record_sent(&offsets, false);
        let committed = outcome.await.unwrap_or(Err(GroupError::Closed));
        match committed {
            Ok(()) => self.record_sent(&offsets, true),
            Err(_) => self.forget_committed(),
        }
        committed
    }

    /// Makes the next commit send all offsets again, because it is unknown which are committed.
    fn forget_committed(&mut self) {
        for owned in self.owned.values_mut() {
            (owned.asked, owned.committed) = (None, None);
        }
    }
}
