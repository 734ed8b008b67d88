//! Target assignments: a new group epoch and the partitions that each member will have in it.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use tidemark_protocol::TopicId;

use super::ConsumerMembership;
use crate::{
    decision::Now,
    groups::{
        GroupConfig,
        assignor::{Assignor, Candidate},
        context::Cause,
        record::{Change, SubscribedTopics, Target},
        state::Group,
        subscription::{Resolved, resolve, subscribed_among},
    },
    topics::Topics,
};

/// An assignor takes about as long for a partition as for this many pairs of a member and a topic.
const SUBSCRIPTIONS_PER_PARTITION: usize = 20;

impl ConsumerMembership<'_> {
    /// Has the targets computed again: at once if the group may, and otherwise when its interval ends.
    pub(in crate::groups) fn reassign(&mut self, now: Now, name: &str) {
        if self.must_wait(name) {
            self.context.defer_assignment(name);
        } else {
            self.update_targets(name, Cause::Members(now));
        }
    }

    /// Like [`Self::reassign`], for a member that is new or has changed. While the group waits, the member
    /// keeps the part of its target to which it is still subscribed.
    pub(super) fn reassign_for(&mut self, now: Now, name: &str, id: &str) {
        if self.must_wait(name) {
            let group = self.context.state.group(name).expect("it has this member");
            let (member, before) = (&group.members[id], group.targets.get(id));
            let kept =
                before.map(|it| subscribed_among(&it.partitions, member, &self.context.topics));
            let target = Target { partitions: kept.unwrap_or_default() };
            if before != Some(&target) {
                let has_shrunk = before.is_some();
                self.context.write(Change::Target(name.to_owned(), id.to_owned(), Some(target)));
                if has_shrunk {
                    self.context.note_removal(name);
                }
            }
        }
        self.reassign(now, name);
    }

    pub(super) fn must_wait(&self, name: &str) -> bool {
        self.context.is_in_interval(name) && self.context.is_mixed(name)
    }

    /// Computes new targets in a new group epoch, unless the targets are still valid.
    pub(in crate::groups) fn update_targets(&mut self, name: &str, cause: Cause) {
        let Some(group) = self.context.state.group(name) else { return };
        if group.epochs.is_none() && cause == Cause::Topics {
            return;
        }
        let soft = self.context.soft_state.get_mut(name);
        let mut matches = soft.map_or_default(|soft| std::mem::take(&mut soft.matches));
        let resolved = resolve(&group.members, &self.context.topics, &mut matches);
        let topics = subscribed_topics(&resolved, &self.context.topics);
        let partitions: usize = topics.partitions.values().map(|count| *count as usize).sum();
        let subscriptions: usize = resolved.values().map(|ids| ids.len()).sum();
        let size = partitions + resolved.len() + subscriptions / SUBSCRIPTIONS_PER_PARTITION;
        let topics = (!topics.partitions.is_empty()).then_some(topics);
        let same_topics = topics == group.topics;
        let is_complete = if self.context.is_assignment_pending(name) {
            self.must_wait(name)
        } else {
            covers_all_partitions(group)
        };
        let is_valid =
            cause == Cause::Topics && same_topics && is_complete && is_subscribed(group, &resolved);
        let changed = (!is_valid).then(|| {
            let assignor = assignor_of(Some(group), &self.context.config);
            let mut targets = compute_targets(group, &resolved, assignor, &self.context.topics);
            targets.retain(|id, target| group.targets.get(id) != Some(target));
            targets
        });

        if !matches.is_empty() {
            self.context.soft_state_mut(name).matches = matches;
        }
        let Some(changed) = changed else { return };
        if !same_topics {
            self.context.write(Change::Topics(name.to_owned(), topics));
        }
        for (member, target) in changed {
            self.context.release_heartbeat(name, &member);
            self.context.write(Change::Target(name.to_owned(), member, Some(target)));
        }
        self.context.complete_assignment(name);
        if let Cause::Members(now) = cause {
            self.context.start_interval(now, name, size, self.context.assignment_interval_ms);
        }
    }
}

/// The assignor that a group with server-side assignment uses.
pub(in crate::groups) fn assignor_of(group: Option<&Group>, config: &GroupConfig) -> Assignor {
    group.and_then(preferred_assignor).unwrap_or(config.assignor)
}

fn subscribed_topics(resolved: &Resolved<'_>, topics: &Topics) -> SubscribedTopics {
    let distinct: BTreeMap<_, _> = resolved.values().map(|ids| (Rc::as_ptr(ids), ids)).collect();
    let ids: BTreeSet<TopicId> = distinct.values().flat_map(|ids| ids.iter().copied()).collect();
    let counts = ids.into_iter().filter_map(|id| Some((id, topics.get(id)?.partitions)));
    SubscribedTopics { partitions: counts.collect() }
}

/// Whether the targets cover all partitions. They do not if a coordinator removed a member and
/// failed before it updated the targets.
fn covers_all_partitions(group: &Group) -> bool {
    let assigned: usize = group.targets.values().map(|target| target.partitions.len()).sum();
    let topics = group.topics.iter().flat_map(|topics| topics.partitions.values());
    assigned == topics.map(|count| *count as usize).sum::<usize>()
}

/// Whether each member has only partitions of its topics. When rules change, one that it may not read any more may still be
/// that of another member.
fn is_subscribed(group: &Group, resolved: &Resolved<'_>) -> bool {
    group.targets.iter().all(|(id, target)| {
        let topics = resolved.get(id.as_str());
        topics.is_some_and(|it| target.partitions.iter().all(|one| it.contains(&one.topic_id)))
    })
}

/// The assignor that most members prefer, among those with a preference. A tie goes to the first
/// one in the order of [`Assignor`].
fn preferred_assignor(group: &Group) -> Option<Assignor> {
    let mut votes: BTreeMap<Assignor, usize> = BTreeMap::new();
    for assignor in group.members.values().filter_map(|member| member.assignor) {
        *votes.entry(assignor).or_default() += 1;
    }
    let most = votes.values().copied().max()?;
    votes.into_iter().find(|(_, count)| *count == most).map(|(assignor, _)| assignor)
}

fn compute_targets(
    group: &Group,
    resolved: &Resolved<'_>,
    assignor: Assignor,
    topics: &Topics,
) -> BTreeMap<String, Target> {
    let nothing = BTreeSet::new();
    let candidates: Vec<Candidate<'_>> = group
        .members
        .iter()
        .map(|(id, member)| Candidate {
            order: member.instance.as_deref().unwrap_or(id),
            rack: member.rack.as_deref(),
            topics: BTreeSet::clone(&resolved[id.as_str()]),
            before: group.targets.get(id).map_or(&nothing, |target| &target.partitions),
        })
        .collect();
    let assigned = assignor.assign(&candidates, topics);
    let targets = assigned.into_iter().map(|partitions| Target { partitions });
    group.members.keys().cloned().zip(targets).collect()
}
