//! Target assignments: a new group epoch and the partitions that each member will have in it.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use tidemark_protocol::TopicId;

use super::ConsumerMembership;
use crate::{
    groups::{
        GroupConfig,
        assignor::{Assignor, Candidate},
        context::Cause,
        record::{Change, Epochs, SubscribedTopics, Target},
        state::Group,
        subscription::{self, Resolved},
    },
    topics::Topics,
};

impl ConsumerMembership<'_> {
    /// Computes new targets in a new group epoch, unless the targets are still valid.
    pub(in crate::groups) fn update_targets(&mut self, name: &str, cause: Cause) {
        let Some(group) = self.context.state.group(name) else { return };
        if group.epochs.is_none() && cause == Cause::Topics {
            return;
        }
        let resolved = subscription::resolve(&group.members, &self.context.topics);
        let topics = subscribed_topics(&resolved, &self.context.topics);
        let topics = (!topics.partitions.is_empty()).then_some(topics);
        let same_topics = topics == group.topics;
        if cause == Cause::Topics
            && same_topics
            && covers_all_partitions(group)
            && is_subscribed(group, &resolved)
        {
            return;
        }
        let assignor = assignor_of(Some(group), &self.context.config);
        let targets = compute_targets(group, &resolved, assignor, &self.context.topics);
        let epoch = group.epochs.map_or(1, |epochs| epochs.epoch + 1);
        let changed: Vec<(String, Target)> = targets
            .into_iter()
            .filter(|(id, target)| group.targets.get(id) != Some(target))
            .collect();

        let name = name.to_owned();
        if !same_topics {
            self.context.write(Change::Topics(name.clone(), topics));
        }
        for (member, target) in changed {
            self.context.release_heartbeat(&name, &member);
            self.context.write(Change::Target(name.clone(), member, Some(target)));
        }
        let epochs = Epochs { epoch, assignment: epoch, empty_since_ms: None };
        self.context.write(Change::Epochs(name, Some(epochs)));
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
