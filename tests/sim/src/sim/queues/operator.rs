//! What an operator does to queues while they work, and the faults that are aimed at them.

use tidemark_controller::{Command, DeleteTopic};
use tidemark_protocol::{
    ErrorCode, NodeId, Offset, TopicPartition,
    messages::{
        ChangeQueueRecordsRequest, CoordinatorKind, DeleteRecordsPartition, DeleteRecordsRequest,
        ElectLeadersRequest, Election, FindCoordinatorRequest, MarkRedrivenRequest, OffsetSet,
        RecordChange, RecordState, SeekGroupRequest, SeekTarget,
    },
};

use super::{
    Run, audit,
    history::Change,
    setup::{self, DEAD_LETTERS, JOBS, KEYED, LOCKS_MAX, ORDERED, PLAIN, QUEUES, TRIMMED},
};
use crate::{
    oracle::require,
    sim::{
        core::{Event, FaultStep, MS, Micros, SECOND},
        heal::RunError,
        mirroring::{
            calls::{NamedPartition, TIMEOUT_MS, at_coordinator, submit},
            pair::Side,
        },
        trace::Who,
    },
};

/// How long after its timeout a request may still take effect.
const IN_DOUBT_US: Micros = 20 * SECOND;

#[derive(Default)]
pub(super) struct Operator {
    has_deleted_letters: bool,
    /// The letters that it has tried to mark as redriven, and those for which that was confirmed.
    tried_marks: OffsetSet,
    confirmed_marks: OffsetSet,
}

impl Run<'_> {
    /// Performs one random operation or fault. Its requests may fail.
    pub(super) fn operate(&mut self) -> Result<(), RunError> {
        let (group, target) = *self.pair.core.random.pick(&QUEUES);
        let Some((id, leader)) = self.locate(target) else { return Ok(()) };
        let choice = self.pair.core.draw(0, 17);
        self.pair
            .core
            .note(Who::World, "operator", [choice, leader.into()], || format!("{target:?}"));
        match choice {
            0..=2 => self.depose(id, leader),
            3..=5 => self.lose_responses(group, leader),
            6 => self.reset(),
            7 | 8 => self.trim(),
            9 => self.redrive(),
            10 => self.redrive().and_then(|()| self.clear_kept()),
            11 | 12 => self.unpark(),
            13 if !self.operator.has_deleted_letters => {
                self.pair.core.figures.fault("dead-letter topic deleted");
                self.operator.has_deleted_letters = true;
                let delete = Command::DeleteTopic(DeleteTopic::by_name(DEAD_LETTERS));
                submit(self.pair, &delete, ErrorCode::UnknownTopicOrPartition)
            }
            13 | 14 => self.restore_letters(),
            15 => self.end_delay(),
            16 => self.mark_letters(),
            _ => {
                let described = audit::describe(self.pair, group, target)?;
                let is_within =
                    described.as_ref().map_or(true, |it| it.records.acquired <= LOCKS_MAX);
                require(is_within, "Q12", || format!("too many locks: {described:?}"))
                    .map_err(RunError::Safety)
            }
        }
    }

    pub(super) fn restore_letters(&mut self) -> Result<(), RunError> {
        self.operator.has_deleted_letters = false;
        setup::create_topic(self.pair, DEAD_LETTERS)
    }

    pub(super) fn locate(
        &self,
        (topic, partition): NamedPartition<'_>,
    ) -> Option<(TopicPartition, NodeId)> {
        let topic = self.history.newest.topic(topic)?;
        Some((
            TopicPartition { topic_id: topic.id, partition },
            topic.partition(partition)?.leader?,
        ))
    }

    /// Moves leadership away from a leader that learns of it late, and so keeps writing.
    fn depose(&mut self, id: TopicPartition, leader: NodeId) -> Result<(), RunError> {
        self.pair.core.figures.fault("queue leader deposed");
        let held_us = self.pair.core.draw(SECOND, 4 * SECOND);
        self.pair.hold_metadata(leader, held_us);
        let (election, to) = (Election::Transfer, Some(leader % 3 + 1));
        let request = ElectLeadersRequest { election, partitions: vec![id], to, timeout_ms: 200 };
        at_coordinator(self.pair, Side::East, |pair, node| pair.call(node, &request, &[])).map(drop)
    }

    /// Cuts the link from the group's coordinator to a leader, so that the leader's writes arrive
    /// but get no responses.
    fn lose_responses(&mut self, group: &str, leader: NodeId) -> Result<(), RunError> {
        let (kind, key) = (CoordinatorKind::Group, group.to_owned());
        let request = FindCoordinatorRequest { kind, key, timeout_ms: TIMEOUT_MS };
        let found = self.pair.call(leader, &request, &[])?;
        if let Some(coordinator) = found.ok().map(|it| it.broker).filter(|it| *it != leader) {
            self.pair.core.figures.fault("responses to queue writes lost");
            let (pairs, lasts_us) =
                (vec![(coordinator, leader)], self.pair.core.draw(100 * MS, 7 * SECOND));
            self.pair.net.block(&pairs);
            self.pair.core.after(lasts_us, Event::FaultStep(FaultStep::Unblock { pairs }));
        }
        Ok(())
    }

    /// Moves a group back or forth, while its leader has the queue open.
    fn reset(&mut self) -> Result<(), RunError> {
        let Some((partition, _)) = self.locate((JOBS, 0)) else { return Ok(()) };
        self.pair.core.figures.fault("queue reset");
        let end = self.producer.ends.get(&(JOBS, 0)).copied().unwrap_or(0);
        let offset = end.saturating_sub(self.pair.core.draw(0, 40));
        let request = SeekGroupRequest {
            group: PLAIN.to_owned(),
            by: "operator".to_owned(),
            offsets: vec![SeekTarget { partition, offset }],
            dry_run: false,
            timeout_ms: TIMEOUT_MS,
        };
        let (began_us, mut is_in_doubt) = (self.pair.core.now_us(), false);
        let done = at_coordinator(self.pair, Side::East, |pair, node| {
            let response = pair.call(node, &request, &[])?;
            // A coordinator that loses its role after the write responds like any other broker.
            is_in_doubt |= response.as_ref().is_err_and(|it| it.code != ErrorCode::NotCoordinator);
            Ok(response)
        })?;
        let mut change =
            self.change(partition, offset..Offset::MAX, began_us, is_in_doubt || done.is_err());
        self.history.skipped.push(Change { offsets: 0..offset, ..change.clone() });
        change.is_certain = done.is_ok();
        self.history.requeued.push(change);
        Ok(())
    }

    fn change(
        &self,
        partition: TopicPartition,
        offsets: std::ops::Range<Offset>,
        began_us: Micros,
        is_in_doubt: bool,
    ) -> Change {
        let settled_us = self.pair.core.now_us() + if is_in_doubt { IN_DOUBT_US } else { 0 };
        Change { partition, offsets, began_us, settled_us, is_certain: false }
    }

    /// Deletes records, of which some are locked.
    fn trim(&mut self) -> Result<(), RunError> {
        self.pair.core.figures.fault("queue trimmed");
        let end = self.producer.ends.get(&(TRIMMED, 0)).copied().unwrap_or(0);
        let before_offset = Some(end.saturating_sub(self.pair.core.draw(0, 4)));
        let trimmed = self.pair.at_leader(Side::East, (TRIMMED, 0), |pair, node, partition| {
            let partitions = vec![DeleteRecordsPartition { partition, before_offset }];
            pair.call(
                node,
                &DeleteRecordsRequest {
                    timeout_ms: TIMEOUT_MS,
                    partitions,
                    keeps_offloaded: false,
                },
                &[],
            )
        });
        trimmed.map(drop)
    }

    fn redrive(&mut self) -> Result<(), RunError> {
        let letters = self.history.dead_letters();
        if letters.is_empty() {
            return Ok(());
        }
        let (id, offset) = *self.pair.core.random.pick(&letters);
        let queue = QUEUES
            .into_iter()
            .find(|(_, target)| self.locate(*target).is_some_and(|it| it.0 == id));
        queue.map_or(Ok(()), |queue| self.change_record(queue, RecordChange::Requeue, offset))
    }

    /// Makes a delayed record due.
    fn end_delay(&mut self) -> Result<(), RunError> {
        let Some((id, _)) = self.locate((JOBS, 0)) else { return Ok(()) };
        let listed = audit::list(self.pair, PLAIN, (JOBS, 0), None)?.unwrap_or_default();
        let Some(record) = listed.iter().find(|it| it.state == RecordState::Delayed) else {
            return Ok(());
        };
        self.history.made_due.insert((id, record.offset));
        self.change_record((PLAIN, (JOBS, 0)), RecordChange::Requeue, record.offset)
    }

    /// Marks some offsets as redriven, and checks Q13. The coordinator does not read the dead
    /// letters themselves, so a topic that is never deleted stands in for the dead-letter topic.
    pub(super) fn mark_letters(&mut self) -> Result<(), RunError> {
        let Some((id, _)) = self.locate((KEYED, 0)) else { return Ok(()) };
        let start = self.pair.core.draw(0, 20);
        let letters = OffsetSet::from(start..start + self.pair.core.draw(1, 3));
        let Operator { tried_marks: tried, confirmed_marks: confirmed, .. } = &mut self.operator;
        *tried = tried.union(&letters);
        let request = MarkRedrivenRequest::new(PLAIN.to_owned(), Some((id, letters.clone())));
        let response =
            at_coordinator(self.pair, Side::East, |pair, node| pair.call_slow_at(node, &request))?;
        let Ok(mut response) = response else { return Ok(()) };
        let stored = response.redriven.pop().map_or_default(|(_, stored)| stored);
        *confirmed = confirmed.union(&letters);
        let is_right = stored.union(confirmed) == stored && tried.union(&stored) == *tried;
        self.pair.core.figures.check("redriven letters");
        require(is_right, "Q13", || format!("{stored:?} after {confirmed:?} of {tried:?}"))
            .map_err(RunError::Safety)
    }

    /// Redrives or skips the parked records.
    pub(super) fn unpark(&mut self) -> Result<(), RunError> {
        let listed = audit::list(self.pair, ORDERED, (KEYED, 0), None)?.unwrap_or_default();
        for record in listed.iter().filter(|record| record.state == RecordState::Parked) {
            let change = *self.pair.core.random.pick(&[RecordChange::Requeue, RecordChange::Skip]);
            self.change_record((ORDERED, (KEYED, 0)), change, record.offset)?;
        }
        Ok(())
    }

    /// Checks that the kept records have failed, and redrives or skips them.
    pub(super) fn clear_kept(&mut self) -> Result<(), RunError> {
        for (group, target) in QUEUES.into_iter().filter(|(group, _)| *group == PLAIN) {
            let Some((id, _)) = self.locate(target) else { continue };
            let listed = audit::list(self.pair, group, target, Some(RecordState::Kept))?;
            for record in listed.unwrap_or_default() {
                self.history.check_kept(id, &record).map_err(RunError::Safety)?;
                self.pair.core.figures.check("kept records");
                let change =
                    *self.pair.core.random.pick(&[RecordChange::Requeue, RecordChange::Skip]);
                self.change_record((group, target), change, record.offset)?;
            }
        }
        Ok(())
    }

    fn change_record(
        &mut self,
        (group, target): (&str, NamedPartition<'_>),
        change: RecordChange,
        offset: Offset,
    ) -> Result<(), RunError> {
        let Some((id, leader)) = self.locate(target) else { return Ok(()) };
        let mut request =
            ChangeQueueRecordsRequest::new(group.to_owned(), id, change, vec![offset]);
        request.ends_delays = self.history.made_due.contains(&(id, offset));
        let began_us = self.pair.core.now_us();
        let response = self.pair.call_slow_at(leader, &request)?;
        let mut done = self.change(id, offset..offset + 1, began_us, response.is_err());
        done.is_certain = response.is_ok_and(|it| !it.changed.is_empty());
        self.pair.core.figures.happened(if change == RecordChange::Skip {
            "skips"
        } else {
            "redrives"
        });
        if change == RecordChange::Skip {
            &mut self.history.skipped
        } else {
            &mut self.history.requeued
        }
        .push(done);
        Ok(())
    }
}
