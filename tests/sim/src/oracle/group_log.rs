//! S18 and S22, transactional offsets: all offsets in a transaction share its outcome. Of two
//! records for the same offset key, the later one in the log wins, regardless of which transaction
//! ends first. A deletion counts as such a record.
//!
//! Replays a group coordinator's log in order, with no other knowledge of groups.

use std::collections::BTreeMap;

use tidemark_coordinator::{
    Record,
    groups::record::{Key, OffsetValue, ProducerFence, is_of_streams_group},
};
use tidemark_protocol::{Offset, TopicPartition};

use super::{
    Violation, exactly_once::Copied, group_fencing::OfGroup, require, scan::Coordinated,
    scan::Epoch, violation,
};

/// The position of a record, and the coordinators' decisions against which it is checked.
pub(super) struct RecordContext<'a> {
    pub(super) partition: TopicPartition,
    pub(super) at: Offset,
    pub(super) coordinated: &'a Coordinated,
}

/// The effect of a record.
#[derive(Debug)]
pub(super) enum Effect {
    Settled(Settled),
    /// A transaction has ended. `epoch` is the epoch of its markers.
    Ended {
        epoch: Epoch,
        commit: bool,
        coordinator_epoch: i32,
    },
}

/// An offset that a transaction committed.
#[derive(Clone, Debug)]
pub(super) struct Settled {
    pub(super) of: OfGroup,
    /// The producer, with the transaction's epoch.
    pub(super) producer: Epoch,
    pub(super) offset: Offset,
}

/// An offset commit in an open transaction.
#[derive(Clone, Copy, Debug)]
struct Pending {
    /// The position of the commit's record in the log.
    at: Offset,
    offset: Offset,
}

/// Pending offsets that were just removed, by the end of their transaction or by a deletion.
#[derive(Debug, Default)]
struct Leaving {
    producer_id: i64,
    offsets: Vec<(OfGroup, Pending, bool)>,
}

/// One partition of the offsets topic.
#[derive(Debug, Default)]
pub(super) struct GroupLog {
    /// The position of the latest record for each group and partition.
    last: BTreeMap<OfGroup, Offset>,
    pending: BTreeMap<(i64, OfGroup), Pending>,
    fences: BTreeMap<i64, ProducerFence>,
    leaving: Leaving,
}

impl GroupLog {
    /// Whether a transaction is open or has pending offsets.
    pub(super) fn is_open(&self) -> bool {
        let is_open = self.fences.values().any(|fence| fence.is_open);
        is_open || !self.pending.is_empty()
    }

    /// Processes the next record of the log.
    pub(super) fn take(
        &mut self,
        context: &RecordContext<'_>,
        record: &Record,
    ) -> Result<Option<Effect>, Violation> {
        let broken = |error: &dyn std::fmt::Display| {
            violation("S22", format!("{} at {}: {error}", context.partition, context.at))
        };
        if record.is_opening() {
            return Ok(None);
        }
        if is_of_streams_group(record) {
            self.leaving.offsets.clear();
            return Ok(None);
        }
        let key = Key::from_bytes(&record.key).map_err(|error| broken(&error))?;
        let value = record.value.as_deref();
        match key {
            Key::Offset { group, topic_id, partition } => {
                let of = (group, TopicPartition { topic_id, partition });
                let value = value.map(OffsetValue::from_bytes).transpose();
                self.offset(context, of, value.map_err(|error| broken(&error))?.as_ref())
            }
            Key::Pending { group, producer_id, topic_id, partition } => {
                let of = (group, TopicPartition { topic_id, partition });
                let value = value.map(OffsetValue::from_bytes).transpose();
                self.pending(context, producer_id, of, value.map_err(|error| broken(&error))?)?;
                Ok(None)
            }
            Key::Producer { producer_id } => {
                let value = value.map(ProducerFence::from_bytes).transpose();
                let leaving = std::mem::take(&mut self.leaving);
                let fence = value.map_err(|error| broken(&error))?;
                self.producer(context, producer_id, fence, &leaving)
            }
            _ => {
                self.leaving.offsets.clear();
                Ok(None)
            }
        }
    }

    fn offset(
        &mut self,
        context: &RecordContext<'_>,
        of: OfGroup,
        value: Option<&OffsetValue>,
    ) -> Result<Option<Effect>, Violation> {
        let at = context.at;
        let said = value.and_then(|value| Some((value.position?, value.offset)));
        let Some((position, offset)) = said else {
            self.leaving.offsets.clear();
            self.last.insert(of, at);
            return Ok(None);
        };
        let producer_id = self.leaving.producer_id;
        let is_it = |(whose, pending, _): &&mut (OfGroup, Pending, bool)| {
            *whose == of && pending.at == position && pending.offset == offset
        };
        let found = self.leaving.offsets.iter_mut().find(is_it);
        let whence = || format!("{of:?} is {offset} at {at}, from {position}");
        let found = found.ok_or_else(|| {
            violation("S18", format!("{}, but no transaction has that offset", whence()))
        })?;
        found.2 = true;
        let last = self.last.get(&of).copied();
        require(last.is_none_or(|last| last < position), "S22", || {
            format!("{}, and overwrites the later record at {last:?}", whence())
        })?;
        self.last.insert(of.clone(), position);
        let epoch = self.fences.get(&producer_id).map_or(-1, |fence| fence.epoch);
        Ok(Some(Effect::Settled(Settled { of, producer: (producer_id, epoch), offset })))
    }

    fn pending(
        &mut self,
        context: &RecordContext<'_>,
        producer_id: i64,
        of: OfGroup,
        value: Option<OffsetValue>,
    ) -> Result<(), Violation> {
        let Some(value) = value else {
            if self.leaving.producer_id != producer_id {
                self.leaving = Leaving { producer_id, offsets: Vec::new() };
            }
            if let Some(pending) = self.pending.remove(&(producer_id, of.clone())) {
                self.leaving.offsets.push((of, pending, false));
            }
            return Ok(());
        };
        self.leaving.offsets.clear();
        let fence = self.fences.get(&producer_id);
        require(fence.is_some_and(|fence| fence.is_open), "S18", || {
            format!("{of:?} at {} is in no open transaction: {fence:?}", context.at)
        })?;
        let pending = Pending { at: context.at, offset: value.offset };
        self.pending.insert((producer_id, of), pending);
        Ok(())
    }

    fn producer(
        &mut self,
        context: &RecordContext<'_>,
        producer_id: i64,
        fence: Option<ProducerFence>,
        leaving: &Leaving,
    ) -> Result<Option<Effect>, Violation> {
        let Some(fence) = fence else {
            self.fences.remove(&producer_id);
            return Ok(None);
        };
        let (partition, at) = (context.partition, context.at);
        let before = self.fences.insert(producer_id, fence);
        let epoch = (producer_id, fence.epoch);
        require(before.is_none_or(|it| it.epoch <= fence.epoch), "S17", || {
            format!("{partition}: {fence:?} of {producer_id} at {at}, behind {before:?}")
        })?;
        require(
            before.is_none_or(|it| it.coordinator_epoch <= fence.coordinator_epoch),
            "S17",
            || format!("{partition}: a replaced coordinator has ended {epoch:?} at {at}"),
        )?;
        if fence.is_open {
            let is_known = context.coordinated.joined.contains(&(epoch, partition));
            require(is_known, "S19", || {
                format!(
                    "{partition}: {epoch:?} has begun at {at} without its coordinator's knowledge"
                )
            })?;
            return Ok(None);
        }
        let is_again = before.is_some_and(|it| it.epoch == fence.epoch && !it.is_open);
        require(!is_again, "S18", || format!("{partition}: a second end of {epoch:?} at {at}"))?;
        let decision = context.coordinated.decisions.get(&epoch);
        let commit = decision.filter(|it| it.partitions.contains(&partition)).map(|it| it.commit);
        let commit = commit.ok_or_else(|| {
            violation("S18", format!("{partition}: {epoch:?} ends at {at}; decided: {decision:?}"))
        })?;
        if leaving.producer_id == producer_id {
            for (of, pending, is_settled) in &leaving.offsets {
                self.check_outcome(of, *pending, *is_settled, commit)?;
            }
        }
        let left = self.pending.keys().find(|(id, _)| *id == producer_id);
        require(left.is_none(), "S18", || {
            format!("{partition}: {epoch:?} has ended at {at} without {left:?}")
        })?;
        let coordinator_epoch = fence.coordinator_epoch;
        Ok(Some(Effect::Ended { epoch, commit, coordinator_epoch }))
    }

    /// An offset may take effect only if its transaction committed. In the copiers' groups it then
    /// must take effect, because only they commit or delete their offsets. In other groups it
    /// may have been deleted just before, which leaves no record if the partition had no other
    /// offset.
    fn check_outcome(
        &self,
        of: &OfGroup,
        pending: Pending,
        is_settled: bool,
        commit: bool,
    ) -> Result<(), Violation> {
        let is_due = commit && Copied::pair_of(&of.0).is_some();
        let holds = if is_settled { commit } else { !is_due };
        require(holds, "S18", || {
            let last = self.last.get(of);
            format!(
                "{of:?}: {pending:?} took effect: {is_settled}; committed: {commit}; last record: {last:?}"
            )
        })
    }
}
