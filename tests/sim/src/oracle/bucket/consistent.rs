//! B23: a consistent cut is one moment, and has each transaction as a whole or not at all. B24: after its
//! restore, a copier's group is past exactly those input records whose output is there.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_bucket::consistent::ConsistentCut;
use tidemark_protocol::{Offset, TopicPartition, ids::AUDIT_TOPIC, messages::Isolation};

use super::{
    Tiers,
    archive::{Archive, Committed},
};
use crate::{
    oracle::{Model, Verdict, require},
    sim::{core::Micros, shape::TRANSACTIONS},
};

/// Above every offset of the copiers' input.
const INPUT_END: Offset = 1 << 40;

impl Committed {
    fn is_open_at(&self, end: Offset) -> bool {
        let header = &self.header;
        let is_data = header.is_transactional() && !header.is_control();
        is_data && header.base_offset < end && self.ended_at.is_none_or(|marker| marker >= end)
    }

    /// Whether consumers get it after a restore of the cut, in which its partition has this end.
    fn is_restored(&self, cut: &ConsistentCut, end: Offset) -> bool {
        if self.is_open_at(end) {
            return cut.committing.contains(&self.header.producer_id);
        }
        self.header.base_offset < end && !self.is_aborted
    }
}

/// Where a partition ends in the cut. `None`: it was not being copied, or has been deleted before.
fn end_in(model: &Model, cut: &ConsistentCut, id: TopicPartition) -> Option<Offset> {
    match cut.topic(id.topic_id) {
        Some([]) => None,
        Some(all) => Some(all.get(id.partition as usize).map_or(0, |it| it.end)),
        None => {
            let topic = model.metadata.image.topic_by_id(id.topic_id);
            topic.filter(|it| &*it.name != AUDIT_TOPIC).map(|_| 0)
        }
    }
}

fn are_decisions_known(model: &Model) -> bool {
    model.metadata.image.topic(TRANSACTIONS).is_none_or(|topic| {
        let id = |partition| TopicPartition { topic_id: topic.id, partition };
        !(0..topic.partition_count()).any(|partition| model.may_have_lost_data(id(partition)))
    })
}

impl Tiers {
    /// Checks a cut when it is stored.
    pub fn is_one_moment(&self, model: &Model, cut: &ConsistentCut) -> Verdict {
        let known = self.archives.keys().filter_map(|id| {
            let end = end_in(model, cut, *id)?;
            Some((*id, self.known(model, *id, end)?, end))
        });
        let known: Vec<_> = known.collect();
        let around = |back: Offset| {
            known.iter().filter_map(move |(id, archive, end)| {
                let offset = end.checked_sub(back)?;
                let batch =
                    archive.from(offset).first().filter(|it| it.header.base_offset <= offset)?;
                Some((batch.appended_us, *id, offset))
            })
        };
        let (last, next) = (around(1).max(), around(0).min());
        require(last.zip(next).is_none_or(|(last, next)| last.0 <= next.0), "B23", || {
            format!("a cut has the record {last:?}, but not the earlier {next:?}")
        })?;
        if !are_decisions_known(model) {
            return Ok(());
        }
        whole_transactions(cut, &known)?;
        last.map_or(Ok(()), |(last_us, ..)| has_earlier_commits(model, cut, last_us))
    }

    /// Hides what a restore of the cut must not deliver. The archives are useless for other checks afterwards.
    pub fn rewind(&mut self, model: &Model, cut: &ConsistentCut) {
        for (id, archive) in &mut self.archives {
            let end = end_in(model, cut, *id).unwrap_or(0);
            for batch in &mut archive.batches {
                batch.is_aborted = !batch.is_restored(cut, end);
            }
        }
    }

    /// Gives the open transactions of one partition their outcomes in the cut, at which its restore ends.
    pub fn end_at_cut(&mut self, id: TopicPartition, cut: &ConsistentCut) {
        let Some((archive, position)) = self.archives.get_mut(&id).zip(cut.position(id)) else {
            return;
        };
        for batch in archive.batches.iter_mut().filter(|batch| batch.is_open_at(position.end)) {
            batch.is_aborted = !batch.is_restored(cut, position.end);
        }
    }

    /// Checks a restored offset of a group, after [`Self::rewind`].
    pub fn has_no_later_outputs(
        &self,
        model: &Model,
        (group, input, offset): (&str, TopicPartition, Offset),
    ) -> Verdict {
        let outputs = |end| model.scan.exactly_once.outputs(group, (input.partition, end));
        let done = outputs(offset).len();
        for (index, (id, at)) in outputs(INPUT_END).into_iter().enumerate() {
            let Some(archive) = self.known(model, id, at).filter(|_| !self.was_uncopied(id)) else {
                continue;
            };
            let is_there = archive.records(at..at + 1, Isolation::ReadCommitted).next().is_some();
            require(is_there == (index < done), "B24", || {
                format!(
                    "{group} is restored at {offset} of {input}; the output at {at} of {id} is there: {is_there}"
                )
            })?;
        }
        Ok(())
    }
}

fn whole_transactions(
    cut: &ConsistentCut,
    known: &[(TopicPartition, &Archive, Offset)],
) -> Verdict {
    let mut outcomes = BTreeMap::new();
    for &(id, archive, end) in known {
        let mut open = BTreeSet::new();
        for batch in &archive.batches {
            let header = &batch.header;
            if !header.is_transactional() || header.is_control() {
                continue;
            }
            open.extend(batch.is_open_at(end).then_some(header.producer_id));
            let own = (batch.is_restored(cut, end), id, header.base_offset);
            let first = *outcomes.entry((header.producer_id, header.producer_epoch)).or_insert(own);
            require(first.0 == own.0 && !(own.0 && batch.is_aborted), "B23", || {
                format!("a cut splits a transaction, or commits an aborted one: {first:?}, {own:?}")
            })?;
        }
        let listed = cut.position(id).into_iter().flat_map(|it| &it.open);
        let listed: BTreeSet<_> = listed.map(|(producer, _)| producer.producer_id).collect();
        require(listed == open, "B23", || {
            format!("a cut has the open transactions {listed:?} at {end} of {id}, and not {open:?}")
        })?;
    }
    Ok(())
}

/// A commit that was decided before the cut's last record may have caused that record.
fn has_earlier_commits(model: &Model, cut: &ConsistentCut, last_us: Micros) -> Verdict {
    let open = cut.topics.values().flatten().flat_map(|position| &position.open);
    for (producer, _) in open.filter(|(it, _)| !cut.committing.contains(&it.producer_id)) {
        let of_markers = (producer.producer_id, producer.epoch + 1);
        let decision = model.scan.coordinated.decisions.get(&of_markers);
        require(decision.is_none_or(|it| !it.commit || it.appended_us >= last_us), "B23", || {
            format!("a cut with a record of {last_us} aborts {producer:?} after {decision:?}")
        })?;
    }
    Ok(())
}
