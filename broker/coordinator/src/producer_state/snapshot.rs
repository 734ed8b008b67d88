//! Serializes the producer state, so that a restart need not replay the whole log. Storage writes
//! the file and adds its checksum.

use std::{
    borrow::Cow,
    collections::{BTreeMap, VecDeque},
};

use serde::{Deserialize, Serialize};
use tidemark_protocol::Offset;

use super::{AbortedTransaction, LogState, Producer, ProducerStates, next_sequence};
use crate::{
    ProducerId,
    record::{RecordError, decode_snapshot, encode},
};

/// Why a snapshot cannot be used. The state can always be replayed from the log instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    #[error("the snapshot cannot be read: {0}")]
    Bytes(#[from] RecordError),
    #[error("the snapshot is inconsistent: {0}")]
    Contradiction(&'static str),
}

#[derive(Serialize, Deserialize)]
struct Snapshot<'a> {
    next_offset: Offset,
    producers: Cow<'a, BTreeMap<ProducerId, Producer>>,
    ended: BTreeMap<Offset, Offset>,
    aborted: VecDeque<AbortedTransaction>,
}

impl ProducerStates {
    /// Encodes the state for [`ProducerStates::from_snapshot`]. After loading it, replay the log
    /// from [`ProducerStates::next_offset`].
    pub fn to_snapshot(&self) -> Vec<u8> {
        encode(&Snapshot {
            next_offset: self.log.next_offset,
            producers: Cow::Borrowed(&self.log.producers),
            ended: self.log.ended.clone(),
            aborted: self.log.aborted.clone(),
        })
    }

    /// Reads what [`ProducerStates::to_snapshot`] wrote. The bytes may be anything.
    pub fn from_snapshot(bytes: &[u8]) -> Result<Self, SnapshotError> {
        let Snapshot { next_offset, producers, ended, aborted } = decode_snapshot(bytes)?;
        let contradiction = |what| Err(SnapshotError::Contradiction(what));
        let mut log = LogState { next_offset, ended, ..LogState::default() };
        for (producer_id, producer) in producers.into_owned() {
            let is_sane = producer_id >= 0
                && producer.epoch >= 0
                && producer.last_offset < next_offset
                && producer.batches.len() <= super::BATCHES_KEPT
                && producer.transaction_start.is_none_or(|start| start <= producer.last_offset);
            let start = producer.transaction_start;
            if !is_sane || start.is_some_and(|start| log.open.contains_key(&start)) {
                return contradiction("a producer");
            }
            log.insert(producer_id, producer);
        }
        let is_sane = |first: Offset, last: Offset| first < last && last < next_offset;
        if !log.ended.iter().all(|(first, last)| is_sane(*first, *last)) {
            return contradiction("the end of a transaction");
        }
        let in_order = aborted.iter().zip(aborted.iter().skip(1));
        if !aborted.iter().all(|one| is_sane(one.first_offset, one.last_offset))
            || !{ in_order }.all(|(one, next)| one.last_offset < next.last_offset)
        {
            return contradiction("the aborted transactions");
        }
        log.aborted = aborted;
        Ok(Self { log, ..Self::new() })
    }

    /// The state from which to replay a log that starts at `offset`: the producers without
    /// transactions, as far as their remembered batches are below it.
    #[must_use]
    pub fn idempotent_below(&self, offset: Offset) -> Self {
        let mut earlier = self.below(offset);
        for id in std::mem::take(&mut earlier.log.open).into_values() {
            earlier.log.producers.remove(&id);
        }
        earlier
    }

    /// Like [`Self::idempotent_below`], with the transactions that began below `offset` and are still
    /// open. Their batches may be retried too.
    #[must_use]
    pub fn below(&self, offset: Offset) -> Self {
        let mut earlier = Self::new();
        for (&id, known) in &self.log.producers {
            let batches = known.batches.iter().copied().filter(|it| it.last_offset < offset);
            let batches: VecDeque<_> = batches.collect();
            let Some(last) = batches.back() else { continue };
            let is_idempotent = known.coordinator_epoch < 0;
            if !known.transaction_start.map_or(is_idempotent, |start| start <= last.last_offset) {
                continue;
            }
            // It has skipped sequence numbers after a barrier, which an unknown producer may do too.
            let next = known.batches.get(batches.len());
            if next.is_some_and(|next| next.first_sequence != next_sequence(last.last_sequence)) {
                continue;
            }
            // A later batch or barrier is applied again by the replay.
            let last_offset =
                if known.last_offset < offset { known.last_offset } else { last.last_offset };
            earlier.log.next_offset = earlier.log.next_offset.max(last_offset + 1);
            earlier.log.insert(id, Producer { batches, last_offset, ..*known });
        }
        earlier
    }

    /// The snapshot of a state from [`Self::below`], or `None` if that is empty. If it would
    /// exceed `bytes_max`, the producers that have been idle the longest are left out.
    pub fn into_snapshot_within(mut self, bytes_max: usize) -> Option<Vec<u8>> {
        while !self.log.producers.is_empty() {
            let snapshot = self.to_snapshot();
            if snapshot.len() <= bytes_max {
                return Some(snapshot);
            }
            let evictable = self.log.keyed.len().max(self.log.idle.len());
            if evictable == 0 {
                return None;
            }
            self.producers_max = evictable * 3 / 4;
            self.remove_surplus();
        }
        None
    }
}
