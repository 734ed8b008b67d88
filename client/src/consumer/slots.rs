//! The assigned partitions, their positions, and the sessions that read them.
//!
//! Plain state without I/O. A slot's version changes whenever its prefetched data is invalidated.

use std::{collections::HashMap, sync::Arc};

use tidemark_protocol::{Offset, PartitionIndex, TopicId};

use super::{session::SessionId, source::Hold};
use crate::partitions::OffsetSpec;

/// One assigned partition.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct Slot {
    pub(super) topic: Arc<str>,
    pub(super) partition: PartitionIndex,
    /// If set, only the topic with this id may be read, and a group removes the partition when that
    /// topic is deleted. `None`: any topic with the name.
    pub(super) topic_id: Option<TopicId>,
    /// Offset of the next record to return.
    pub(super) position: Offset,
    /// The topic that the position belongs to, once it is being read. A topic created later with
    /// the same name has other records.
    pub(super) position_of: Option<TopicId>,
    /// Offset after the data that has arrived: a new session continues here without a gap.
    pub(super) received: Offset,
    /// As last reported; `None` before the first answer.
    pub(super) high_watermark: Option<Offset>,
    pub(super) paused: bool,
    /// Reading it has failed, and no data has arrived since.
    pub(super) failing: bool,
    /// The position is out of range: where to continue. Looked up before the partition is read
    /// again.
    pub(super) reset: Option<OffsetSpec>,
    /// The session that reads it; `None`: it needs one.
    pub(super) reader: Option<SessionId>,
    /// Whether that session's broker is a follower of the partition.
    pub(super) reads_follower: bool,
    pub(super) hold: Hold,
    /// Version of the data read ahead.
    pub(super) version: u64,
    /// Whether the slot is in use.
    assigned: bool,
}

/// The assignment. A slot's index is stable while its partition is assigned.
#[derive(Debug, Default)]
pub(super) struct Slots {
    all: Vec<Slot>,
    by_name: HashMap<Arc<str>, HashMap<PartitionIndex, usize>>,
}

impl Slots {
    /// A later entry for the same partition replaces the earlier one.
    pub(super) fn new(assigned: Vec<(Arc<str>, PartitionIndex, Offset)>) -> Self {
        let mut slots = Self::default();
        for (topic, partition, position) in assigned {
            match slots.find(&topic, partition) {
                Some(at) => slots.all[at].position = position,
                None => {
                    slots.add(topic, partition, position);
                }
            }
        }
        slots
    }

    /// Adds a partition that is not assigned yet, and returns its slot's index.
    pub(super) fn add(
        &mut self,
        topic: Arc<str>,
        partition: PartitionIndex,
        position: Offset,
    ) -> usize {
        let free = self.all.iter().position(|slot| !slot.assigned);
        let at = free.unwrap_or(self.all.len());
        let before = self.by_name.entry(topic.clone()).or_default().insert(partition, at);
        assert!(before.is_none(), "{topic}/{partition} is assigned twice");
        let slot = Slot {
            topic,
            partition,
            topic_id: None,
            position,
            position_of: None,
            received: position,
            high_watermark: None,
            paused: false,
            failing: false,
            reset: None,
            reader: None,
            reads_follower: false,
            hold: Hold::default(),
            // Invalidates the data read ahead for the slot's previous partition.
            version: free.map_or(0, |at| self.all[at].version + 1),
            assigned: true,
        };
        match self.all.get_mut(at) {
            Some(free) => *free = slot,
            None => self.all.push(slot),
        }
        at
    }

    /// Removes a partition, and returns the session that reads it.
    pub(super) fn remove(&mut self, at: usize) -> Option<SessionId> {
        let slot = &mut self.all[at];
        let reader = slot.reader;
        slot.detach();
        slot.assigned = false;
        if let Some(of_topic) = self.by_name.get_mut(&slot.topic) {
            of_topic.remove(&slot.partition);
            if of_topic.is_empty() {
                self.by_name.remove(&slot.topic);
            }
        }
        reader
    }

    pub(super) fn find(&self, topic: &str, partition: PartitionIndex) -> Option<usize> {
        self.by_name.get(topic)?.get(&partition).copied()
    }

    pub(super) fn get(&self, at: usize) -> &Slot {
        &self.all[at]
    }

    pub(super) fn get_mut(&mut self, at: usize) -> &mut Slot {
        &mut self.all[at]
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Slot> {
        self.all.iter().filter(|slot| slot.assigned)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// The slots that need a session.
    pub(super) fn unread(&self) -> Vec<usize> {
        let wanted = |slot: &Slot| slot.assigned && slot.reader.is_none() && !slot.paused;
        (0..self.all.len()).filter(|at| wanted(&self.all[*at])).collect()
    }

    /// Detaches all slots of a session that has ended. The next session starts at their positions.
    pub(super) fn detach_all(&mut self, reader: SessionId) {
        for slot in self.all.iter_mut().filter(|slot| slot.reader == Some(reader)) {
            slot.detach();
        }
    }

    /// The slots that a session reads.
    pub(super) fn of(&self, reader: SessionId) -> impl Iterator<Item = usize> {
        (0..self.all.len()).filter(move |at| self.all[*at].reader == Some(reader))
    }
}

impl Slot {
    /// Whether the slot may read the topic with this id.
    pub(super) fn is_of(&self, topic: TopicId) -> bool {
        self.topic_id.is_none_or(|meant| meant == topic)
    }

    /// Removes the slot from its session and invalidates the data read ahead.
    pub(super) fn detach(&mut self) {
        self.reader = None;
        self.version += 1;
    }
}
