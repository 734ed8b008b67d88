//! Compares the disks and the bucket with the committed records. B3, B4: the bucket has only
//! decided records, unmodified. B5, B6: a record leaves both tiers only by a deletion. B9: a
//! deletion is not undone. B11, B12: consumers get each record once, in order, and none that was
//! aborted, also after a restore. B18: no disk drops records whose object is lost.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use bytes::Bytes;
use tidemark_broker::simulation::SimBroker;
use tidemark_bucket::{Entry, Manifest, layout};
use tidemark_controller::{BucketConfig, Image};
use tidemark_protocol::{
    NodeId, Offset, TimestampMs, TopicId, TopicPartition,
    batch::Record,
    messages::{FetchedPartition, Isolation},
};

use super::{
    archive::Archive,
    chains::{Chains, Commit, partition_of},
    delivered, expires, gaps, has_retention, stored,
    timeline::Clocks,
};
use crate::{
    oracle::{
        CommittedBatch, Model, ReplicaKey, Verdict, Violation, markers::skipped_by_kafka_consumer,
        require, violation,
    },
    sim::{bucket::store::Objects, core::Micros, figures::Figures, shape::TRANSACTIONS},
};

#[derive(Debug, Default)]
pub struct Tiers {
    pub(super) clocks: Clocks,
    pub(super) now_us: Micros,
    /// `bucket_offload_when_full`, unless it is `auto`.
    offloads_when_full: Option<bool>,
    pub(super) archives: BTreeMap<TopicPartition, Archive>,
    /// For each partition, the offset below which retention or a trim may have deleted records.
    deleted: BTreeMap<TopicPartition, Offset>,
    /// The acknowledged trims.
    pub(super) trimmed: BTreeMap<TopicPartition, Offset>,
    floors: BTreeSet<(TopicPartition, Offset)>,
    /// Partitions whose floor has risen since the world last took this list.
    pub offloading: Vec<TopicPartition>,
    /// The name of each topic, and when it existed.
    pub(super) lives: BTreeMap<TopicId, (Arc<str>, Range<Micros>)>,
    /// Topics for which copying was off at some time.
    uncopied: BTreeSet<TopicId>,
    /// The visible records of the entries that have been checked, by their object and end.
    checked: BTreeMap<(String, Offset), Vec<Record>>,
}

impl Tiers {
    pub fn new(clocks: Clocks, offloads_when_full: Option<bool>) -> Self {
        Self { clocks, offloads_when_full, ..Self::default() }
    }

    pub fn set_time(&mut self, now_us: Micros) {
        self.now_us = now_us;
    }

    pub fn deleted(&self, partition: TopicPartition) -> Offset {
        self.deleted.get(&partition).copied().unwrap_or(0)
    }

    pub fn may_delete(&mut self, partition: TopicPartition, before: Offset) {
        self.deleted.insert(partition, self.deleted(partition).max(before));
        self.archives.entry(partition).or_default().timeline.deleted(before, self.now_us);
    }

    pub fn was_uncopied(&self, partition: TopicPartition) -> bool {
        self.uncopied.contains(&partition.topic_id)
    }

    /// The committed records, if they are known up to `end` and none may have been lost.
    pub(super) fn known(
        &self,
        model: &Model,
        partition: TopicPartition,
        end: Offset,
    ) -> Option<&Archive> {
        let archive = self.archives.get(&partition);
        archive.filter(|it| it.end() >= end && !model.may_have_lost_data(partition))
    }

    pub fn was_compacted(&self, partition: TopicPartition) -> bool {
        self.archives.get(&partition).is_some_and(|archive| archive.is_compacted)
    }

    /// Adds the newly committed batches to the archives.
    pub fn archive(&mut self, model: &Model) -> Verdict {
        let coordinators = model.metadata.image.topic(TRANSACTIONS).map(|topic| topic.id);
        for CommittedBatch { partition, batch, appended_us } in &model.appends.unscanned {
            if Some(partition.topic_id) != coordinators {
                self.archives.entry(*partition).or_default().push(batch, *appended_us)?;
            }
        }
        Ok(())
    }

    /// Notes when a leader has committed and decided its records.
    pub fn date(&mut self, model: &Model, broker: &SimBroker, key: ReplicaKey) {
        let id = key.1;
        let topic =
            model.metadata.image.topic_by_id(id.topic_id).filter(|it| &*it.name != TRANSACTIONS);
        let Some(committed_log) = topic.and(model.committed_logs.get(&id)) else { return };
        let archive = self.archives.entry(id).or_default();
        archive.timeline.committed(committed_log.end(), self.now_us);
        let led = model.replicas.get(&key).and_then(|it| it.led.as_ref());
        if let Some(led) = led
            && let Some(end) = broker.readable_end(id, None, Isolation::ReadCommitted, false)
        {
            archive.timeline.decided((end, led.epoch), self.now_us);
        }
    }

    /// Checks new metadata: a floor rises only over records that the bucket has.
    pub fn follow(
        &mut self,
        image: &Image,
        (chains, is_lost): (&Chains, impl Fn(&str) -> bool),
        figures: &mut Figures,
    ) -> Verdict {
        let offloads_all = self.offloads_when_full.unwrap_or(image.founding_level().is_none());
        for (_, (_, life)) in
            self.lives.iter_mut().filter(|(id, _)| image.topic_by_id(**id).is_none())
        {
            life.end = life.end.min(self.now_us);
        }
        for topic in image.topics() {
            let new = || (Arc::clone(&topic.name), self.now_us..Micros::MAX);
            self.lives.entry(topic.id).or_insert_with(new);
            let config = BucketConfig::of(&topic.given);
            if !config.is_copied {
                self.uncopied.insert(topic.id);
            }
            for partition in 0..topic.partition_count() {
                let id = TopicPartition { topic_id: topic.id, partition };
                if topic.config.cleanup_policy.compact && &*topic.name != TRANSACTIONS {
                    self.archives.entry(id).or_default().is_compacted = true;
                }
                let floor = image.tiering(id).floor;
                if floor > 0 && self.floors.insert((id, floor)) {
                    figures.happened("offloads");
                    self.offloading.push(id);
                    require(config.is_tiered || offloads_all, "B6", || {
                        format!("{id} is offloaded, although no setting allows that")
                    })?;
                    self.check_floor((id, floor), chains, &is_lost)?;
                }
            }
        }
        Ok(())
    }

    fn check_floor(
        &self,
        (id, floor): (TopicPartition, Offset),
        chains: &Chains,
        is_lost: impl Fn(&str) -> bool,
    ) -> Verdict {
        let link = chains.newest(id);
        let end = link.map_or(0, |link| link.manifest.end);
        require(floor <= end, "B6", || format!("{id} has floor {floor}, and is copied to {end}"))?;
        let before = self.floors.range((id, 0)..(id, floor)).next_back().map_or(0, |it| it.1);
        let entries = link.map_or(&[][..], |link| &link.entries);
        let dropped = Entry::from_offset(entries, before.max(self.deleted(id))).iter();
        let lost = dropped.take_while(|it| it.end <= floor).find(|it| is_lost(&it.object));
        let lost = lost.map(|entry| &entry.object);
        require(lost.is_none(), "B18", || format!("{id} has floor {floor}, but {lost:?} is lost"))
    }

    /// Checks a replica's new local start offset, which must be a floor or the result of a
    /// deletion.
    pub fn begun(
        &mut self,
        model: &Model,
        broker: &SimBroker,
        key: ReplicaKey,
        start: Offset,
    ) -> Verdict {
        let (node, id) = key;
        let Some(topic) = model.metadata.image.topic_by_id(id.topic_id) else { return Ok(()) };
        if start <= self.deleted(id) {
            return Ok(());
        }
        if self.floors.contains(&(id, start)) {
            // Retention may have deleted records up to the same offset as the floor.
            let end = model.replicas.get(&key).map_or(start, crate::oracle::ReplicaState::end);
            let is_over = |limit| broker.read_log(id, start, end).len() as u64 >= limit;
            if !(expires(&topic.config) || topic.config.retention_bytes.is_some_and(is_over)) {
                return Ok(());
            }
        }
        self.may_delete(id, start);
        require(has_retention(&topic.config) || model.may_have_lost_data(id), "B6", || {
            format!("node {node} has dropped {id} up to {start}, which is not a floor")
        })
    }

    pub fn committed(&mut self, model: &Model, commit: &Commit, objects: &Objects) -> Verdict {
        let (id, Manifest { start, end, .. }) = (commit.partition, &commit.after.manifest);
        let tiering = model.metadata.image.tiering(id);
        require(!tiering.is_remote || *end >= tiering.floor, "B5", || {
            format!("{commit} ends below {tiering:?}")
        })?;
        self.check_start(model, commit)?;
        let timeline = &mut self.archives.entry(id).or_default().timeline;
        timeline.copied((*end, commit.after.manifest.epoch), self.now_us);
        let gaps = gaps(&commit.after.entries);
        let deleted = self.deleted(id);
        let is_deleted = gaps.last().is_none_or(|last| last.end <= deleted);
        require(is_deleted || model.may_have_lost_data(id), "B5", || {
            format!("{commit} has the gaps {gaps:?}, but only offsets below {deleted} are deleted")
        })?;
        let committed_end = model.committed_end(id);
        require(*end <= committed_end || model.may_have_lost_data(id), "B4", || {
            format!("{commit}: {committed_end} are committed")
        })?;
        let Some(archive) =
            self.archives.get(&id).filter(|_| self.known(model, id, committed_end).is_some())
        else {
            return Ok(());
        };
        let decided = archive.decided_end();
        require(*end <= decided, "B4", || format!("{commit}: {decided} are decided"))?;
        let key = |entry: &Entry| (entry.object.clone(), entry.end);
        let mut has_new = false;
        for entry in &commit.after.entries {
            if let std::collections::btree_map::Entry::Vacant(place) =
                self.checked.entry(key(entry))
            {
                let (offsets, records) =
                    (entry.base..entry.end, stored(entry, objects, &entry.aborted)?);
                if let Some(text) =
                    archive.difference((&offsets, &gaps), Isolation::ReadCommitted, &records)
                {
                    return Err(violation("B3", format!("{commit}, in {}: {text}", entry.object)));
                }
                place.insert(records);
                has_new = true;
            }
        }
        if archive.is_compacted && has_new {
            let records = commit.after.entries.iter().flat_map(|entry| &self.checked[&key(entry)]);
            if let Some(text) = archive.stale_key(&(*start..*end), records) {
                return Err(violation("B3", format!("{commit}: {text}")));
            }
        }
        Ok(())
    }

    fn check_start(&mut self, model: &Model, commit: &Commit) -> Verdict {
        let (id, before, after) = (commit.partition, &commit.before, &commit.after.manifest);
        // A new leader may have missed the last deletion, and its manifest follows its log.
        let may_fall = after.epoch > before.start_epoch || self.was_uncopied(id);
        require(after.start >= before.manifest.start || may_fall, "B9", || {
            format!("{commit} follows one that starts at {}", before.manifest.start)
        })?;
        let Some(topic) = model.metadata.image.topic_by_id(id.topic_id) else { return Ok(()) };
        if after.start > self.deleted(id)
            && let Some(archive) = self.known(model, id, after.end)
        {
            let kept: u64 =
                archive.from(after.start).iter().map(|it| it.header.batch_bytes as u64).sum();
            let is_over = topic.config.retention_bytes.is_some_and(|limit| kept >= limit);
            require(is_over || expires(&topic.config), "B5", || {
                let limit = topic.config.retention_bytes;
                format!(
                    "{commit} deletes records; it keeps {kept} bytes, and the limit is {limit:?}"
                )
            })?;
        }
        self.may_delete(id, after.start);
        Ok(())
    }

    /// Checks an attempt to write to a store that shows no manifests: a leader with offloaded records
    /// must not begin a new chain.
    pub fn refused(&self, model: &Model, chains: &Chains, node: NodeId, name: &str) -> Verdict {
        let is_first = layout::is_manifest(name) && layout::number_of(name) == Some(1);
        let Some(id) = partition_of(name).filter(|id| is_first && chains.newest(*id).is_some())
        else {
            return Ok(());
        };
        let replica = model.replicas.get(&(node, id)).filter(|it| it.led.is_some());
        let start = replica.map_or(0, |it| it.start);
        require(start <= self.deleted(id) || model.may_have_lost_data(id), "B5", || {
            format!(
                "node {node} has offloaded {id} up to {start}, and writes {name} to an empty bucket"
            )
        })
    }

    /// Checks that the bucket has every record that was committed before `point_us`.
    pub fn covers(
        &self,
        model: &Model,
        chains: &Chains,
        id: TopicPartition,
        point_us: Micros,
    ) -> Verdict {
        let Some(archive) = self.known(model, id, 0).filter(|_| !self.was_uncopied(id)) else {
            return Ok(());
        };
        let end = chains.newest(id).map_or(0, |link| link.manifest.end);
        let next_us = archive.timeline.committed_us(end);
        require(next_us.is_none_or(|at_us| at_us >= point_us), "B14", || {
            format!(
                "{id} is reported as copied until {point_us} us, but {end} of {next_us:?} is not"
            )
        })
    }

    /// Checks a log start offset that was reported to a client.
    pub fn starts_at(&self, model: &Model, id: TopicPartition, start: Offset) -> Verdict {
        let is_excused = model.may_have_lost_data(id) || model.metadata.partition(id).is_none();
        require(start <= self.deleted(id) || is_excused, "B11", || {
            format!(
                "a client is told that {id} starts at {start} or later, not {}",
                self.deleted(id)
            )
        })
    }

    /// Checks the result of a search by time.
    pub fn found(
        &self,
        model: &Model,
        id: TopicPartition,
        at_ms: TimestampMs,
        offset: Offset,
    ) -> Verdict {
        let Some(archive) = self.known(model, id, 0).filter(|it| !it.is_compacted) else {
            return Ok(());
        };
        let mut before = archive.records(self.deleted(id)..offset, Isolation::ReadUncommitted);
        let missed = before.find(|record| record.timestamp_ms >= at_ms).map(|record| record.offset);
        require(missed.is_none(), "B11", || {
            format!("a search of {id} for {at_ms} finds {offset}, not {missed:?}")
        })
    }

    /// Checks the response to a fetch, and returns the next offset to fetch.
    pub fn fetched(
        &self,
        model: &Model,
        (id, offset): (TopicPartition, Offset),
        found: &FetchedPartition,
        bytes: &Bytes,
    ) -> Result<Offset, Violation> {
        let (isolation, aborted) = match &found.stable {
            Some(stable) => (Isolation::ReadCommitted, &stable.aborted[..]),
            None => (Isolation::ReadUncommitted, &[][..]),
        };
        let listed = aborted.iter().map(|it| (it.producer_id, it.first_offset));
        let mut end = offset;
        for aborted in [aborted, &skipped_by_kafka_consumer(listed, bytes)] {
            let (records, next) = delivered(bytes, aborted, &(offset..Offset::MAX))?;
            let archive = self.known(model, id, next.max(model.committed_end(id)));
            if let Some(text) =
                archive.and_then(|it| it.difference((&(offset..next), &[]), isolation, &records))
            {
                return Err(violation(
                    "B11",
                    format!("a fetch of {id} at {offset}, {found:?}: {text}"),
                ));
            }
            end = next;
        }
        Ok(end)
    }

    /// Checks the records of a partition that was restored from `id`. Without `has_every_key`, the restore has
    /// reported that compaction may have removed some.
    pub fn restored(
        &self,
        model: &Model,
        (id, offsets): (TopicPartition, &Range<Offset>),
        (records, gaps): (&[Record], &[Range<Offset>]),
        has_every_key: bool,
    ) -> Verdict {
        let Some(archive) = self.known(model, id, offsets.end.max(model.committed_end(id))) else {
            return Ok(());
        };
        let stale = || {
            archive
                .stale_key(offsets, records.iter())
                .filter(|_| archive.is_compacted && has_every_key)
        };
        let wrong = archive.difference((offsets, gaps), Isolation::ReadCommitted, records);
        let wrong = wrong.or_else(stale);
        wrong.map_or(Ok(()), |text| Err(violation("B12", format!("{offsets:?} of {id}: {text}"))))
    }
}
