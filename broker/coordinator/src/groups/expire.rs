//! Removes what is no longer needed: idle producers, groups that have neither members nor offsets,
//! and idle offsets if an operator has set a retention or the coordinator has little room for new
//! groups.
//!
//! Retention starts at the last commit or when the last member leaves, whichever is later
//! (KIP-211): members do not commit again while there is nothing new to read. A sweep writes when
//! it first finds a group without members. That is a few minutes late, but it also covers groups
//! whose last member left under an earlier build, which did not write it.

use tidemark_protocol::{ErrorCode, Failure};

use super::{
    GroupCoordinator, GroupEffect, Timer,
    record::{Change, Epochs},
    state::Group,
};
use crate::{ProducerId, decision::Now};

/// Time between two sweeps.
const INTERVAL_MS: u64 = 10 * 60 * 1000;
/// The same while the coordinator is crowded.
const CROWDED_INTERVAL_MS: u64 = 10 * 1000;
/// How long a crowded coordinator keeps the offsets of a group without members at most, and any
/// coordinator a change of offsets that can be undone. It is Kafka's default for offsets.
const CROWDED_RETENTION_MS: u64 = 7 * 24 * 60 * 60 * 1000;

impl GroupCoordinator {
    pub(super) fn schedule_expiry(&mut self, now: Now) {
        self.deadlines.set(Timer::Expire, now.mono_ms + INTERVAL_MS);
    }

    /// Refuses a new group if there are as many as the coordinator takes.
    pub(super) fn check_group_count(&self, name: &str) -> Result<(), Failure> {
        let is_known = self.state.group(name).is_some() || self.is_classic(name);
        let groups_max = self.config.groups_max;
        if is_known || self.soft_state.len().max(self.state.groups().len()) < groups_max {
            return Ok(());
        }
        let message = format!(
            "this coordinator has reached its limit of {groups_max} groups: delete some, or set \
             `group_offset_retention`"
        );
        Err(Failure::new(ErrorCode::GroupFull, message))
    }

    /// Whether there is room for few more groups.
    fn is_crowded(&self) -> bool {
        self.state.groups().len() >= self.config.groups_max / 10 * 9
    }

    /// Has a crowded coordinator look for idle groups soon, before it must refuse new ones.
    pub(super) fn make_room_soon(&mut self, now: Now) {
        let at_ms = now.mono_ms + CROWDED_INTERVAL_MS;
        if self.is_crowded() && self.deadlines.get(&Timer::Expire).is_none_or(|due| due > at_ms) {
            self.deadlines.set(Timer::Expire, at_ms);
        }
    }

    pub(super) fn expire(&mut self, now: Now) {
        self.schedule_expiry(now);
        self.expire_producers(now);
        self.drop_unused_groups(now);
        self.mark_empty_groups(now);
        let limit_ms = if self.is_crowded() { CROWDED_RETENTION_MS } else { u64::MAX };
        let retention_ms = self.config.offset_retention_ms.unwrap_or(u64::MAX).min(limit_ms);
        if retention_ms < u64::MAX {
            self.expire_offsets(now, retention_ms);
        }
        if self.out.is_full() {
            self.deadlines.set(Timer::Expire, now.mono_ms + 1);
        }
    }

    fn expire_producers(&mut self, now: Now) {
        let cutoff_ms = cutoff_ms(now, self.config.producer_retention_ms);
        let idle = self
            .state
            .producers()
            .filter(|(_, fence)| !fence.is_open && fence.updated_ms < cutoff_ms);
        let idle: Vec<ProducerId> = idle.map(|(id, _)| id).collect();
        for producer_id in idle {
            if self.out.is_full() {
                return;
            }
            self.write(Change::Producer(producer_id, None));
        }
    }

    /// A partition with a pending offset keeps its committed one. Its removal would drop the pending
    /// one too, and the transaction may still commit.
    fn expire_offsets(&mut self, now: Now, retention_ms: u64) {
        let cutoff_ms = cutoff_ms(now, retention_ms);
        let mut idle = Vec::new();
        for (name, group) in self.state.groups() {
            if !self.is_deserted(name, group)
                || group.empty_since_ms().is_none_or(|since_ms| since_ms >= cutoff_ms)
            {
                continue;
            }
            let old = group.offsets.iter().filter(|(partition, committed)| {
                committed.value.committed_ms < cutoff_ms && !group.pending.contains_key(partition)
            });
            idle.extend(old.map(|(partition, _)| (name.to_owned(), *partition)));
        }
        for (group, partition) in &idle {
            if self.out.is_full() {
                return;
            }
            self.drop_offset(group, *partition);
        }
        let is_idle = |group: &Group| group.offsets.is_empty() && group.pending.is_empty();
        for (group, _) in idle {
            if self.out.is_full() {
                return;
            }
            if self.state.group(&group).is_some_and(is_idle) {
                self.erase_group(&group);
                self.effect(GroupEffect::Expired { group });
            }
        }
    }

    /// Removes groups that have no members and nothing to remember, as Kafka does.
    fn drop_unused_groups(&mut self, now: Now) {
        let cutoff_ms = cutoff_ms(now, CROWDED_RETENTION_MS);
        let is_unused = |(name, group): &(&str, &Group)| {
            group.offsets.is_empty()
                && group.pending.is_empty()
                && group.seeks.values().all(|seek| seek.at_ms < cutoff_ms)
                && self.is_deserted(name, group)
        };
        let unused = self.state.groups().filter(is_unused);
        let unused: Vec<_> = unused.map(|(name, _)| name.to_owned()).collect();
        for group in unused {
            if self.out.is_full() {
                return;
            }
            self.erase_group(&group);
        }
    }

    /// Whether a group has no members, and none is about to join.
    fn is_deserted(&self, name: &str, group: &Group) -> bool {
        !group.has_members() && !self.expects_classic_members(name)
    }

    fn mark_empty_groups(&mut self, now: Now) {
        let is_new = |(name, group): &(&str, &Group)| {
            self.is_deserted(name, group)
                && !group.offsets.is_empty()
                && group.empty_since_ms().is_none()
        };
        let groups = self.state.groups().filter(is_new);
        let groups: Vec<_> = groups.map(|(name, group)| (name.to_owned(), group.epochs)).collect();
        for (name, epochs) in groups {
            if self.out.is_full() {
                return;
            }
            let Some(epochs) = epochs else {
                self.mark_classic_empty(now, &name);
                continue;
            };
            let epochs = Epochs { empty_since_ms: Some(now.wall_ms), ..epochs };
            self.write(Change::Epochs(name, Some(epochs)));
        }
    }
}

fn cutoff_ms(now: Now, retention_ms: u64) -> i64 {
    now.wall_ms.saturating_sub(i64::try_from(retention_ms).unwrap_or(i64::MAX))
}
