//! Decides changes of the balancer's settings, and its rounds. A round was planned on older metadata,
//! so each of its steps is checked again, and skipped if it no longer applies.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, PartitionEpoch, TimestampMs, TopicPartition,
    limits::TOPIC_NAME_BYTES_MAX, messages::BalancerRequest,
};

use super::{Cancellation, Settings};
use crate::{
    command::ReassignPartition,
    decide::reassign::reassign_each,
    image::{Image, Partition},
    names::quote,
    plan::{Goal, Kind, Step},
    record::{BalancingRecord, Record},
};

const MOVES_MAX: u32 = 1_000;
const INTERVAL_MS_MIN: u64 = 100;
const INTERVAL_MS_MAX: u64 = 60 * 60 * 1000;
const EXCLUDED_MAX: usize = 100;

/// A submission that concerns the balancer. Each can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeBalancing {
    /// Changes the settings that the request names.
    Configure(BalancerRequest),
    Round(Round),
}

/// What the balancer wants to begin and to cancel, each with the partition epoch that it has seen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Round {
    pub(super) now_ms: TimestampMs,
    /// The brokers whose disks are nearly full.
    pub(super) full: Vec<BrokerId>,
    pub(super) begin: Vec<(Step, PartitionEpoch)>,
    pub(super) cancel: Vec<(TopicPartition, PartitionEpoch, Cancellation)>,
}

impl Settings {
    fn changed(&self, request: &BalancerRequest) -> Result<Self, Failure> {
        let refuse = |message| Err(Failure::new(ErrorCode::InvalidConfig, message));
        let next = Self {
            is_enabled: request.enabled.unwrap_or(self.is_enabled),
            moves_max: request.moves_max.unwrap_or(self.moves_max),
            interval_ms: request.interval_ms.unwrap_or(self.interval_ms),
            exclude: request.exclude.as_ref().unwrap_or(&self.exclude).clone(),
        };
        if !(1..=MOVES_MAX).contains(&next.moves_max) {
            let moves = next.moves_max;
            return refuse(format!("the balancer can run 1 to {MOVES_MAX} moves, not {moves}"));
        }
        if !(INTERVAL_MS_MIN..=INTERVAL_MS_MAX).contains(&next.interval_ms) {
            let ms = next.interval_ms;
            return refuse(format!("the balancer's interval must be 100 ms to 1 h, not {ms} ms"));
        }
        if next.exclude.len() > EXCLUDED_MAX {
            return refuse(format!("at most {EXCLUDED_MAX} patterns can be excluded; use `*`"));
        }
        let is_valid = |pattern: &&String| {
            (1..=TOPIC_NAME_BYTES_MAX).contains(&pattern.len())
                && pattern.chars().all(|it| it.is_ascii_alphanumeric() || "._-*".contains(it))
        };
        match next.exclude.iter().find(|pattern| !is_valid(pattern)) {
            Some(pattern) => refuse(format!(
                "{} matches no topic name; use letters, digits, '.', '_', '-' and '*'",
                quote(pattern)
            )),
            None => Ok(next),
        }
    }
}

impl Image {
    /// Whether the change is in effect. Fails if the controller would refuse it.
    pub fn has_balancing_change(&self, change: &ChangeBalancing) -> Result<bool, Failure> {
        match change {
            ChangeBalancing::Configure(_) => Ok(self.decide_balancing(change)?.is_empty()),
            ChangeBalancing::Round(round) => Ok(round.now_ms <= self.balancing.round_ms),
        }
    }

    pub(crate) fn decide_balancing(
        &self,
        change: &ChangeBalancing,
    ) -> Result<Vec<Record>, Failure> {
        let records = match change {
            ChangeBalancing::Configure(request) => {
                let settings = self.balancing.settings.changed(request)?;
                let is_new = settings != *self.balancing.settings;
                let record = Record::BalancingChanged(BalancingRecord::Configured(settings));
                is_new.then_some(record).into_iter().collect()
            }
            ChangeBalancing::Round(round) if round.now_ms <= self.balancing.round_ms => Vec::new(),
            ChangeBalancing::Round(round) => self.decide_round(round),
        };
        Ok(records)
    }

    fn decide_round(&self, round: &Round) -> Vec<Record> {
        let is_unchanged =
            |id, epoch| self.partition(id).is_some_and(|it| it.partition_epoch == epoch);
        let mut cancelled = Vec::new();
        for &(id, epoch, cause) in &round.cancel {
            let may_cancel = self.running_move(id).is_some_and(|it| self.may_cancel(&it.step));
            cancelled.extend((may_cancel && is_unchanged(id, epoch)).then_some((id, cause)));
        }
        let settings = &self.balancing.settings;
        let mut room = (settings.moves_max as usize).saturating_sub(self.running_moves().count());
        let may_relieve = settings.is_enabled && self.balancing_pause(&round.full).is_none();
        let may_balance = may_relieve && self.balancing_pause(&[]).is_none();
        let (mut begun, mut changes) = (Vec::new(), Vec::new());
        for (step, epoch) in &round.begin {
            let copies = usize::from(step.kind == Kind::Replica);
            if (may_balance || (may_relieve && step.goal == Goal::FullDisk))
                && is_unchanged(step.partition, *epoch)
                && copies <= room
                && let Some(target) = self.target_of(step, round.now_ms)
            {
                room -= copies;
                begun.push(*step);
                changes
                    .push(ReassignPartition { partition: step.partition, replicas: Some(target) });
            }
        }
        let cancel = |(id, _): &(_, _)| ReassignPartition { partition: *id, replicas: None };
        changes.extend(cancelled.iter().map(cancel));
        let (mut records, outcomes) = reassign_each(self, &changes, true);
        let mut accepted = outcomes.iter().map(Result::is_ok);
        begun.retain(|_| accepted.next() == Some(true));
        cancelled.retain(|_| accepted.next() == Some(true));
        let record = BalancingRecord::Round { now_ms: round.now_ms, begun, cancelled };
        records.push(Record::BalancingChanged(record));
        records
    }

    /// The replicas after a step, if the balancer may take it.
    fn target_of(&self, step: &Step, now_ms: TimestampMs) -> Option<Vec<BrokerId>> {
        let (topic, state) = self.require_partition(step.partition).ok()?;
        let mut target = state.replicas.clone();
        step.kind.apply(&mut target, &step.from, step.to)?;
        let is_permitted = self.is_balanced_automatically(topic, step.partition)
            && self.permits_step(step, now_ms);
        is_permitted.then_some(target)
    }

    /// The record that keeps the balancer away from the partitions that an operator reassigns. A move off
    /// a draining or fenced broker does not express where an operator wants the partition.
    pub(crate) fn hold_reassigned<'a>(
        &self,
        changes: impl Iterator<Item = &'a ReassignPartition>,
    ) -> Option<Record> {
        let is_chosen = |change: &ReassignPartition, before: &Partition| {
            let Some(target) = &change.replicas else { return true };
            let is_leaving = |id| self.broker(id).is_some_and(|it| it.draining || it.fenced);
            !before.target_replicas().any(|id| !target.contains(&id) && is_leaving(id))
        };
        let held = changes.filter(|change| {
            (self.balancing.settings.is_enabled || self.running_move(change.partition).is_some())
                && self.partition(change.partition).is_some_and(|it| is_chosen(change, it))
        });
        let held: BTreeSet<_> = held.map(|change| change.partition).collect();
        let record = BalancingRecord::Held(held.iter().copied().collect());
        (!held.is_empty()).then_some(Record::BalancingChanged(record))
    }
}
