//! Target assignments: a new group epoch and the tasks that each member will have in it.

use std::collections::BTreeMap;

use super::{
    StreamsGroup, StreamsMembership,
    assignor::{Candidate, Work, assign, assigned_count},
    record::{Plan, StreamsChange, Tasks},
    topology::{configure, task_count},
};
use crate::{
    groups::{
        context::{Cause, Context, Timer},
        record::{Change, Epochs},
    },
    limits::STANDBY_REPLICAS_MAX,
};

impl StreamsMembership<'_> {
    /// Computes new targets in a new group epoch, unless the targets are still valid.
    /// `standby_replicas` is `None` if it is unchanged.
    pub(in crate::groups) fn update_targets(
        &mut self,
        name: &str,
        cause: Cause,
        standby_replicas: Option<u32>,
    ) {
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
        // A coordinator may have failed after it removed a member, or during the initial delay.
        let is_complete = group.targets.values().map(Tasks::len).sum::<usize>()
            == assigned_count(&work, &members);
        let is_valid = cause == Cause::Topics && is_same_plan && is_complete;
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
        let epoch = self.context.group_epoch(name) + 1;
        let epochs = Epochs { epoch, assignment: epoch, empty_since_ms: None };
        self.context.write(Change::Epochs(name.to_owned(), Some(epochs)));
    }
}

impl Context {
    /// Whether a Streams group waits for more members before it assigns tasks.
    pub(super) fn is_delayed(&self, group: &str) -> bool {
        self.deadlines.get(&Timer::FirstAssignment { group: group.to_owned() }).is_some()
    }

    /// The epoch of a Streams group, which is always that of its targets too.
    pub(super) fn group_epoch(&self, group: &str) -> i32 {
        self.state.group(group).and_then(|group| group.epochs).map_or(0, |epochs| epochs.epoch)
    }
}

impl StreamsGroup {
    /// The setting with which the targets were computed.
    pub(super) fn standby_replicas(&self) -> Option<u32> {
        self.plan.as_ref().map(|plan| plan.standby_replicas)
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
