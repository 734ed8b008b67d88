//! The replayed records of one Streams group, and what follows from them. It contains no decisions.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tidemark_protocol::{
    Failure, TopicId, TopicPartition,
    kafka::streams::{Subtopology, Topology},
};

use super::record::{Current, Member, Offsets, Plan, Role, StreamsChange, Task, Tasks};
use crate::{
    groups::{
        checks::{check_holder, unknown_member},
        footprint::replaced,
        maps::put,
        record::Epochs,
        request::LEAVE_STATIC_EPOCH,
    },
    topics::Topics,
};

/// The part of a group that only Streams groups have.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StreamsGroup {
    /// Only missing while a compacted log is loading.
    pub(super) topology: Option<Topology>,
    pub(in crate::groups) plan: Option<Plan>,
    pub(super) shutdown_by: Option<String>,
    pub(in crate::groups) members: BTreeMap<String, Member>,
    pub(super) targets: BTreeMap<String, Tasks>,
    pub(in crate::groups) currents: BTreeMap<String, Current>,
    pub(super) offsets: BTreeMap<String, Offsets>,
    /// The members that may be running each task: an index over `currents`.
    holders: BTreeSet<(Task, Role, Arc<str>)>,
}

impl StreamsGroup {
    /// The partitions that the members' active tasks read.
    pub fn assigned_partitions(&self) -> impl Iterator<Item = TopicPartition> {
        let currents = self.currents.values();
        currents.flat_map(|current| self.partitions_of(&current.progress.assigned, Role::Active))
    }

    pub(in crate::groups) fn apply(&mut self, change: StreamsChange) {
        match change {
            StreamsChange::Topology(value) => self.topology = value,
            StreamsChange::Plan(value) => self.plan = value,
            StreamsChange::Shutdown(value) => self.shutdown_by = value,
            StreamsChange::Member(id, value) => put(&mut self.members, id, value),
            StreamsChange::Target(id, value) => put(&mut self.targets, id, value),
            StreamsChange::Offsets(id, value) => put(&mut self.offsets, id, value),
            StreamsChange::Current(id, value) => {
                let holder = Arc::<str>::from(id.as_str());
                let entry = |(task, role): &(Task, Role)| (*task, *role, Arc::clone(&holder));
                for held in self.currents.get(&id).iter().flat_map(|it| it.progress.held()) {
                    self.holders.remove(&entry(held));
                }
                self.holders.extend(value.iter().flat_map(|it| it.progress.held()).map(entry));
                put(&mut self.currents, id, value);
            }
        }
    }

    /// See [`replaced`].
    pub(in crate::groups) fn footprint_of(&self, change: &StreamsChange) -> (usize, usize) {
        match change {
            StreamsChange::Topology(new) => replaced(self.topology.as_ref(), new.as_ref()),
            StreamsChange::Plan(new) => replaced(self.plan.as_ref(), new.as_ref()),
            StreamsChange::Shutdown(_) => (0, 0),
            StreamsChange::Member(id, new) => replaced(self.members.get(id), new.as_ref()),
            StreamsChange::Target(id, new) => replaced(self.targets.get(id), new.as_ref()),
            StreamsChange::Current(id, new) => replaced(self.currents.get(id), new.as_ref()),
            StreamsChange::Offsets(id, new) => replaced(self.offsets.get(id), new.as_ref()),
        }
    }

    pub(in crate::groups) fn is_erased(&self) -> bool {
        *self == Self::default()
    }

    /// Refuses what no coordinator writes.
    pub(in crate::groups) fn check(&self, epochs: Epochs) -> Result<(), String> {
        if self.topology.is_none() || (self.plan.is_none() && !self.members.is_empty()) {
            return Err("its topology or its plan is missing".to_owned());
        }
        let ids = || self.members.keys();
        if !ids().eq(self.targets.keys())
            || !ids().eq(self.currents.keys())
            || !self.offsets.keys().all(|id| self.members.contains_key(id))
        {
            return Err("its members and their assignments do not match".to_owned());
        }
        if let Some((id, _)) =
            self.currents.iter().find(|(_, current)| current.progress.epoch > epochs.assignment)
        {
            return Err(format!("member {id:?} is ahead of {epochs:?}"));
        }
        let mut pairs = self.holders.iter().zip(self.holders.iter().skip(1));
        match pairs.find(|(first, second)| first.0 == second.0 && second.1 == Role::Active) {
            Some(((task, _, one), (_, _, other))) => {
                Err(format!("{task:?} is active on {one:?} and on {other:?}"))
            }
            None => Ok(()),
        }
    }

    pub(super) fn topology(&self) -> &Topology {
        self.topology.as_ref().expect("a loaded group has a topology")
    }

    /// The subtopologies are stored in the order of [`super::topology::order`].
    pub(super) fn task(&self, subtopology: &str, partition: i32) -> Option<Task> {
        let wanted = super::topology::order(subtopology);
        let all = &self.topology().subtopologies;
        let found = all.binary_search_by_key(&wanted, |one| super::topology::order(&one.id));
        Some(Task { subtopology: found.ok()?, partition: partition.try_into().ok()? })
    }

    /// The members that may be running the task.
    pub(super) fn holders(&self, task: Task) -> impl Iterator<Item = (Role, &str)> {
        let from = self.holders.range((task, Role::Active, Arc::default())..);
        from.take_while(move |held| held.0 == task).map(|(_, role, id)| (*role, &**id))
    }

    /// The number of active and standby tasks that the members may be running.
    pub(super) fn held_count(&self) -> usize {
        self.holders.len()
    }

    pub(super) fn member_of_instance(&self, instance: &str) -> Option<&str> {
        let is_it = |member: &Member| member.instance.as_deref() == Some(instance);
        self.members.iter().find(|(_, member)| is_it(member)).map(|(id, _)| id.as_str())
    }

    /// Returns the member. If the request names an instance, the member must hold it.
    pub(in crate::groups) fn require_member(
        &self,
        name: &str,
        id: &str,
        instance: Option<&str>,
    ) -> Result<&Member, Failure> {
        let member = self.members.get(id);
        if member.is_none_or(|member| member.instance.as_deref() != instance) {
            check_holder(id, instance.and_then(|instance| self.member_of_instance(instance)))?;
        }
        member.ok_or_else(|| unknown_member(name, id))
    }

    /// Whether it is a static member that left temporarily and keeps its place.
    pub(super) fn is_away(&self, id: &str) -> bool {
        self.currents.get(id).is_some_and(|current| current.progress.epoch == LEAVE_STATIC_EPOCH)
    }

    /// The partitions that those of the tasks read that have the role.
    pub(super) fn partitions_of(&self, tasks: &Tasks, role: Role) -> BTreeSet<TopicPartition> {
        let tasks = tasks.iter().filter(|task| task.1 == role);
        tasks.flat_map(|(task, _)| self.partitions(*task)).collect()
    }

    /// The partitions of the active tasks that the member has held ever since that epoch.
    pub(in crate::groups) fn partitions_held_since(
        &self,
        id: &str,
        epoch: i32,
    ) -> BTreeSet<TopicPartition> {
        let tasks = self.currents[id].active_since.iter().filter(|(_, since)| **since <= epoch);
        tasks.flat_map(|(task, _)| self.partitions(*task)).collect()
    }

    /// The topics that the members read, or wait to read.
    pub(in crate::groups) fn read_topics(&self, topics: &Topics) -> BTreeSet<TopicId> {
        let read = self.topology().subtopologies.iter().filter(|_| !self.members.is_empty());
        read.flat_map(Subtopology::inputs)
            .filter_map(|name| Some(topics.by_name(name)?.id))
            .collect()
    }

    fn partitions(&self, task: Task) -> impl Iterator<Item = TopicPartition> {
        let Task { subtopology, partition } = task;
        let inputs = self.plan.as_ref().and_then(|plan| plan.inputs.as_ref()?.get(subtopology));
        let long_enough = inputs.into_iter().flatten().take_while(move |input| partition < input.1);
        long_enough.map(move |&(topic_id, _)| TopicPartition { topic_id, partition })
    }
}
