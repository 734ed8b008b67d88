//! Expires idle producers and groups with neither members nor offsets. Idle offsets expire only if
//! an operator has configured a retention.
//!
//! Retention starts at the last commit or when the last member leaves, whichever is later
//! (KIP-211), because members do not commit while there is nothing new to read. A sweep records the
//! time at which it first finds a group empty. That is a few minutes late, but it also covers
//! groups that became empty under an earlier build, which did not record it.

use super::OffsetManager;
use crate::{
    ProducerId,
    decision::Now,
    groups::{
        GroupEffect, Timer,
        classic::{ClassicMembership, state::ClassicGroup},
        record::{Change, Epochs},
        state::Group,
    },
};

/// Time between two sweeps.
const INTERVAL_MS: u64 = 10 * 60 * 1000;
/// The same while the coordinator is crowded.
const CROWDED_INTERVAL_MS: u64 = 10 * 1000;
/// How long a group without offsets is kept for a change that can be undone.
const UNDO_RETENTION_MS: u64 = 7 * 24 * 60 * 60 * 1000;

impl OffsetManager<'_> {
    pub(in crate::groups) fn schedule_expiry(&mut self, now: Now) {
        self.context.deadlines.set(Timer::Expire, now.mono_ms + INTERVAL_MS);
    }

    /// Whether there is room for few more groups.
    fn is_crowded(&self) -> bool {
        self.context.state.groups().len() >= self.context.config.groups_max / 10 * 9
            || self.context.state.bytes() >= self.context.limit_bytes / 10 * 9
    }

    /// Has a crowded coordinator look for idle groups soon, before it must refuse new ones.
    pub(in crate::groups) fn make_room_soon(&mut self, now: Now) {
        let at_ms = now.mono_ms + CROWDED_INTERVAL_MS;
        if self.is_crowded()
            && self.context.deadlines.get(&Timer::Expire).is_none_or(|due| due > at_ms)
        {
            self.context.deadlines.set(Timer::Expire, at_ms);
        }
    }

    pub(in crate::groups) fn expire(&mut self, now: Now) {
        self.schedule_expiry(now);
        if !self.context.is_time_trusted {
            return;
        }
        self.expire_producers(now);
        self.drop_unused_groups(now);
        self.mark_empty_groups(now);
        if let Some(retention_ms) = self.context.config.offset_retention_ms {
            self.expire_offsets(now, retention_ms);
        }
        if self.context.out.is_full() {
            self.context.deadlines.set(Timer::Expire, now.mono_ms + 1);
        }
    }

    fn expire_producers(&mut self, now: Now) {
        let cutoff_ms = cutoff_ms(now, self.context.config.producer_retention_ms);
        let idle = self
            .context
            .state
            .producers()
            .filter(|(_, fence)| !fence.is_open && fence.updated_ms < cutoff_ms);
        let idle: Vec<ProducerId> = idle.map(|(id, _)| id).collect();
        for producer_id in idle {
            if self.context.out.is_full() {
                return;
            }
            self.context.write(Change::Producer(producer_id, None));
        }
    }

    /// A partition with a pending offset keeps its committed one. Its removal would drop the pending
    /// one too, and the transaction may still commit.
    fn expire_offsets(&mut self, now: Now, retention_ms: u64) {
        let cutoff_ms = cutoff_ms(now, retention_ms);
        let mut idle = Vec::new();
        for (name, group) in self.context.state.groups() {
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
            if self.context.out.is_full() {
                return;
            }
            self.drop_offset(group, *partition);
        }
        let is_idle = |group: &Group| group.offsets.is_empty() && group.pending.is_empty();
        for (group, _) in idle {
            if self.context.out.is_full() {
                return;
            }
            if self.context.state.group(&group).is_some_and(is_idle) {
                self.erase_group(&group);
                self.context.effect(GroupEffect::Expired { group });
            }
        }
    }

    /// Removes groups that have no members and nothing to remember, as Kafka does.
    fn drop_unused_groups(&mut self, now: Now) {
        let cutoff_ms = cutoff_ms(now, UNDO_RETENTION_MS);
        let is_unused = |(name, group): &(&str, &Group)| {
            group.offsets.is_empty()
                && group.pending.is_empty()
                && group.seeks.values().all(|seek| seek.at_ms < cutoff_ms)
                && self.is_deserted(name, group)
        };
        let unused = self.context.state.groups().filter(is_unused);
        let unused: Vec<_> = unused.map(|(name, _)| name.to_owned()).collect();
        for group in unused {
            if self.context.out.is_full() {
                return;
            }
            self.erase_group(&group);
        }
    }

    /// Whether a group has no members, and none is about to join.
    fn is_deserted(&self, name: &str, group: &Group) -> bool {
        !group.has_members()
            && !self.context.classic(name).is_some_and(ClassicGroup::expects_members)
    }

    fn mark_empty_groups(&mut self, now: Now) {
        let is_new = |(name, group): &(&str, &Group)| {
            self.is_deserted(name, group)
                && !group.offsets.is_empty()
                && group.empty_since_ms().is_none()
        };
        let groups = self.context.state.groups().filter(is_new);
        let groups: Vec<_> = groups.map(|(name, group)| (name.to_owned(), group.epochs)).collect();
        for (name, epochs) in groups {
            if self.context.out.is_full() {
                return;
            }
            let Some(epochs) = epochs else {
                ClassicMembership::new(self.context).mark_empty(now, &name);
                continue;
            };
            let epochs = Epochs { empty_since_ms: Some(now.wall_ms), ..epochs };
            self.context.write(Change::Epochs(name, Some(epochs)));
        }
    }
}

fn cutoff_ms(now: Now, retention_ms: u64) -> i64 {
    now.wall_ms.saturating_sub(i64::try_from(retention_ms).unwrap_or(i64::MAX))
}
