//! Replays the backup of one partition of the groups' log.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use tidemark_bucket::Object;
use tidemark_coordinator::{
    ProducerId, Record,
    groups::{
        SavedQueues,
        record::{Key, OffsetValue, TOPIC_EXISTS_HEADER},
    },
    record::RecordError,
};
use tidemark_protocol::{Offset, TopicId, TopicPartition};

use super::{groups::Targets, positions::Offsets};

/// The groups of that partition at some time.
#[derive(Clone, Default)]
pub(super) struct Saved {
    /// Each has its [`OffsetValue::position`], as do the pending ones.
    pub(super) offsets: Offsets,
    pub(super) queues: SavedQueues,
    /// The offsets of open transactions.
    pending: BTreeMap<(ProducerId, String, TopicPartition), OffsetValue>,
}

impl Saved {
    pub(super) fn replay(
        &mut self,
        object: &Object,
        offsets: Range<Offset>,
        targets: &Targets,
    ) -> Result<(), String> {
        for batch in object.batches(offsets.start, offsets.end) {
            for record in batch.iter_records().map_err(|error| error.to_string())? {
                let record = record.map_err(|error| error.to_string())?;
                let topic_exists = record.headers.iter().any(|it| it.key == TOPIC_EXISTS_HEADER);
                let is_deleted = |id| targets.get(&id).map(|it| it.is_deleted && !topic_exists);
                let (key, value) = (record.key.unwrap_or_default(), record.value);
                let plain = Record { key: key.to_vec(), value: value.map(|it| it.to_vec()) };
                self.apply(record.offset, &plain, is_deleted).map_err(|error| error.to_string())?;
            }
        }
        Ok(())
    }

    /// `is_deleted` is as for [`SavedQueues::replay`].
    fn apply(
        &mut self,
        at: Offset,
        record: &Record,
        is_deleted: impl Fn(TopicId) -> Option<bool>,
    ) -> Result<(), RecordError> {
        let value = || {
            let value = record.value.as_deref().map(OffsetValue::from_bytes).transpose()?;
            Ok(value.map(|it| OffsetValue { position: it.position.or(Some(at)), ..it }))
        };
        match Key::from_bytes(&record.key) {
            Ok(Key::Offset { group, topic_id, partition }) => {
                let Some(is_deleted) = is_deleted(topic_id) else { return Ok(()) };
                let (of_group, id) = (
                    self.offsets.entry(group).or_default(),
                    TopicPartition { topic_id, partition },
                );
                if let Some(value) = value()? {
                    of_group.insert(id, value);
                } else if !is_deleted {
                    of_group.remove(&id);
                }
            }
            Ok(Key::Pending { group, producer_id, topic_id, partition }) => {
                let key = (producer_id, group, TopicPartition { topic_id, partition });
                match value()?.filter(|_| is_deleted(topic_id).is_some()) {
                    Some(value) => self.pending.insert(key, value),
                    None => self.pending.remove(&key),
                };
            }
            _ => self.queues.replay(record, is_deleted)?,
        }
        Ok(())
    }

    /// Commits the transactions of these producers. As in the coordinator, the later offset in the log counts.
    pub(super) fn commit_pending(&mut self, producers: &BTreeSet<ProducerId>) {
        for ((producer_id, group, id), value) in std::mem::take(&mut self.pending) {
            if producers.contains(&producer_id) {
                let of_group = self.offsets.entry(group).or_default();
                if of_group.get(&id).is_none_or(|committed| committed.position < value.position) {
                    of_group.insert(id, value);
                }
            }
        }
    }
}
