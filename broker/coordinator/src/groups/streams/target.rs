//! Target assignments: a new epoch and the tasks that each member will have in it.
//!
//! The assignor's work grows with the whole group, so changes of the members are batched. Until they are
//! assigned, the group epoch is ahead of the assignment epoch, which tells a new coordinator about them.

use std::collections::BTreeMap;

use super::{
    StreamsGroup, StreamsMembership,
    assignor::{Candidate, Work, assign, assigned_count},
    record::{Plan, StreamsChange, Tasks},
    topology::{configure, task_count},
};
use crate::{
    decision::Now,
    groups::{
        context::{Context, Timer},
        record::{Change, Epochs},
    },
    limits::STANDBY_REPLICAS_MAX,
};

/// The least time between two assignments, unless the group sets it. Kafka's default.
const INTERVAL_MS: u64 = 1_000;
/// Whatever the group sets, the interval has a millisecond for this many active and standby tasks. The
/// assignor needs a fraction of that.
const TASKS_PER_INTERVAL_MS: usize = 50;

impl StreamsMembership<'_> {
    /// Has the targets computed again: at once if the group may, and otherwise when its wait ends.
    pub(in crate::groups) fn reassign(&mut self, now: Now, name: &str) {
        if !self.must_wait(name) {
            self.update_targets(name, true);
            self.start_interval(now, name);
        } else if !self.context.is_assignment_pending(name) {
            let assignment = self.context.assignment_epoch(name);
            self.write_epochs(name, assignment + 1, assignment);
        }
    }

    /// The initial delay has ended. The first assignment does not wait for an interval.
    pub(in crate::groups) fn delay_expired(&mut self, now: Now, name: &str) {
        self.context.deadlines.cancel(&Timer::NextAssignment { group: name.to_owned() });
        self.reassign(now, name);
    }

    pub(in crate::groups) fn interval_expired(&mut self, now: Now, name: &str) {
        if self.context.is_assignment_pending(name) {
            self.reassign(now, name);
        }
    }

    /// Computes new targets if the group's topics have changed, or if the previous coordinator has left
    /// that undone.
    pub(in crate::groups) fn check_targets(&mut self, name: &str) {
        let is_due = self.context.is_assignment_pending(name) && !self.must_wait(name);
        self.update_targets(name, is_due);
    }

    /// Notes that a member is gone with its target. The remaining targets get a new epoch at once: the
    /// member may join again, and a late commit from its last epoch must not count then.
    pub(super) fn note_removal(&mut self, name: &str) {
        let assignment = self.context.assignment_epoch(name) + 1;
        self.write_epochs(name, assignment + 1, assignment);
    }

    /// The first member and the departure of the last one never wait, because they change the plan.
    fn must_wait(&self, name: &str) -> bool {
        let (group, timer) = (self.group(name), Timer::NextAssignment { group: name.to_owned() });
        let has_timer =
            self.context.is_delayed(name) || self.context.deadlines.get(&timer).is_some();
        has_timer && group.plan.is_some() && !group.members.is_empty()
    }

    fn start_interval(&mut self, now: Now, name: &str) {
        let least_ms = (self.group(name).target_count() / TASKS_PER_INTERVAL_MS) as u64;
        let own_ms = self.soft_state(name).assignment_interval_ms.unwrap_or(INTERVAL_MS);
        let interval_ms = own_ms.max(least_ms);
        if interval_ms > 0 && !self.group(name).members.is_empty() {
            let timer = Timer::NextAssignment { group: name.to_owned() };
            self.context.deadlines.set(timer, now.mono_ms + interval_ms);
        }
    }

    /// Computes new targets in a new epoch, if they are due or no longer fit the topics.
    fn update_targets(&mut self, name: &str, is_due: bool) {
        let standby_replicas = self.soft_state(name).standby_replicas;
        let group = self.group(name);
        let (inputs, problem) = match configure(group.topology(), &self.context.topics) {
            Ok(ready) => (Some(ready.inputs), None),
            Err(problem) => (None, Some(problem)),
        };
        let standby_replicas = standby_replicas.or(group.standby_replicas()).unwrap_or(0);
        let plan = (!group.members.is_empty()).then_some(Plan { inputs, standby_replicas });
        let work = work(group, plan.as_ref().filter(|_| !self.context.is_delayed(name)));
        let (ids, members) = candidates(group);
        let is_same_plan = plan == group.plan;
        // A coordinator may have failed during the initial delay.
        let is_complete = group.target_count() == assigned_count(&work, &members);
        let is_valid = !is_due && is_same_plan && (is_complete || self.must_wait(name));
        let targets = (!is_valid).then(|| changed_targets(group, &ids, assign(&work, &members)));

        self.soft_state(name).problem = problem.filter(|_| plan.is_some());
        let Some(targets) = targets else { return };
        if !is_same_plan {
            self.soft_state(name).endpoints_epoch = None;
            self.write(name, StreamsChange::Plan(plan));
        }
        for (id, target) in targets {
            self.write(name, StreamsChange::Target(id, Some(target)));
        }
        let epoch = self.context.group_epoch(name).max(self.context.assignment_epoch(name) + 1);
        self.write_epochs(name, epoch, epoch);
    }

    fn write_epochs(&mut self, name: &str, epoch: i32, assignment: i32) {
        let epochs = Epochs { epoch, assignment, empty_since_ms: None };
        self.context.write(Change::Epochs(name.to_owned(), Some(epochs)));
    }
}

impl Context {
    /// Whether a Streams group waits for more members before it assigns tasks.
    pub(super) fn is_delayed(&self, group: &str) -> bool {
        self.deadlines.get(&Timer::FirstAssignment { group: group.to_owned() }).is_some()
    }

    /// Whether a Streams group has changed since its targets were computed.
    pub(super) fn is_assignment_pending(&self, group: &str) -> bool {
        self.group_epoch(group) > self.assignment_epoch(group)
    }

    pub(super) fn group_epoch(&self, group: &str) -> i32 {
        self.state.group(group).and_then(|group| group.epochs).map_or(0, |epochs| epochs.epoch)
    }

    /// The epoch of the targets.
    pub(super) fn assignment_epoch(&self, group: &str) -> i32 {
        self.state.group(group).and_then(|group| group.epochs).map_or(0, |epochs| epochs.assignment)
    }
}

impl StreamsGroup {
    /// The setting with which the targets were computed.
    pub(super) fn standby_replicas(&self) -> Option<u32> {
        self.plan.as_ref().map(|plan| plan.standby_replicas)
    }

    /// The number of active and standby tasks in all targets.
    pub(super) fn target_count(&self) -> usize {
        self.targets.values().map(Tasks::len).sum()
    }
}

fn work(group: &StreamsGroup, plan: Option<&Plan>) -> Vec<Work> {
    let Some(Plan { inputs: Some(inputs), standby_replicas }) = plan else { return Vec::new() };
    let standby_replicas = STANDBY_REPLICAS_MAX.min(*standby_replicas);
    let work = inputs.iter().zip(&group.topology().subtopologies).map(|(inputs, one)| Work {
        tasks: task_count(inputs),
        standby_replicas: if one.state_changelog_topics.is_empty() { 0 } else { standby_replicas },
    });
    work.collect()
}

/// The members that can run tasks, and their ids. One with an older topology may not know the tasks.
fn candidates(group: &StreamsGroup) -> (Vec<&String>, Vec<Candidate<'_>>) {
    let current = group.members.iter().filter(|it| it.1.topology_epoch == group.topology().epoch);
    let candidates = current.map(|(id, member)| {
        let offsets = group.offsets.get(id).map(|offsets| &offsets.positions);
        (id, Candidate { process: &member.process, before: group.targets.get(id), offsets })
    });
    candidates.unzip()
}

fn changed_targets(
    group: &StreamsGroup,
    ids: &[&String],
    assigned: Vec<Tasks>,
) -> Vec<(String, Tasks)> {
    let mut assigned: BTreeMap<_, _> = ids.iter().copied().zip(assigned).collect();
    let targets = group.members.keys().map(|id| (id, assigned.remove(id).unwrap_or_default()));
    let changed = targets.filter(|(id, target)| group.targets.get(*id) != Some(target));
    changed.map(|(id, target)| (id.clone(), target)).collect()
}
