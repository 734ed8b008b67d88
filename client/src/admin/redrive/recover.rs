//! Finds the records that dead letters name, and requeues them or republishes their copies.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures_util::future::join_all;
use tidemark_protocol::{
    ErrorCode, Offset, TopicId, TopicPartition,
    messages::{ChangeQueueRecordsRequest, DescribeQueueResponse, RecordChange},
    queue::{DeadLetter, OMITTED_HEADER},
};

use super::{Redrive, RedriveError, Redriven, originals};
use crate::{Admin, ConsumedRecord, Producer, ProducerConfig, ProducerRecord, error::AdminError};

/// A record, as a letter names it.
pub(super) type Place = (TopicPartition, Offset);
type Letter = (DeadLetter, ConsumedRecord);

/// The topics that a group reads. Anyone who may write to the dead-letter topic can forge a letter, so no
/// other topic is touched.
pub(super) struct Sources<'a> {
    admin: &'a Admin,
    group: &'a str,
    described: &'a DescribeQueueResponse,
    names: BTreeMap<TopicId, Arc<str>>,
    /// The records that [`Self::identify`] has found, with their partitions.
    identified: BTreeMap<Place, TopicPartition>,
    producer: Producer,
}

/// What has become of some letters so far.
#[derive(Default)]
pub(super) struct Recovered {
    pub(super) counts: Redriven,
    /// The records whose letters need no further redrive.
    pub(super) done: BTreeSet<Place>,
}

/// The records of a partition that cannot be requeued.
struct Absent<'l> {
    deleted: Vec<&'l Letter>,
    aborted: Vec<Offset>,
}

pub(super) fn place(letter: &DeadLetter) -> Place {
    (letter.partition, letter.offset)
}

fn has_copy(ConsumedRecord { key, value, headers, .. }: &ConsumedRecord) -> bool {
    (key.is_some() || value.is_some()) && headers.iter().all(|it| it.key != OMITTED_HEADER)
}

impl Recovered {
    fn add_missing(&mut self, letter: &DeadLetter, what: &Redrive) {
        if what.forget_missing {
            self.counts.forgotten += 1;
            self.done.insert(place(letter));
        } else {
            self.counts.missing += 1;
        }
    }
}

impl<'a> Sources<'a> {
    pub(super) async fn new(
        admin: &'a Admin,
        group: &'a str,
        described: &'a DescribeQueueResponse,
    ) -> Result<Self, AdminError> {
        let ids: BTreeSet<_> =
            described.partitions.iter().map(|it| it.partition.topic_id).collect();
        let names = admin.topic_names(ids).await?;
        let producer = Producer::start(admin.cluster.clone(), ProducerConfig::default());
        Ok(Self { admin, group, described, names, identified: BTreeMap::new(), producer })
    }

    /// Looks for the records of the next letters that name an unknown topic id, by their contents.
    pub(super) async fn identify(&mut self, letters: &[Letter]) -> Result<(), RedriveError> {
        self.identified.clear();
        let mut unknown = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (letter, record) in letters {
            if self.partition_of(letter).is_none()
                && has_copy(record)
                && let Some((topic_id, name)) = self.topic_of(letter)
            {
                let ids = (letter.partition, TopicPartition { topic_id, ..letter.partition });
                unknown.entry((ids, Arc::clone(name))).or_default().insert(letter.offset, record);
            }
        }
        unknown.retain(|((_, id), _), _| self.reads(*id));
        for (((old, id), name), letters) in unknown {
            let found = Box::pin(originals::find(self.admin, &name, id.partition, letters)).await?;
            self.identified.extend(found.into_iter().map(|offset| ((old, offset), id)));
        }
        Ok(())
    }

    /// The partition that has a letter's record at the letter's offset, unless that was deleted. `None` if
    /// the offset may belong to another record, as in a topic that was created again.
    pub(super) fn partition_of(&self, letter: &DeadLetter) -> Option<TopicPartition> {
        let old = letter.partition;
        if self.names.contains_key(&old.topic_id) {
            return Some(old);
        }
        if let Some(id) = self.identified.get(&place(letter)) {
            return Some(*id);
        }
        // Each restore gives a topic a new id, and only the last one before it is known.
        let has_name = |id| self.names.get(&id).is_some_and(|name| **name == letter.topic);
        let (id, _, end) = self.described.origins.iter().find(|(id, origin, _)| {
            id.partition == old.partition && (*origin == old.topic_id || has_name(id.topic_id))
        })?;
        (letter.offset < *end).then_some(*id)
    }

    /// The topic that takes the place of a letter's topic.
    fn topic_of(&self, letter: &DeadLetter) -> Option<(TopicId, &Arc<str>)> {
        let old = letter.partition.topic_id;
        let restored = self.described.origins.iter().find(|(_, origin, _)| *origin == old);
        let by_id = self.names.get_key_value(&restored.map_or(old, |(id, ..)| id.topic_id));
        let found = by_id.or_else(|| self.names.iter().find(|(_, name)| ***name == letter.topic));
        found.map(|(id, name)| (*id, name))
    }

    /// Takes one letter for each record. After an error, `recovered` has those that were dealt with.
    pub(super) async fn recover(
        &self,
        letters: &[&Letter],
        what: &Redrive,
        recovered: &mut Recovered,
    ) -> Result<(), RedriveError> {
        let mut by_partition = BTreeMap::<_, Vec<&Letter>>::new();
        for one in letters {
            by_partition.entry(self.partition_of(&one.0)).or_default().push(one);
        }
        for (id, mut letters) in by_partition {
            // Copies are produced in the order of their records.
            letters.sort_by_key(|(letter, _)| place(letter));
            let Some(id) = id else {
                self.republish(&letters, what, recovered).await?;
                continue;
            };
            let Absent { deleted, aborted } = self.requeue(id, letters, what, recovered).await?;
            self.republish(&deleted, what, recovered).await?;
            // A record that compaction has removed may still be parked, and would block its own copy.
            let replaced = deleted.iter().filter(|(it, _)| recovered.done.contains(&place(it)));
            let offsets: Vec<_> =
                replaced.map(|(letter, _)| letter.offset).chain(aborted).collect();
            if !what.dry_run && !offsets.is_empty() && self.reads(id) {
                let group = self.group.to_owned();
                let skip = ChangeQueueRecordsRequest::new(group, id, RecordChange::Skip, offsets);
                self.admin.change_queue_records(skip).await?;
            }
        }
        Ok(())
    }

    fn reads(&self, id: TopicPartition) -> bool {
        self.described.partitions.iter().any(|it| it.partition == id)
    }

    async fn requeue<'l>(
        &self,
        id: TopicPartition,
        mut letters: Vec<&'l Letter>,
        what: &Redrive,
        recovered: &mut Recovered,
    ) -> Result<Absent<'l>, AdminError> {
        let (group, offsets) = (self.group.to_owned(), letters.iter().map(|it| it.0.offset));
        let mut request =
            ChangeQueueRecordsRequest::new(group, id, RecordChange::Requeue, offsets.collect());
        request.dry_run = what.dry_run;
        let response = match self.admin.change_queue_records(request).await {
            Err(error)
                if error.code() == Some(ErrorCode::UnknownTopicOrPartition) && !self.reads(id) =>
            {
                return Ok(Absent { deleted: letters, aborted: Vec::new() });
            }
            response => response?,
        };
        letters.retain(|(letter, _)| {
            if response.changed.binary_search(&letter.offset).is_ok() {
                recovered.counts.requeued += 1;
            } else if response.aborted.binary_search(&letter.offset).is_ok() {
                recovered.counts.aborted += 1;
            } else if super::is_deleted(&response, letter.offset) {
                return true;
            } else {
                recovered.counts.unchanged += 1;
            }
            recovered.done.insert(place(letter));
            false
        });
        Ok(Absent { deleted: letters, aborted: response.aborted })
    }

    /// Deals with the letters of deleted records.
    async fn republish(
        &self,
        letters: &[&Letter],
        what: &Redrive,
        recovered: &mut Recovered,
    ) -> Result<(), RedriveError> {
        let (mut deliveries, mut outcome) = (Vec::new(), Ok(()));
        for (letter, record) in letters {
            let ConsumedRecord { key, value, headers, .. } = record;
            let (is_copy, topic) = (has_copy(record), self.topic_of(letter));
            let Some((topic_id, name)) = topic.filter(|_| is_copy && what.republish) else {
                recovered.add_missing(letter, what);
                if is_copy && !what.forget_missing {
                    let Redriven { republishable, of_other_topics, .. } = &mut recovered.counts;
                    *if topic.is_some() { republishable } else { of_other_topics } += 1;
                }
                continue;
            };
            if what.dry_run {
                recovered.counts.republished += 1;
                recovered.done.insert(place(letter));
                continue;
            }
            let mut copy = ProducerRecord::to(Arc::clone(name));
            (copy.key, copy.value) = (key.clone(), value.clone());
            copy.headers
                .extend(headers.iter().filter(|it| !DeadLetter::is_own_header(it)).cloned());
            // A topic that was created again may have fewer partitions.
            let partition = letter.partition.partition;
            copy.partition =
                self.reads(TopicPartition { topic_id, partition }).then_some(partition);
            match self.producer.send(copy).await {
                Ok(delivery) => deliveries.push(async move { (letter, delivery.await) }),
                Err(error) => {
                    outcome = Err(error);
                    break;
                }
            }
        }
        for (letter, delivered) in join_all(deliveries).await {
            if delivered.is_ok() {
                recovered.counts.republished += 1;
                recovered.done.insert(place(letter));
            }
            outcome = outcome.and(delivered.map(drop));
        }
        Ok(outcome?)
    }
}
