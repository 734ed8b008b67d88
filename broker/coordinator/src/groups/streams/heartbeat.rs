//! The heartbeats of Streams members: validation, joining, staying and leaving. A rejected heartbeat
//! writes nothing.

use std::collections::BTreeMap;

use tidemark_protocol::{
    ErrorCode, Failure,
    kafka::streams::{HeartbeatRequest, TaskOffset, Topology},
    messages::RemovalReason,
};

use super::{
    StreamsGroup, StreamsHeartbeat, StreamsMembership, StreamsOutcome, check_topology,
    record::{Member, Offsets, Role, StreamsChange, TASK_BYTES, Task, Tasks},
    response::leave_response,
    topology::{configure, sorted, task_count},
};
use crate::{
    decision::Now,
    groups::{
        GroupConfig, JOIN_EPOCH, LEAVE_STATIC_EPOCH,
        checks::{check_group_name, check_instance, check_name, unknown_member},
        classic::ClassicMembership,
        context::Timer,
        footprint::Footprint,
        reconcile::check_epoch,
        record::Change,
    },
    limits::{CLIENT_TAGS_MAX, ENDPOINT_HOST_BYTES_MAX, NAME_BYTES_MAX, TASKS_MAX},
};

impl StreamsMembership<'_> {
    pub(super) fn heartbeat(
        &mut self,
        now: Now,
        beat: &StreamsHeartbeat,
    ) -> Result<StreamsOutcome, Failure> {
        let request = &beat.request;
        let HeartbeatRequest { group_id: name, member_id: id, member_epoch: epoch, .. } = request;
        check_heartbeat(beat)?;
        self.check_order(beat)?;
        if *epoch < JOIN_EPOCH {
            self.leave(now, beat)?;
            return Ok(leave_response(request));
        }
        let (is_changed, owned) = match &request.topology {
            Some(topology) => (self.join(now, beat, topology)?, Some(Tasks::new())),
            None => self.stay(now, beat)?,
        };
        self.context.soft_state_mut(name).sequences.insert(id.clone(), beat.connected_ms);
        self.context.renew_session(now, name, id);
        self.note_shutdown(request);
        self.store_offsets(request);
        self.note_settings(beat);
        let standby_replicas = Some(beat.settings.standby_replicas);
        if is_changed || self.group(name).standby_replicas() != standby_replicas {
            self.reassign(now, name);
        }
        if self.context.stale_targets.remove(name).is_some() {
            self.check_targets(name);
        }
        self.advance(now, name, id, owned.as_ref(), *epoch == JOIN_EPOCH);
        Ok(self.respond(beat, owned.as_ref()))
    }

    /// Refuses a heartbeat that a later one has overtaken: it might release tasks that the member has
    /// started since. The client reacts to both errors with a complete heartbeat.
    fn check_order(&mut self, beat: &StreamsHeartbeat) -> Result<(), Failure> {
        let HeartbeatRequest { group_id: name, member_id: id, member_epoch, .. } = &beat.request;
        let current = self.context.streams(name).and_then(|group| group.currents.get(id));
        let Some(is_confirmed) = current.map(|current| current.is_confirmed) else { return Ok(()) };
        let confirms = *member_epoch > JOIN_EPOCH && beat.request.active_tasks.is_some();
        let may_release = *member_epoch == JOIN_EPOCH || (confirms && !is_confirmed);
        let connections = &mut self.context.soft_state_mut(name).sequences;
        match connections.get(id) {
            Some(latest_ms) if beat.connected_ms < *latest_ms => {
                let message = "the member has sent a heartbeat on a newer connection; reconnect";
                Err(Failure::new(ErrorCode::NotCoordinator, message))
            }
            // The previous coordinator may have answered a later heartbeat.
            None if may_release => {
                connections.insert(id.clone(), beat.connected_ms);
                let message = format!("group {name:?} has a new coordinator; resend the heartbeat");
                Err(Failure::new(ErrorCode::CoordinatorLoading, message))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the targets have to be updated.
    fn join(
        &mut self,
        now: Now,
        beat: &StreamsHeartbeat,
        topology: &Topology,
    ) -> Result<bool, Failure> {
        let HeartbeatRequest { group_id: name, member_id: id, .. } = &beat.request;
        let topology = sorted(topology);
        let mut member = updated_member(&Member::default(), beat, &self.context.config);
        member.topology_epoch = topology.epoch;
        self.context.check_group_count(name)?;
        let group = self.context.streams(name).filter(|group| !group.members.is_empty());
        let Some(group) = group else {
            self.check_beginning(beat, &topology)?;
            self.begin(now, beat, topology);
            return Ok(self.write_member(name, id, member));
        };
        let stored = group.topology();
        if topology.epoch >= stored.epoch && topology != *stored {
            let message = format!(
                "group {name:?} has members with another topology; stop them all, and wait until \
                 the group is empty"
            );
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        }
        if let Some(old) = self.replaced_member(now, group, &beat.request)? {
            // The new member takes over the place, so no other member is affected.
            let before = group.members[&old].clone();
            let knows_tasks = topology.epoch == stored.epoch;
            let target = if knows_tasks { group.targets[&old].clone() } else { Tasks::new() };
            self.write(name, StreamsChange::Member(id.clone(), Some(before)));
            self.write(name, StreamsChange::Target(id.clone(), Some(target)));
            self.remove(now, name, &old, RemovalReason::Replaced);
        }
        Ok(self.write_member(name, id, member))
    }

    /// Refuses the first member of a group that has members of another protocol, or for which there is no
    /// memory.
    fn check_beginning(&self, beat: &StreamsHeartbeat, topology: &Topology) -> Result<(), Failure> {
        let name = &beat.request.group_id;
        if self.context.member_count(name) > 0 {
            let message = format!(
                "group {name:?} has members of another protocol; stop them, and wait until the group \
                 is empty"
            );
            return Err(Failure::new(ErrorCode::GroupProtocolMismatch, message));
        }
        if self.context.streams(name).is_some_and(|group| group.topology() == topology) {
            return self.context.check_headroom();
        }
        let ready = configure(topology, &self.context.topics).ok();
        let tasks: u32 = ready.iter().flat_map(|ready| &ready.inputs).map(task_count).sum();
        let copies = 1 + beat.settings.standby_replicas as usize;
        self.context.check_memory(topology.bytes() + tasks as usize * copies * TASK_BYTES)
    }

    /// Makes a Streams group of a group without members. It keeps its offsets, and its epoch continues.
    fn begin(&mut self, now: Now, beat: &StreamsHeartbeat, topology: Topology) {
        let name = &beat.request.group_id;
        ClassicMembership::new(self.context).hand_over_epoch(name);
        if self.context.state.group(name).is_some_and(|group| group.topics.is_some()) {
            self.context.write(Change::Topics(name.clone(), None));
        }
        // Its last members may have expired together with many others, and its targets may be pending.
        if self.context.streams(name).is_some_and(|group| group.plan.is_some()) {
            self.write(name, StreamsChange::Plan(None));
        }
        if self.context.streams(name).is_none_or(|group| *group.topology() != topology) {
            self.write(name, StreamsChange::Topology(Some(topology)));
        }
        let default_ms = self.context.config.initial_rebalance_delay_ms;
        let delay_ms = beat.settings.initial_delay_ms.unwrap_or(default_ms);
        if delay_ms > 0 {
            let timer = Timer::FirstAssignment { group: name.clone() };
            self.context.deadlines.set(timer, now.mono_ms + delay_ms);
        }
    }

    /// Checks whether a member may join a group that has members. Returns the static member that it
    /// replaces, if any.
    fn replaced_member(
        &self,
        now: Now,
        group: &StreamsGroup,
        request: &HeartbeatRequest,
    ) -> Result<Option<String>, Failure> {
        let HeartbeatRequest { group_id: name, member_id: id, instance_id, .. } = request;
        if let Some(member) = group.members.get(id) {
            if member.instance == *instance_id {
                return Ok(None);
            }
            let message = format!("member {id:?} has joined with another instance id");
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        }
        match instance_id.as_deref().and_then(|instance| group.member_of_instance(instance)) {
            Some(holder) if group.is_away(holder) => Ok(Some(holder.to_owned())),
            Some(holder) => {
                let host = &group.members[holder].host;
                Err(self.context.unreleased_instance(now, name, holder, host))
            }
            None => {
                self.context.check_member_count(name, group.members.len())?;
                self.context.check_headroom().map(|()| None)
            }
        }
    }

    /// Returns the same as [`Self::join`], and the tasks that the member reports.
    fn stay(
        &mut self,
        now: Now,
        beat: &StreamsHeartbeat,
    ) -> Result<(bool, Option<Tasks>), Failure> {
        let HeartbeatRequest { group_id: name, member_id: id, instance_id, .. } = &beat.request;
        let group = self.context.streams(name).ok_or_else(|| unknown_member(name, id))?;
        let before = group.require_member(name, id, instance_id.as_deref())?;
        let (current, owned) = (&group.currents[id], owned_tasks(group, &beat.request)?);
        let (epoch, previous_epoch) = (current.progress.epoch, current.progress.previous_epoch);
        check_epoch(id, beat.request.member_epoch, epoch, previous_epoch, || {
            let is_held = |(task, _): &(Task, Role)| group.holders(*task).any(|it| it.1 == id);
            owned.as_ref().is_some_and(|owned| owned.iter().all(is_held))
        })?;
        let mut member = updated_member(before, beat, &self.context.config);
        member.instance.clone_from(&before.instance);
        if !current.is_confirmed && owned.is_none() {
            self.await_report(now, beat)?;
        }
        Ok((self.write_member(name, id, member), owned))
    }

    /// Kafka Streams reports its tasks only after a change, or after an error. A member that joins again
    /// and gets the same tasks may therefore never confirm them, unless an error makes it.
    fn await_report(&mut self, now: Now, beat: &StreamsHeartbeat) -> Result<(), Failure> {
        let HeartbeatRequest { group_id: name, member_id: id, .. } = &beat.request;
        let next_ms = now.mono_ms + 2 * self.heartbeat_interval_ms(beat);
        let due_ms = self.soft_state(name).reports_due_ms.entry(id.clone()).or_insert(next_ms);
        if now.mono_ms < *due_ms {
            return Ok(());
        }
        *due_ms = next_ms;
        self.context.renew_session(now, name, id);
        let message =
            "the member has not reported its assigned tasks; resend the heartbeat with them";
        Err(Failure::new(ErrorCode::CoordinatorLoading, message))
    }

    fn leave(&mut self, now: Now, beat: &StreamsHeartbeat) -> Result<(), Failure> {
        let request = &beat.request;
        let HeartbeatRequest { group_id: name, member_id: id, instance_id, .. } = request;
        let group = self.context.streams(name).ok_or_else(|| unknown_member(name, id))?;
        let is_static = group.require_member(name, id, instance_id.as_deref())?.instance.is_some();
        self.note_shutdown(request);
        self.note_settings(beat);
        if is_static && request.member_epoch == LEAVE_STATIC_EPOCH {
            self.leave_temporarily(now, name, id);
        } else {
            self.remove(now, name, id, RemovalReason::Left);
            self.reassign(now, name);
        }
        Ok(())
    }

    /// Returns the same as [`Self::join`].
    fn write_member(&mut self, name: &str, id: &str, member: Member) -> bool {
        let before = self.group(name).members.get(id);
        if before == Some(&member) {
            return false;
        }
        let is_same_to_assignor = before.is_some_and(|before| {
            (&before.process, before.topology_epoch) == (&member.process, member.topology_epoch)
        });
        if before.and_then(|before| before.endpoint.as_ref()) != member.endpoint.as_ref() {
            self.soft_state(name).endpoints_epoch = None;
        }
        self.write(name, StreamsChange::Member(id.to_owned(), Some(member)));
        if !self.group(name).targets.contains_key(id) {
            self.write(name, StreamsChange::Target(id.to_owned(), Some(Tasks::new())));
        }
        !is_same_to_assignor
    }

    fn note_settings(&mut self, beat: &StreamsHeartbeat) {
        let soft_state = self.soft_state(&beat.request.group_id);
        soft_state.standby_replicas = Some(beat.settings.standby_replicas);
        soft_state.assignment_interval_ms = beat.settings.assignment_interval_ms;
    }

    fn note_shutdown(&mut self, request: &HeartbeatRequest) {
        let HeartbeatRequest { group_id: name, member_id: id, .. } = request;
        if request.shutdown_application && self.group(name).shutdown_by.is_none() {
            self.write(name, StreamsChange::Shutdown(Some(id.clone())));
        }
    }

    /// The offsets only make later assignments cheaper, so they are ignored while memory is short.
    fn store_offsets(&mut self, request: &HeartbeatRequest) {
        let HeartbeatRequest { group_id: name, member_id: id, .. } = request;
        if request.task_offsets.is_none() && request.task_end_offsets.is_none() {
            return;
        }
        let (group, none) = (self.group(name), Offsets::default());
        let before = group.offsets.get(id).unwrap_or(&none);
        let read = |reported: Option<&Vec<TaskOffset>>, before: &BTreeMap<Task, i64>| {
            let Some(reported) = reported else { return before.clone() };
            // A state directory may have tasks of an earlier topology.
            let known = reported.iter().filter_map(|one| {
                Some((group.task(&one.subtopology_id, one.partition)?, one.offset))
            });
            known.take(TASKS_MAX).collect()
        };
        let offsets = Offsets {
            positions: read(request.task_offsets.as_ref(), &before.positions),
            ends: read(request.task_end_offsets.as_ref(), &before.ends),
        };
        let more_bytes = offsets.bytes().saturating_sub(before.bytes());
        if offsets != *before && self.context.has_memory(more_bytes) {
            self.write(name, StreamsChange::Offsets(id.clone(), Some(offsets)));
        }
    }
}

/// Refuses what is invalid in any state of the group.
fn check_heartbeat(beat: &StreamsHeartbeat) -> Result<(), Failure> {
    let request = &beat.request;
    check_group_name(&request.group_id)?;
    check_name("member id", &request.member_id)?;
    check_instance(request.instance_id.as_deref())?;
    request.rack_id.as_deref().map_or(Ok(()), |rack| check_name("rack", rack))?;
    let tags = request.client_tags.as_deref().unwrap_or_default();
    let host_bytes = request.user_endpoint.as_ref().map_or(0, |endpoint| endpoint.host.len());
    let texts = [Some(&beat.client_id), Some(&beat.host), request.process_id.as_ref()];
    let mut texts =
        texts.into_iter().flatten().chain(tags.iter().flat_map(|it| [&it.key, &it.value]));
    let is_joining = request.member_epoch == JOIN_EPOCH;
    let lists = [&request.active_tasks, &request.standby_tasks, &request.warmup_tasks];
    let why = if tags.len() > CLIENT_TAGS_MAX || texts.any(|text| text.len() > NAME_BYTES_MAX) {
        &format!(
            "a member can have at most {CLIENT_TAGS_MAX} tags, and at most {NAME_BYTES_MAX} bytes \
             in a tag, a process id or a client id"
        )
    } else if host_bytes > ENDPOINT_HOST_BYTES_MAX {
        &format!("the host in application.server can have at most {ENDPOINT_HOST_BYTES_MAX} bytes")
    } else if request.member_epoch < LEAVE_STATIC_EPOCH {
        "the member epoch must be at least -2"
    } else if request.member_epoch == LEAVE_STATIC_EPOCH && request.instance_id.is_none() {
        "only a static member can leave temporarily"
    } else if is_joining != request.topology.is_some() {
        "a member must send its topology when it joins, and only then"
    } else if is_joining && request.rebalance_timeout_ms < 0 {
        "a member must join with a rebalance timeout"
    } else if is_joining && !lists.iter().all(|list| list.as_ref().is_some_and(Vec::is_empty)) {
        "a joining member must send empty lists of tasks"
    } else if lists.iter().any(|list| list.is_some() != lists[0].is_some()) {
        "a member must send all three lists of tasks, or none"
    } else {
        return request.topology.as_ref().map_or(Ok(()), check_topology);
    };
    Err(Failure::new(ErrorCode::InvalidRequest, why))
}

/// The member as the heartbeat describes it.
fn updated_member(before: &Member, beat: &StreamsHeartbeat, config: &GroupConfig) -> Member {
    let request = &beat.request;
    let rebalance_timeout_ms = u32::try_from(request.rebalance_timeout_ms)
        .map_or(before.rebalance_timeout_ms, |ms| ms.min(config.rebalance_timeout_ms_max));
    Member {
        instance: request.instance_id.clone(),
        rack: request.rack_id.as_ref().or(before.rack.as_ref()).cloned(),
        client_id: beat.client_id.clone(),
        host: beat.host.clone(),
        process: request.process_id.as_ref().unwrap_or(&before.process).clone(),
        endpoint: request.user_endpoint.as_ref().or(before.endpoint.as_ref()).cloned(),
        tags: request.client_tags.as_ref().unwrap_or(&before.tags).clone(),
        topology_epoch: before.topology_epoch,
        session_timeout_ms: beat.settings.session_timeout_ms.unwrap_or(config.session_timeout_ms),
        rebalance_timeout_ms,
    }
}

/// The tasks that a member reports, or `None` if they are unchanged. No warm-up task is ever assigned.
fn owned_tasks(group: &StreamsGroup, request: &HeartbeatRequest) -> Result<Option<Tasks>, Failure> {
    let (Some(active), Some(standby)) = (&request.active_tasks, &request.standby_tasks) else {
        return Ok(None);
    };
    let mut owned = Tasks::new();
    for (list, role) in [(active, Role::Active), (standby, Role::Standby)] {
        for ids in list {
            for partition in &ids.partitions {
                let task = group.task(&ids.subtopology_id, *partition).ok_or_else(|| {
                    let message = "the member reports a task that is not in the group's topology";
                    Failure::new(ErrorCode::InvalidRequest, message)
                })?;
                owned.insert((task, role));
            }
        }
    }
    Ok(Some(owned))
}
