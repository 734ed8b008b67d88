//! Target assignments: a new epoch and the tasks that each member will have in it.

use std::collections::BTreeMap;

use super::{
    StreamsGroup, StreamsMembership,
    assignor::{Candidate, Work, assign, assigned_count},
    record::{Plan, StreamsChange, Tasks},
    topology::{configure, task_count},
};
use crate::{
    decision::Now,
    groups::context::{Context, Timer},
    limits::STANDBY_REPLICAS_MAX,
};

/// The least time between two assignments, unless the group sets it. Kafka's default.
const INTERVAL_MS: u64 = 1_000;

impl StreamsMembership<'_> {
    /// Has the targets computed again: at once if the group may, and otherwise when its wait ends.
    pub(in crate::groups) fn reassign(&mut self, now: Now, name: &str) {
        if self.must_wait(name) {
            return self.context.defer_assignment(name);
        }
        self.update_targets(name, true);
        let least_ms = self.soft_state(name).assignment_interval_ms.unwrap_or(INTERVAL_MS);
        let tasks = self.group(name).target_count();
        self.context.start_interval(now, name, tasks, least_ms);
    }

    /// The initial delay has ended. The first assignment does not wait for an interval.
    pub(in crate::groups) fn delay_expired(&mut self, now: Now, name: &str) {
        self.context.end_interval(name);
        self.reassign(now, name);
    }

    /// Computes new targets if the group's topics have changed, or if the previous coordinator has left
    /// that undone.
    pub(in crate::groups) fn check_targets(&mut self, name: &str) {
        let is_due = self.context.is_assignment_pending(name) && !self.must_wait(name);
        self.update_targets(name, is_due);
    }

    /// The first member and the departure of the last one never wait, because they change the plan.
    fn must_wait(&self, name: &str) -> bool {
        let group = self.group(name);
        let has_timer = self.context.is_delayed(name) || self.context.is_in_interval(name);
        has_timer && group.plan.is_some() && !group.members.is_empty()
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
        self.context.complete_assignment(name);
    }
}

impl Context {
    /// Whether a Streams group waits for more members before it assigns tasks.
    pub(super) fn is_delayed(&self, group: &str) -> bool {
        self.deadlines.get(&Timer::FirstAssignment { group: group.to_owned() }).is_some()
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
