//! Checks what a restore would produce. B9: acknowledged trims of offloaded records hold. B14: the bucket has everything
//! from before its cut. B15, B16: a restore by time has the state of that time. B17: no group skips
//! input. B25: a restore says so if the backup was far behind. B27: it has the topics of its time, or
//! says that it may not.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use tidemark_bucket::{
    Entry,
    consistent::ConsistentCut,
    restore::{Plan, Reach},
};
use tidemark_coordinator::groups::record::{Key, OffsetValue};
use tidemark_protocol::{
    Offset, TimestampMs, TopicPartition, is_internal_topic,
    messages::{Isolation, RestoreResponse},
};

use super::{Chains, Tiers, has_retention, stored};
use crate::{
    oracle::{Model, Verdict, require, violation},
    sim::{bucket::store::Objects, core::Micros},
};

/// A restore of one partition to a time.
#[derive(Clone, Copy, Debug)]
pub struct ByTime<'a> {
    pub id: TopicPartition,
    pub at_ms: TimestampMs,
    pub plan: &'a Plan,
    /// The cut that the plan extends.
    pub base: Option<&'a ConsistentCut>,
    /// The time of the bucket's state from which the plan was made.
    pub copied_us: Micros,
    pub lag_us: Micros,
}

impl Tiers {
    pub fn trim_acknowledged(&mut self, id: TopicPartition, before: Offset) {
        let trimmed = self.trimmed.entry(id).or_default();
        *trimmed = before.max(*trimmed);
    }

    /// Checks the start of the newest manifest, which leaders go by while records may be offloaded.
    pub fn keeps_trims(&self, model: &Model, id: TopicPartition, start: Offset) -> Verdict {
        let trimmed = self.lasting_trim(model, id);
        require(start >= trimmed || !model.metadata.image.tiering(id).is_remote, "B9", || {
            format!("{id} was trimmed to {trimmed}, but its backup starts at {start}")
        })
    }

    fn lasting_trim(&self, model: &Model, id: TopicPartition) -> Offset {
        let is_excused = self.was_uncopied(id)
            || model.may_have_lost_data(id)
            || model.metadata.partition(id).is_none();
        self.trimmed.get(&id).copied().filter(|_| !is_excused).unwrap_or(0)
    }

    /// Checks that the bucket has all records that were committed before a new cut.
    pub fn cut(&self, model: &Model, chains: &Chains, cut: &ConsistentCut) -> Verdict {
        let point_us = self.clocks.first_us(cut.at_ms);
        let mut existing =
            self.archives.keys().filter(|id| model.metadata.partition(**id).is_some());
        existing.try_for_each(|id| self.covers(model, chains, *id, point_us))
    }

    /// Describes the writes and trims of a partition that a restore would miss, if it used this cut
    /// and began at `start`.
    pub fn behind(
        &self,
        model: &Model,
        (id, start): (TopicPartition, Offset),
        cut_ms: TimestampMs,
    ) -> Option<String> {
        let committed_us = self.known(model, id, 0)?.timeline.last_commit_us();
        let trimmed = self.lasting_trim(model, id);
        (committed_us > self.clocks.last_us(cut_ms) || start < trimmed).then(|| {
            format!(
                "{id} was written at {committed_us} us and trimmed to {trimmed}, but the cut is at \
                 {cut_ms} and restores it from {start}"
            )
        })
    }

    /// Checks where a restore by time starts and ends.
    pub fn ends_in_time(&self, model: &Model, restore: ByTime<'_>) -> Verdict {
        let ByTime { id, at_ms, plan, base, copied_us, lag_us } = restore;
        let topic = model.metadata.image.topic_by_id(id.topic_id);
        let archive = self.known(model, id, 0).filter(|_| !self.was_uncopied(id));
        let Some((archive, topic)) = archive.zip(topic) else { return Ok(()) };
        let (timeline, start, end) = (&archive.timeline, plan.state.start, plan.state.end);
        let check = |holds: bool, problem: &str| {
            require(holds, "B15", || {
                let Plan { reach, history_ms, .. } = plan;
                let times = [end.saturating_sub(1), end].map(|it| timeline.committed_us(it));
                format!(
                    "{id} as of {at_ms} is {start}..{end}, which {problem}; the records around its \
                     end are from {times:?} us; {reach:?}, history {history_ms:?}"
                )
            })
        };
        // The pause of a cut begins a little after its time.
        let at_cut = base.and_then(|cut| cut.position(id)).map(|it| it.start..it.end);
        check(at_cut.as_ref().is_none_or(|it| it.end <= end), "ends before its cut")?;
        if plan.is_approximate {
            let is_excused = archive.is_compacted || !timeline.was_always_copied();
            return check(is_excused, "is called approximate");
        }
        let (first_us, last_us) = (self.clocks.first_us(at_ms), self.clocks.last_us(at_ms));
        let is_early = start == end || timeline.committed_us(end - 1) < Some(last_us);
        check(is_early || at_cut.as_ref().is_some_and(|it| it.end == end), "ends too late")?;
        if let (Reach::Before(complete_ms), Some(next_us)) =
            (plan.reach, timeline.committed_us(end))
        {
            check(
                next_us >= self.clocks.first_us(complete_ms),
                "lacks records from before its completion time",
            )?;
        }
        if plan.history_ms.is_some() {
            return Ok(());
        }
        // Retention in the bucket can record a deletion with a time that is earlier than the
        // manifest that shows it, so topics with retention are exempt.
        let expires = has_retention(&topic.config);
        let start_max = timeline.start_at(last_us).max(at_cut.map_or(0, |it| it.start));
        check(expires || start <= start_max, "starts too late")?;
        // Compaction may have replaced records before their upload, so compacted topics are exempt.
        let dated_end = || timeline.dated_end((first_us, copied_us), lag_us);
        check(archive.is_compacted || end >= dated_end(), "ends too early")
    }

    /// Checks the topics that a restore to `at_ms` plans.
    pub fn has_topics(
        &self,
        plan: &RestoreResponse,
        at_ms: TimestampMs,
        allowed_us: Micros,
    ) -> Verdict {
        if plan.shortfalls.iter().any(|it| it.contains("whole topics")) {
            return Ok(());
        }
        let (first_us, last_us) = (self.clocks.first_us(at_ms), self.clocks.last_us(at_ms));
        self.lives.iter().try_for_each(|(id, (name, life))| {
            let is_due = life.start + allowed_us < first_us && last_us < life.end;
            let is_planned = plan.topics.iter().any(|it| it.id == *id);
            require(is_planned || !is_due || is_internal_topic(name), "B27", || {
                format!("a restore to {at_ms} lacks topic {name} ({id}) of {life:?} us")
            })
        })
    }

    /// Checks what a restore to `at_ms` reports of a partition whose backup ends at `end`.
    pub fn admits_lack(
        &self,
        model: &Model,
        (id, end): (TopicPartition, Offset),
        (at_ms, allowed_us): (TimestampMs, Micros),
        findings: &[String],
    ) -> Verdict {
        let archive = self.known(model, id, 0).filter(|_| !self.was_uncopied(id));
        let next_us = archive.and_then(|it| it.timeline.committed_us(end));
        let is_behind = next_us.is_some_and(|us| us + allowed_us < self.clocks.first_us(at_ms));
        require(!is_behind || findings.iter().any(|it| it.contains("may lack")), "B25", || {
            format!(
                "{id} as of {at_ms} lacks {end} of {next_us:?} us, but reports only {findings:?}"
            )
        })
    }

    /// Checks that a compacted partition is restored with the last record of each key before its end.
    pub fn has_state(
        &self,
        model: &Model,
        (id, offsets): (TopicPartition, &Range<Offset>),
        (entries, objects): (&[Entry], &Objects),
    ) -> Verdict {
        // Coordinators go on writing in the epilogue, which the archives lack.
        let archive = self.known(model, id, offsets.end.max(model.committed_end(id)));
        let Some(archive) = archive.filter(|it| it.is_compacted) else { return Ok(()) };
        let mut records = Vec::new();
        for entry in entries {
            records.extend(stored(entry, objects, &entry.aborted)?);
        }
        let stale =
            archive.stale_key(offsets, records.iter().filter(|it| offsets.contains(&it.offset)));
        stale.map_or(Ok(()), |text| Err(violation("B16", format!("{offsets:?} of {id}: {text}"))))
    }

    /// The groups' committed offsets when the offsets topic had these end offsets, and the transactions of
    /// the `committing` producers had completed. `None` means that the offset was deleted.
    pub fn group_offsets(
        &self,
        model: &Model,
        ends: &[(TopicPartition, Offset)],
        committing: &BTreeSet<i64>,
    ) -> BTreeMap<(String, TopicPartition), Option<Offset>> {
        let (mut offsets, mut pending) = (BTreeMap::new(), BTreeMap::new());
        for &(id, end) in ends {
            let Some(archive) = self.known(model, id, end) else { continue };
            for record in archive.records(0..end, Isolation::ReadCommitted) {
                let value = record.value.as_ref().and_then(|it| OffsetValue::from_bytes(it).ok());
                let value = value.map(|it| (it.position.unwrap_or(record.offset), it.offset));
                match record.key.as_ref().and_then(|key| Key::from_bytes(key).ok()) {
                    Some(Key::Offset { group, topic_id, partition }) => {
                        offsets.insert((group, TopicPartition { topic_id, partition }), value);
                    }
                    Some(Key::Pending { group, producer_id, topic_id, partition }) => {
                        let of = (group, TopicPartition { topic_id, partition });
                        pending.insert((producer_id, of), value);
                    }
                    _ => {}
                }
            }
        }
        for ((producer_id, of), value) in pending {
            if value.is_some() && committing.contains(&producer_id) {
                let committed = offsets.entry(of).or_default();
                *committed = value.max(*committed);
            }
        }
        offsets.into_iter().map(|(of, value)| (of, value.map(|(_, offset)| offset))).collect()
    }

    /// Checks that the output of every input record below a group's restored offset was restored
    /// too.
    pub fn has_outputs(
        &self,
        model: &Model,
        (group, input, offset): (&str, TopicPartition, Offset),
        end_of: impl Fn(TopicPartition) -> Option<Offset>,
    ) -> Verdict {
        let outputs = model.scan.exactly_once.outputs(group, (input.partition, offset));
        let is_lost = |(id, at): &(TopicPartition, Offset)| {
            let is_excused = self.was_uncopied(*id) || model.may_have_lost_data(*id);
            !is_excused && end_of(*id).is_some_and(|end| *at >= end)
        };
        let Some((id, at)) = outputs.into_iter().find(is_lost) else { return Ok(()) };
        let text = format!(
            "{group} is restored at {offset} of {input}, but its output at {at} of {id} is not restored"
        );
        Err(violation("B17", text))
    }
}
