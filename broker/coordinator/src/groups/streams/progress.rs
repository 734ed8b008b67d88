//! Leads a Streams member to its target. It adds two rules to the reconciliation of KIP-848.
//!
//! - A member takes its next step only after it has confirmed its assignment. Kafka Streams applies an
//!   assignment in another thread than the one that reports its tasks. A report without some task
//!   therefore does not prove that the member is not about to start it.
//! - A member that changes its role in a task keeps the task meanwhile, and with it the task's state.

use super::{
    StreamsGroup, StreamsMembership,
    record::{Current, Role, StreamsChange, Task, Tasks},
};
use crate::{
    decision::Now,
    groups::reconcile::{MemberTarget, reconcile},
};

impl StreamsMembership<'_> {
    /// Moves a member one step towards its target, given the tasks that it reports to run. `is_joining`
    /// means that it starts over, and has to confirm its assignment again.
    pub(super) fn advance(
        &mut self,
        now: Now,
        name: &str,
        id: &str,
        owned: Option<&Tasks>,
        is_joining: bool,
    ) {
        let (group, epoch) = (self.group(name), self.context.assignment_epoch(name));
        let known = group.currents.get(id);
        let mut next = known.cloned().unwrap_or_else(|| Current::at(0));
        next.is_confirmed =
            (next.is_confirmed && !is_joining) || owned == Some(&next.progress.assigned);
        let has_new_deadline = is_joining || next.is_confirmed;
        if next.is_confirmed {
            next = step(group, id, &next, epoch);
        }
        assert!(next.progress.epoch <= epoch, "{id:?} is ahead of its group: {next:?}");
        let (is_confirmed, is_changed) = (next.is_confirmed, known != Some(&next));
        let has_other_tasks = known.is_none_or(|it| it.progress.assigned != next.progress.assigned);
        if has_other_tasks && group.members[id].endpoint.is_some() {
            self.soft_state(name).endpoints_epoch = None;
        }
        if is_changed {
            self.write(name, StreamsChange::Current(id.to_owned(), Some(next)));
        }
        if is_confirmed {
            self.context.cancel_revocation(name, id);
        } else if has_new_deadline {
            self.context.start_revocation(now, name, id);
        }
        if has_new_deadline || owned.is_some() {
            self.soft_state(name).reports_due_ms.remove(id);
        }
    }
}

/// What a member has next, once it runs exactly its assigned tasks.
fn step(group: &StreamsGroup, id: &str, current: &Current, epoch: i32) -> Current {
    let (owned, mut target) = (&current.progress.assigned, group.targets[id].clone());
    let mut progress = current.progress.clone();
    for &(task, role) in owned {
        let standby = (task, Role::Standby);
        match role {
            Role::Active if target.contains(&standby) => {
                progress.assigned.insert(standby);
            }
            Role::Standby if target.contains(&(task, Role::Active)) => {
                target.insert(standby);
            }
            _ => {}
        }
    }
    let target = MemberTarget { epoch, assigned: &target };
    let mut progress =
        reconcile(progress, target, Some(owned), |&(task, role)| is_free(group, id, task, role));
    let active = progress.assigned.iter().filter(|one| one.1 == Role::Active);
    for task in active.map(|one| one.0).collect::<Vec<_>>() {
        progress.assigned.remove(&(task, Role::Standby));
    }
    let since = |task: &Task| current.active_since.get(task).copied().unwrap_or(progress.epoch);
    let active = progress.held().filter(|one| one.1 == Role::Active);
    let active_since = active.map(|(task, _)| (*task, since(task))).collect();
    Current { is_confirmed: progress.assigned == *owned, active_since, progress }
}

/// A task is active on at most one member. The members of a process share their state directory, so at
/// most one of them has the task in any role.
fn is_free(group: &StreamsGroup, id: &str, task: Task, role: Role) -> bool {
    let process = &group.members[id].process;
    group.holders(task).filter(|(_, holder)| *holder != id).all(|(held_as, holder)| {
        let is_active_twice = role == Role::Active && held_as == Role::Active;
        let is_in_process_twice = group.members[holder].process == *process;
        !is_active_twice && !is_in_process_twice
    })
}
