//! What clients are told about a Streams group: the responses to heartbeats, and descriptions.

use std::collections::BTreeMap;

use tidemark_protocol::{
    ErrorCode, Failure, TopicPartition,
    kafka::streams::{
        Assignment, DescribedGroup, DescribedMember, DescribedSubtopology, DescribedTopology,
        EndpointPartitions, HeartbeatRequest, HeartbeatResponse, Status, Subtopology, TaskIds,
        TaskOffset, TopicInfo, TopicPartitions, status,
    },
    messages::GroupState,
};

use super::{
    StreamsGroup, StreamsHeartbeat, StreamsMembership, StreamsOutcome,
    record::{Member, Role, Task, Tasks},
    topology::{Counts, configure, counted},
};
use crate::{
    groups::{
        JOIN_EPOCH, MemberDescription, Subscription, checks::check_group_name, context::Context,
        record::MemberState,
    },
    topics::Topics,
};

/// The name of the only assignor.
pub const ASSIGNOR: &str = "sticky";
/// How often members report their task offsets. Kafka's default.
const TASK_OFFSET_INTERVAL_MS: i32 = 60_000;
/// Kafka's default. It applies to warm-up tasks, which are never assigned.
const ACCEPTABLE_RECOVERY_LAG: i64 = 10_000;
/// The endpoints list all tasks, and change with every step of a rebalance. In a group with more tasks than
/// this, a member gets them only once it has reached its target.
const EAGER_ENDPOINTS_TASKS_MAX: usize = 1_000;

/// Kafka's name for the state of a Streams group.
pub fn state_name(state: GroupState) -> &'static str {
    match state {
        GroupState::Empty => "Empty",
        GroupState::PreparingRebalance => "NotReady",
        GroupState::CompletingRebalance => "Assigning",
        GroupState::Reconciling => "Reconciling",
        GroupState::Stable => "Stable",
    }
}

pub(super) fn leave_response(request: &HeartbeatRequest) -> StreamsOutcome {
    let mut response = HeartbeatResponse::default();
    response.member_id.clone_from(&request.member_id);
    (response.member_epoch, response.status) = (request.member_epoch, Some(Vec::new()));
    response.acceptable_recovery_lag = -1;
    StreamsOutcome { response, missing_topics: Vec::new() }
}

impl StreamsMembership<'_> {
    pub(super) fn respond(
        &mut self,
        beat: &StreamsHeartbeat,
        owned: Option<&Tasks>,
    ) -> StreamsOutcome {
        let HeartbeatRequest { group_id: name, member_id: id, member_epoch, .. } = &beat.request;
        // Every change writes a record, so an offset identifies the endpoints, also after a failover.
        let offset = i32::try_from(self.context.next_offset() % (1 << 31)).expect("it has 31 bits");
        let endpoints_epoch = *self.soft_state(name).endpoints_epoch.get_or_insert(offset);
        let problem = self.soft_state(name).problem.clone();
        let group = self.group(name);
        // A member may see the topics of its own topology, which an older one need not share.
        let is_stale = group.members[id].topology_epoch < group.topology().epoch;
        let (problem, missing_topics) = problem.filter(|_| !is_stale).unzip();
        let (current, mut response) = (&group.currents[id], HeartbeatResponse::default());
        let (progress, mut interval_ms) = (&current.progress, self.heartbeat_interval_ms(beat));
        let is_delayed = problem.is_none() && self.context.is_delayed(name);
        let is_settled = current.is_confirmed && progress.state == MemberState::Stable;
        let expects_change = is_delayed || !is_settled || self.context.is_assignment_pending(name);
        // The client waits for source topics for twice the interval of the first such response.
        let lacks_sources =
            problem.as_ref().is_some_and(|it| it.code == status::MISSING_SOURCE_TOPICS);
        if expects_change && !lacks_sources {
            interval_ms = interval_ms.min(self.context.config.reconcile_interval_ms);
        }
        let differs = owned.is_some_and(|owned| *owned != progress.assigned);
        if *member_epoch == JOIN_EPOCH || !current.is_confirmed || differs {
            response.active_tasks = Some(group.task_ids(&progress.assigned, Role::Active));
            response.standby_tasks = Some(group.task_ids(&progress.assigned, Role::Standby));
            response.warmup_tasks = Some(Vec::new());
        }
        response.endpoint_information_epoch = beat.request.endpoint_information_epoch;
        if response.endpoint_information_epoch != endpoints_epoch
            && !is_stale
            && (!expects_change || group.held_count() <= EAGER_ENDPOINTS_TASKS_MAX)
        {
            response.partitions_by_user_endpoint = Some(group.endpoints(&self.context.topics));
            response.endpoint_information_epoch = endpoints_epoch;
        }
        let delayed = is_delayed.then(|| {
            Status::new(status::ASSIGNMENT_DELAYED, "the group waits for more members to join")
        });
        response.status =
            Some(problem.or(delayed).into_iter().chain(group.statuses(beat)).collect());
        (response.member_id, response.member_epoch) = (id.clone(), progress.epoch);
        response.heartbeat_interval_ms = i32::try_from(interval_ms).unwrap_or(i32::MAX);
        response.task_offset_interval_ms = TASK_OFFSET_INTERVAL_MS;
        response.acceptable_recovery_lag = ACCEPTABLE_RECOVERY_LAG;
        StreamsOutcome { response, missing_topics: missing_topics.unwrap_or_default() }
    }

    /// The interval of a member that has reached its target.
    pub(super) fn heartbeat_interval_ms(&self, beat: &StreamsHeartbeat) -> u64 {
        let (own, config) = (&beat.settings, &self.context.config);
        let session_timeout_ms = own.session_timeout_ms.unwrap_or(config.session_timeout_ms);
        own.heartbeat_interval_ms
            .unwrap_or(config.heartbeat_interval_ms)
            .min(session_timeout_ms / 3)
    }

    pub(super) fn describe(&self, name: &str) -> Result<DescribedGroup, Failure> {
        check_group_name(name)?;
        let group = self.context.streams(name).ok_or_else(|| {
            Failure::new(ErrorCode::UnknownGroup, format!("there is no Streams group {name:?}"))
        })?;
        let ready = configure(group.topology(), &self.context.topics);
        let counts = ready.map_or_default(|ready| ready.internal);
        let subtopologies = group.topology().subtopologies.iter();
        let mut subtopologies: Vec<_> = subtopologies.map(|one| described(one, &counts)).collect();
        subtopologies.sort_by(|left, right| left.id.cmp(&right.id));
        let mut topology = DescribedTopology::default();
        (topology.epoch, topology.subtopologies) = (group.topology().epoch, Some(subtopologies));
        let (mut shown, epoch) = (DescribedGroup::default(), self.context.group_epoch(name));
        name.clone_into(&mut shown.group_id);
        state_name(group.state(name, self.context)).clone_into(&mut shown.group_state);
        (shown.group_epoch, shown.assignment_epoch, shown.topology) =
            (epoch, self.context.assignment_epoch(name), Some(topology));
        shown.members = group.members.iter().map(|(id, it)| group.described(id, it)).collect();
        shown.assignor_name = Some(ASSIGNOR.to_owned());
        Ok(shown)
    }
}

impl StreamsGroup {
    /// See [`STREAMS`](tidemark_protocol::messages::STREAMS) for the meaning of the classic states.
    pub(in crate::groups) fn state(&self, name: &str, context: &Context) -> GroupState {
        let epoch = context.group_epoch(name);
        let is_settled = |id: &String| {
            let progress = &self.currents[id].progress;
            self.is_away(id) || (progress.state == MemberState::Stable && progress.epoch == epoch)
        };
        if self.members.is_empty() {
            GroupState::Empty
        } else if self.plan.as_ref().is_none_or(|plan| plan.inputs.is_none()) {
            GroupState::PreparingRebalance
        } else if context.is_delayed(name) || context.is_assignment_pending(name) {
            GroupState::CompletingRebalance
        } else if self.members.keys().all(is_settled) {
            GroupState::Stable
        } else {
            GroupState::Reconciling
        }
    }

    /// Describes the members as consumers of the partitions of their active tasks.
    pub(in crate::groups) fn describe_members(
        &self,
        name: &str,
        context: &Context,
    ) -> Vec<MemberDescription> {
        let describe = |(id, member): (&String, &Member)| {
            let progress = &self.currents[id].progress;
            MemberDescription {
                member: id.clone(),
                instance: member.instance.clone(),
                client_id: member.client_id.clone(),
                host: member.host.clone(),
                epoch: progress.epoch,
                state: progress.state,
                is_away: self.is_away(id),
                assigned: self.partitions_of(&progress.assigned, Role::Active),
                revoking: self.partitions_of(&progress.revoking, Role::Active),
                target: self.partitions_of(&self.targets[id], Role::Active),
                is_classic: false,
                subscription: Subscription::default(),
                rack: member.rack.clone(),
                classic_metadata: Vec::new(),
                classic_assignment: Vec::new(),
                session_deadline_ms: context.session_deadline_ms(name, id),
                revocation_deadline_ms: context.revocation_deadline_ms(name, id),
            }
        };
        self.members.iter().map(describe).collect()
    }

    /// The statuses that do not keep the group from assigning tasks.
    fn statuses(&self, beat: &StreamsHeartbeat) -> impl Iterator<Item = Status> + use<> {
        let (member, epoch) = (&self.members[&beat.request.member_id], self.topology().epoch);
        let stale = (member.topology_epoch < epoch).then(|| {
            let own = member.topology_epoch;
            let detail = format!("the group has topology epoch {epoch}, and the member has {own}");
            Status::new(status::STALE_TOPOLOGY, detail)
        });
        let shutdown = self.shutdown_by.as_ref().map(|id| {
            let detail = format!("member {id} has asked the whole application to shut down");
            Status::new(status::SHUTDOWN_APPLICATION, detail)
        });
        let required = beat.settings.required_tags.iter().map(String::as_str);
        let missing: Vec<_> =
            required.filter(|key| !member.tags.iter().any(|tag| tag.key == *key)).collect();
        let untagged = (!missing.is_empty()).then(|| {
            let detail =
                format!("client tags are missing: {}; set client.tag.*", missing.join(", "));
            Status::new(status::MISSING_CLIENT_TAGS, detail)
        });
        [stale, shutdown, untagged].into_iter().flatten()
    }

    /// The id of the task's subtopology, and its partition.
    fn name_of(&self, task: Task) -> (&str, i32) {
        let subtopology = self.topology().subtopologies.get(task.subtopology);
        (subtopology.map_or("", |one| &one.id), task.partition.cast_signed())
    }

    fn task_ids(&self, tasks: &Tasks, role: Role) -> Vec<TaskIds> {
        let named = tasks.iter().filter(|one| one.1 == role).map(|one| self.name_of(one.0));
        by_name(named).map(|(id, partitions)| TaskIds::new(id, partitions)).collect()
    }

    /// Where interactive queries find each partition's state.
    fn endpoints(&self, topics: &Topics) -> Vec<EndpointPartitions> {
        let of_member = |(id, member): (&String, &Member)| {
            let partitions = |role| {
                let partitions = self.partitions_of(&self.currents[id].progress.assigned, role);
                let name = |one: TopicPartition| {
                    Some((topics.get(one.topic_id)?.name.as_str(), one.partition.cast_signed()))
                };
                let named = by_name(partitions.into_iter().filter_map(name));
                named.map(|(topic, partitions)| TopicPartitions::new(topic, partitions)).collect()
            };
            let mut shown = EndpointPartitions::default();
            shown.user_endpoint = member.endpoint.clone()?;
            shown.active_partitions = partitions(Role::Active);
            shown.standby_partitions = partitions(Role::Standby);
            Some(shown)
        };
        self.members.iter().filter_map(of_member).collect()
    }

    fn described(&self, id: &str, member: &Member) -> DescribedMember {
        let assignment = |tasks| {
            let mut shown = Assignment::default();
            shown.active = self.task_ids(tasks, Role::Active);
            shown.standby = self.task_ids(tasks, Role::Standby);
            shown
        };
        let listed = |offsets: &BTreeMap<Task, i64>| {
            let named = offsets.iter().map(|(task, offset)| (self.name_of(*task), *offset));
            named.map(|((id, partition), offset)| TaskOffset::new(id, partition, offset)).collect()
        };
        let (progress, member) = (&self.currents[id].progress, member.clone());
        let mut shown = DescribedMember::default();
        (shown.member_id, shown.member_epoch) = (id.to_owned(), progress.epoch);
        (shown.instance_id, shown.rack_id) = (member.instance, member.rack);
        (shown.client_id, shown.client_host) = (member.client_id, format!("/{}", member.host));
        (shown.topology_epoch, shown.process_id) = (member.topology_epoch, member.process);
        (shown.user_endpoint, shown.client_tags) = (member.endpoint, member.tags);
        if let Some(offsets) = self.offsets.get(id) {
            shown.task_offsets = listed(&offsets.positions);
            shown.task_end_offsets = listed(&offsets.ends);
        }
        // A member that is away runs nothing, but its tasks wait for it.
        shown.assignment =
            assignment(if self.is_away(id) { &self.targets[id] } else { &progress.assigned });
        shown.target_assignment = assignment(&self.targets[id]);
        shown
    }
}

fn by_name<'a>(
    partitions: impl Iterator<Item = (&'a str, i32)>,
) -> impl Iterator<Item = (&'a str, Vec<i32>)> {
    let mut grouped = BTreeMap::<_, Vec<_>>::new();
    for (name, partition) in partitions {
        grouped.entry(name).or_default().push(partition);
    }
    grouped.into_iter()
}

fn described(one: &Subtopology, counts: &Counts<'_>) -> DescribedSubtopology {
    let with_counts = |topics: &[TopicInfo]| {
        let mut topics: Vec<_> = topics.iter().map(|topic| counted(topic, counts)).collect();
        topics.sort_by(|left, right| left.name.cmp(&right.name));
        topics
    };
    let mut shown = DescribedSubtopology::default();
    (shown.id, shown.source_topics) = (one.id.clone(), one.source_topics.clone());
    shown.repartition_sink_topics.clone_from(&one.repartition_sink_topics);
    shown.source_topics.sort();
    shown.repartition_sink_topics.sort();
    shown.state_changelog_topics = with_counts(&one.state_changelog_topics);
    shown.repartition_source_topics = with_counts(&one.repartition_source_topics);
    shown
}
