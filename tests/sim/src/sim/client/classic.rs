//! A classic group member, modelled on Kafka's clients. It joins, waits for the other members,
//! computes the assignment if it is the leader, fetches its own assignment, sends heartbeats,
//! commits in its generation, and rejoins when told to. It may leave, crash, pause past its session
//! timeout and then commit, or lose its connections while waiting.
//!
//! Only the coordinator tracks the session: a member keeps consuming its assignment until told
//! otherwise. Two members may therefore consume a partition at the same time, but never in the same
//! generation.
//!
//! The group may also have members that use the new protocol. In that case the coordinator computes
//! the assignment, and never assigns a partition to two members at once.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tidemark_protocol::{
    ErrorCode, NodeId, Offset, TopicPartition,
    kafka::{
        StrBytes, decode_assignment, encode_embedded,
        messages::{
            ConsumerProtocolAssignment, ConsumerProtocolSubscription, GroupId, HeartbeatRequest,
            JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, SyncGroupRequest, TopicName,
            consumer_protocol_assignment as assignment,
            join_group_request::JoinGroupRequestProtocol, leave_group_request::MemberIdentity,
            sync_group_request::SyncGroupRequestAssignment,
        },
    },
    messages::GroupMember,
};

use super::{
    ClientId, ClientIo, Correlation, Protocol, REFRESH_US, RESPONSE_TIMEOUT_US, Reply, Request,
    Response,
    kafka::{index, text},
    member::GroupEvent,
    request::KafkaRequest,
    share::{Handled, Share},
    user_name,
};
use crate::sim::{
    core::{Core, Event, MS, Micros},
    network::Delivery,
    shape::LEDGER,
    trace::Who,
};

/// The timer for the member's next step.
const NEXT: u64 = 1;
const STEP_INTERVAL_US: Micros = 40 * MS;
const BEAT_US: Micros = 300 * MS;
/// The possible rebalance timeouts. They are often shorter than the session timeout, so a paused
/// static member may be part of the next generation without knowing it.
const REBALANCES_MS: [i32; 3] = [500, 500, 2_000];
/// The rebalance timeout in a group that also has members of the new protocol. It is longer than
/// the session timeout, so that no member consumes a partition that another has been assigned.
const MIXED_REBALANCE_MS: i32 = 5_000;
/// How long a member waits for a `JoinGroup` or `SyncGroup` response. It exceeds the rebalance
/// timeouts of purely classic groups.
const JOIN_US: Micros = 3_000 * MS;
/// In the old version a member gets its id when it has joined. In the new one it first gets an id
/// and must join again, and it may be static.
const OLD_JOIN: i16 = 3;
const NEW_JOIN: i16 = 9;

#[derive(Debug)]
enum Phase {
    /// The member has to join, or is waiting for the `JoinGroup` response.
    Outside,
    /// The member knows its generation, but not yet its assignment.
    Joined(Box<JoinGroupResponse>),
    Stable {
        generation: i32,
        leads: bool,
        /// Whether the coordinator computed the assignment, rather than a member.
        is_assigned: bool,
    },
}

/// A member that uses the classic protocol.
#[derive(Debug)]
pub struct Classic {
    share: Share,
    /// The instance id of a static member. A process that joins with it takes over the membership.
    instance: Option<String>,
    join_version: i16,
    restarts_often: bool,
    /// Whether its group also has members of the new protocol.
    is_mixed: bool,
    session_timeout_ms: u32,
    id: String,
    phase: Phase,
    /// The generation that the member left most recently. The next commit clears it.
    former_generation: Option<i32>,
    /// The number of partitions that the member knew of at its last `SyncGroup` request. A leader
    /// rejoins when the number changes.
    there_were: usize,
    /// The outstanding request of the group protocol.
    asked: Option<Correlation>,
    asked_us: Micros,
    next_us: Micros,
    paused_until_us: Micros,
    pub is_done: bool,
}

impl Classic {
    pub fn new(
        id: ClientId,
        group: String,
        nodes: Vec<NodeId>,
        max_bytes: usize,
        (restarts_often, is_mixed): (bool, bool),
        core: &mut Core,
    ) -> Self {
        core.after(core.now_us().max(MS), Event::Client { client: id, timer: NEXT });
        let is_static = core.chance(250) && !is_mixed;
        Self {
            share: Share::new(id, (group, Protocol::Kafka), nodes, max_bytes),
            instance: is_static.then(|| format!("instance-{id}")),
            join_version: if core.chance(500) || is_static { NEW_JOIN } else { OLD_JOIN },
            restarts_often,
            is_mixed,
            session_timeout_ms: u32::try_from(core.draw(1_000, 4_000)).expect("seconds"),
            id: String::new(),
            phase: Phase::Outside,
            former_generation: None,
            there_were: 0,
            asked: None,
            asked_us: 0,
            next_us: 0,
            paused_until_us: 0,
            is_done: false,
        }
    }

    pub fn group(&self) -> &str {
        &self.share.group
    }

    /// The member's instance id if it is static, and otherwise its member id.
    pub fn name(&self) -> &str {
        self.instance.as_deref().unwrap_or(&self.id)
    }

    /// Raises the fetch size, so that the member catches up quickly after the faults.
    pub fn speed_up(&mut self) {
        self.share.speed_up();
    }

    /// Takes the events that have occurred since the last call, for the oracles.
    pub fn take_events(&mut self) -> Vec<GroupEvent> {
        std::mem::take(&mut self.share.events)
    }

    /// The offsets of a partition's commits that have no response yet.
    pub fn pending(&self, partition: TopicPartition) -> Vec<Offset> {
        self.share.pending(partition)
    }

    /// The prefix of all of this client's member ids, which the broker derives from the client id.
    pub fn prefix(&self) -> String {
        format!("{}-", user_name(self.share.caller.id))
    }

    /// The member's generation and assignment, if it is stable.
    pub fn settled(&self) -> Option<(i32, BTreeSet<TopicPartition>)> {
        let Phase::Stable { generation, .. } = self.phase else { return None };
        Some((generation, self.share.positions.keys().copied().collect()))
    }

    pub fn deliver(&mut self, delivery: Delivery, io: &mut ClientIo<'_>) {
        for (correlation, reply) in self.share.caller.receive(delivery, io) {
            self.on_reply(correlation, reply, io);
        }
    }

    pub fn timer(&mut self, timer: u64, io: &mut ClientIo<'_>) {
        for (correlation, reply) in self.share.caller.overdue(io) {
            self.on_reply(correlation, reply, io);
        }
        if timer == NEXT {
            let pause_us = io.core.draw(MS, STEP_INTERVAL_US);
            let client = self.share.caller.id;
            io.core.after(pause_us, Event::Client { client, timer: NEXT });
            self.next_step(io);
        }
    }

    fn next_step(&mut self, io: &mut ClientIo<'_>) {
        let now_us = io.core.now_us();
        if now_us < self.paused_until_us {
            return;
        }
        if self.paused_until_us > 0 {
            // After a pause the member commits first, because it does not know yet that it may have
            // been removed.
            self.paused_until_us = 0;
            self.commit(io);
        }
        if !self.is_done {
            self.misbehave(io);
        }
        if self.share.caller.is_stale(io) {
            self.share.refresh(io);
        }
        if let Phase::Stable { generation, leads, .. } = self.phase {
            if leads && self.share.caller.partitions_of(LEDGER).len() != self.there_were {
                self.rejoin(io);
            } else {
                self.share.locate(None, io);
                self.share.read(io);
                if !self.is_done && io.core.chance(150) {
                    self.commit(io);
                }
                if self.asked.is_none() && now_us >= self.next_us {
                    self.next_us = now_us + BEAT_US;
                    self.beat(generation, io);
                }
            }
        } else if self.asked.is_none() && now_us >= self.next_us {
            self.proceed(io);
        }
    }

    fn misbehave(&mut self, io: &mut ClientIo<'_>) {
        let now_us = io.core.now_us();
        match io.core.draw(0, if self.restarts_often { 200 } else { 1_500 }) {
            0 => {
                io.core.figures.fault("classic members killed");
                self.restart(now_us + io.core.draw(MS, 1_000 * MS));
            }
            1 if self.instance.is_none() && !self.id.is_empty() => {
                io.core.figures.operation("classic members left");
                let member = MemberIdentity::default().with_member_id(text(&self.id));
                let leave = LeaveGroupRequest::default()
                    .with_group_id(self.group_id())
                    .with_members(vec![member]);
                self.share.ask(Request::Kafka(KafkaRequest::Leave(leave)), RESPONSE_TIMEOUT_US, io);
                self.restart(now_us + io.core.draw(MS, 1_000 * MS));
            }
            2..5 => {
                io.core.figures.fault("classic members paused");
                self.paused_until_us = now_us + io.core.draw(500 * MS, 5_000 * MS);
            }
            _ => {}
        }
    }

    /// Replaces the member with a new process that has no state and starts at `at_us`.
    fn restart(&mut self, at_us: Micros) {
        self.share.forget();
        self.lose(true);
        self.next_us = at_us;
    }

    /// Gives up the assignment and prepares to rejoin, with a new member id if the coordinator no
    /// longer knows the old one.
    fn lose(&mut self, is_unknown_member: bool) {
        if is_unknown_member {
            self.id.clear();
        }
        if let Phase::Stable { generation, .. } = self.phase {
            self.former_generation = Some(generation);
        }
        for partition in std::mem::take(&mut self.share.positions).into_keys() {
            self.share.events.push(GroupEvent::Drops { partition });
        }
        (self.phase, self.asked, self.next_us) = (Phase::Outside, None, 0);
    }

    /// Rejoins for a rebalance, usually after a last commit in the current generation.
    fn rejoin(&mut self, io: &mut ClientIo<'_>) {
        if !self.is_done && io.core.chance(700) {
            self.commit(io);
        }
        self.lose(false);
    }

    /// Sends `JoinGroup`, or `SyncGroup` if the member has already joined.
    fn proceed(&mut self, io: &mut ClientIo<'_>) {
        if self.share.caller.partitions_of(LEDGER).is_empty() {
            return self.refresh_and_retry(io);
        }
        let request = match &self.phase {
            Phase::Joined(joined) => {
                let partitions = self.share.caller.partitions_of(LEDGER);
                self.there_were = partitions.len();
                let leads = joined.leader == joined.member_id && !joined.skip_assignment;
                let assignments =
                    if leads { assign(joined, &partitions, io.core) } else { Vec::new() };
                let sync = SyncGroupRequest::default()
                    .with_group_id(self.group_id())
                    .with_member_id(text(&self.id))
                    .with_group_instance_id(self.instance.as_deref().map(text))
                    .with_generation_id(joined.generation_id)
                    .with_protocol_type(joined.protocol_type.clone())
                    .with_protocol_name(joined.protocol_name.clone())
                    .with_assignments(assignments);
                KafkaRequest::Sync(sync)
            }
            _ => KafkaRequest::Join(self.join_version, self.join(io.core)),
        };
        self.ask(request, JOIN_US, io);
    }

    fn group_id(&self) -> GroupId {
        GroupId(text(&self.share.group))
    }

    fn join(&self, core: &mut Core) -> JoinGroupRequest {
        // The order of the assignors varies between joins, so the group's choice of assignor
        // changes too.
        let mut protocols = vec![protocol("range", b""), protocol("sticky", b"x")];
        if core.chance(300) {
            protocols.reverse();
        }
        let rebalance_timeout_ms =
            if self.is_mixed { MIXED_REBALANCE_MS } else { *core.random.pick(&REBALANCES_MS) };
        JoinGroupRequest::default()
            .with_group_id(self.group_id())
            .with_member_id(text(&self.id))
            .with_group_instance_id(self.instance.as_deref().map(text))
            .with_session_timeout_ms(self.session_timeout_ms.cast_signed())
            .with_rebalance_timeout_ms(rebalance_timeout_ms)
            .with_protocol_type(text("consumer"))
            .with_protocols(protocols)
    }

    fn beat(&mut self, generation: i32, io: &mut ClientIo<'_>) {
        let heartbeat = HeartbeatRequest::default()
            .with_group_id(self.group_id())
            .with_member_id(text(&self.id))
            .with_group_instance_id(self.instance.as_deref().map(text))
            .with_generation_id(generation);
        self.ask(KafkaRequest::Heartbeat(heartbeat), RESPONSE_TIMEOUT_US, io);
    }

    fn ask(&mut self, request: KafkaRequest, timeout_us: Micros, io: &mut ClientIo<'_>) {
        self.asked = self.share.ask(Request::Kafka(request), timeout_us, io);
        self.asked_us = io.core.now_us();
        match self.asked {
            Some(correlation) if self.restarts_often && io.core.chance(100) => {
                // The request may still arrive, even after requests on the next connection.
                io.core.figures.fault("connections of members broken");
                self.share.caller.break_off(correlation, io);
            }
            Some(_) => {}
            None => self.refresh_and_retry(io),
        }
    }

    fn commit(&mut self, io: &mut ClientIo<'_>) {
        let Phase::Stable { generation, .. } = self.phase else { return };
        // Another thread of the application may still commit in the previous generation.
        let former = self.former_generation.take();
        let former = former.filter(|_| !self.is_mixed && io.core.chance(300));
        if former.is_some() {
            io.core.figures.fault("commits in a former generation");
        }
        let epoch = former.unwrap_or(generation);
        let (member, instance) = (self.id.clone(), self.instance.clone());
        self.share.commit(GroupMember { member, epoch, instance }, None, io);
    }

    fn refresh_and_retry(&mut self, io: &mut ClientIo<'_>) {
        self.share.refresh(io);
        self.next_us = io.core.now_us() + REFRESH_US;
    }

    fn on_reply(&mut self, correlation: Correlation, reply: Reply, io: &mut ClientIo<'_>) {
        io.core.note(Who::Client(self.share.caller.id), "classic", [correlation, 0], || {
            format!("{} {} {:?}: {reply:?}", self.share.group, self.id, self.phase)
        });
        if self.asked.take_if(|it| *it == correlation).is_none() {
            // A refused commit needs no further handling, because the next heartbeat gets the same
            // error.
            if self.share.on_reply(correlation, &reply, io) == Handled::Refused {
                self.share.refresh(io);
            }
            return;
        }
        match reply {
            Reply::Response(response) => self.told(response, io),
            Reply::Refused(failure) => self.refused(failure.code, io),
            Reply::Lost => self.refused(ErrorCode::NotCoordinator, io),
        }
    }

    fn told(&mut self, response: Response, io: &mut ClientIo<'_>) {
        match response {
            Response::MemberId(member) => self.id = member,
            Response::Joined(joined) => {
                self.id = joined.member_id.to_string();
                self.phase = Phase::Joined(joined);
                self.proceed(io);
            }
            Response::Synced(assignment) => {
                let Phase::Joined(joined) = &self.phase else { return };
                io.core.figures.operation("classic members assigned to");
                let generation = joined.generation_id;
                let is_assigned = joined.leader.is_empty();
                let ledger = self.share.caller.partitions_of(LEDGER);
                let partitions = partitions_in(assignment, &ledger);
                if joined.skip_assignment && partitions.is_empty() {
                    // A static leader that returns keeps its old assignment. Kafka's clients then
                    // miss partitions that were created in the meantime (KIP-814), which would look
                    // like a liveness failure, so this forces a rebalance.
                    self.there_were = 0;
                }
                let leads = joined.leader == joined.member_id;
                self.phase = Phase::Stable { generation, leads, is_assigned };
                self.share.positions = partitions.iter().map(|id| (*id, None)).collect();
                if is_assigned {
                    io.core.figures.operation("classic members assigned to by the coordinator");
                    self.claim();
                } else {
                    self.share.events.push(GroupEvent::Assigned { generation, partitions });
                }
                self.next_us = io.core.now_us() + BEAT_US;
            }
            _ => {
                io.core.figures.operation("heartbeats answered");
                if matches!(self.phase, Phase::Stable { is_assigned: true, .. }) {
                    self.claim();
                }
            }
        }
    }

    /// Reports that the member owns its partitions for one session timeout, counted from when it
    /// sent the last successful request.
    fn claim(&mut self) {
        let until_us = self.asked_us + u64::from(self.session_timeout_ms) * MS;
        for partition in self.share.positions.keys() {
            self.share.events.push(GroupEvent::Claims { partition: *partition, until_us });
        }
    }

    fn refused(&mut self, code: ErrorCode, io: &mut ClientIo<'_>) {
        let is_stable = matches!(self.phase, Phase::Stable { .. });
        match code {
            ErrorCode::UnknownMember | ErrorCode::FencedInstance => {
                io.core.figures.happened("classic members removed");
                self.lose(true);
            }
            ErrorCode::RebalanceInProgress if is_stable => self.rejoin(io),
            ErrorCode::RebalanceInProgress | ErrorCode::IllegalGeneration => self.lose(false),
            // A member keeps its generation until the coordinator ends it.
            _ if is_stable => self.refresh_and_retry(io),
            _ => {
                self.lose(false);
                self.refresh_and_retry(io);
            }
        }
    }
}

/// Assigns the partitions round-robin, starting with a random member.
fn assign(
    joined: &JoinGroupResponse,
    partitions: &[TopicPartition],
    core: &mut Core,
) -> Vec<SyncGroupRequestAssignment> {
    let mut shares: BTreeMap<StrBytes, Vec<i32>> = BTreeMap::new();
    let first = core.random.next_u64() % 16;
    let members =
        joined.members.iter().cycle().skip(usize::try_from(first).expect("the number is small"));
    for (partition, member) in partitions.iter().zip(members) {
        let share = shares.entry(member.member_id.clone()).or_default();
        share.push(index(*partition));
    }
    let encoded = |partitions| {
        let of_topic = assignment::TopicPartition::default()
            .with_topic(TopicName(StrBytes::from_static_str(LEDGER)))
            .with_partitions(partitions);
        let share = ConsumerProtocolAssignment::default().with_assigned_partitions(vec![of_topic]);
        encode_embedded(&share, 0).expect("a short name")
    };
    let assignment = |(member, partitions)| {
        SyncGroupRequestAssignment::default()
            .with_member_id(member)
            .with_assignment(encoded(partitions))
    };
    shares.into_iter().map(assignment).collect()
}

/// Builds an assignor's entry for `JoinGroup`. The member owns no partitions when it joins.
fn protocol(name: &str, data: &'static [u8]) -> JoinGroupRequestProtocol {
    let subscription = ConsumerProtocolSubscription::default()
        .with_topics(vec![StrBytes::from_static_str(LEDGER)])
        .with_user_data(Some(Bytes::from_static(data)));
    let metadata = encode_embedded(&subscription, 1).expect("a short name");
    JoinGroupRequestProtocol::default().with_name(text(name)).with_metadata(metadata)
}

/// Decodes a member's assignment. `all` provides the topic id.
fn partitions_in(share: Bytes, all: &[TopicPartition]) -> BTreeSet<TopicPartition> {
    let read = decode_assignment(share).unwrap_or_default();
    let topic_id = all.first().expect("it joins when it knows the topic").topic_id;
    let indexes = read.assigned_partitions.into_iter().flat_map(|of| of.partitions);
    let indexes = indexes.filter_map(|index| u32::try_from(index).ok());
    indexes.map(|partition| TopicPartition { topic_id, partition }).collect()
}
