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
    ANSWER_US, Answer, ClientId, Correlation, Protocol, REFRESH_US, Reach, Request, Response,
    kafka::{index, text},
    member::GroupEvent,
    request::KafkaRequest,
    share::{Heard, Share},
    user_name,
};
use crate::sim::{
    core::{Core, Event, MS, Micros},
    network::Delivery,
    shape::LEDGER,
    trace::Who,
};

/// Timer: the next look.
const NEXT: u64 = 1;
const LOOK_US: Micros = 40 * MS;
const BEAT_US: Micros = 300 * MS;
/// How long the others wait for a member that does not join. Less than a session, often: a static member that is paused may have
/// its place in the next generation without knowing.
const REBALANCES_MS: [i32; 3] = [500, 500, 2_000];
/// The same beside members of the new protocol: longer than a session, so that no member consumes what another has got.
const MIXED_REBALANCE_MS: i32 = 5_000;
/// How long a member waits for the others, and a little more.
const JOIN_US: Micros = 3_000 * MS;
/// In the old version a member gets its id when it has joined. In the new one it is sent away with an id first, and may be
/// static.
const OLD_JOIN: i16 = 3;
const NEW_JOIN: i16 = 9;

#[derive(Debug)]
enum Phase {
    /// It has to join, or has asked to.
    Outside,
    /// It knows its generation, and not what it has in it.
    Joined(Box<JoinGroupResponse>),
    Stable {
        generation: i32,
        leads: bool,
        /// The coordinator has assigned, not a member.
        is_assigned: bool,
    },
}

/// One member.
#[derive(Debug)]
pub struct Classic {
    share: Share,
    /// A static member: who comes back under this name has its place.
    instance: Option<String>,
    join_version: i16,
    is_restless: bool,
    /// Its group has members of the new protocol.
    is_mixed: bool,
    session_timeout_ms: u32,
    id: String,
    phase: Phase,
    /// The generation that it has left last, until its next commit.
    former_generation: Option<i32>,
    /// How many partitions there were, as far as it knew, when it last asked for its share. A leader looks after that.
    there_were: usize,
    /// The question that its phase waits for.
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
        (is_restless, is_mixed): (bool, bool),
        core: &mut Core,
    ) -> Self {
        core.after(core.now_us().max(MS), Event::Client { client: id, timer: NEXT });
        let is_static = core.chance(250) && !is_mixed;
        Self {
            share: Share::new(id, (group, Protocol::Kafka), nodes, max_bytes),
            instance: is_static.then(|| format!("instance-{id}")),
            join_version: if core.chance(500) || is_static { NEW_JOIN } else { OLD_JOIN },
            is_restless,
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

    /// Whose place it has in its group, whatever it is called at the time.
    pub fn name(&self) -> &str {
        self.instance.as_deref().unwrap_or(&self.id)
    }

    /// Reads as much as it is given from now on.
    pub fn hurry(&mut self) {
        self.share.hurry();
    }

    /// What it has been told and has done since the last time.
    pub fn take_events(&mut self) -> Vec<GroupEvent> {
        std::mem::take(&mut self.share.events)
    }

    /// Offsets that it has sent for a partition, and has no answer to.
    pub fn pending(&self, partition: TopicPartition) -> Vec<Offset> {
        self.share.pending(partition)
    }

    /// What all its ids begin with: the broker makes them of the client's id.
    pub fn prefix(&self) -> String {
        format!("{}-", user_name(self.share.caller.id))
    }

    /// Its generation and what it has in it, if it has anything.
    pub fn settled(&self) -> Option<(i32, BTreeSet<TopicPartition>)> {
        let Phase::Stable { generation, .. } = self.phase else { return None };
        Some((generation, self.share.positions.keys().copied().collect()))
    }

    pub fn deliver(&mut self, delivery: Delivery, reach: &mut Reach<'_>) {
        for (correlation, answer) in self.share.caller.take_in(delivery, reach) {
            self.answered(correlation, answer, reach);
        }
    }

    pub fn timer(&mut self, timer: u64, reach: &mut Reach<'_>) {
        for (correlation, answer) in self.share.caller.overdue(reach) {
            self.answered(correlation, answer, reach);
        }
        if timer == NEXT {
            let pause_us = reach.core.draw(MS, LOOK_US);
            let client = self.share.caller.id;
            reach.core.after(pause_us, Event::Client { client, timer: NEXT });
            self.look(reach);
        }
    }

    fn look(&mut self, reach: &mut Reach<'_>) {
        let now_us = reach.core.now_us();
        if now_us < self.paused_until_us {
            return;
        }
        if self.paused_until_us > 0 {
            // It goes on with what it was about to do: it has not been told anything yet.
            self.paused_until_us = 0;
            self.commit(reach);
        }
        if !self.is_done {
            self.misbehave(reach);
        }
        if self.share.caller.is_stale(reach) {
            self.share.refresh(reach);
        }
        if let Phase::Stable { generation, leads, .. } = self.phase {
            if leads && self.share.caller.partitions_of(LEDGER).len() != self.there_were {
                self.join_anew(reach);
            } else {
                self.share.locate(None, reach);
                self.share.read(reach);
                if !self.is_done && reach.core.chance(150) {
                    self.commit(reach);
                }
                if self.asked.is_none() && now_us >= self.next_us {
                    self.next_us = now_us + BEAT_US;
                    self.beat(generation, reach);
                }
            }
        } else if self.asked.is_none() && now_us >= self.next_us {
            self.go_on(reach);
        }
    }

    fn misbehave(&mut self, reach: &mut Reach<'_>) {
        let now_us = reach.core.now_us();
        match reach.core.draw(0, if self.is_restless { 200 } else { 1_500 }) {
            0 => {
                reach.core.figures.fault("classic members killed");
                self.begin_anew(now_us + reach.core.draw(MS, 1_000 * MS));
            }
            1 if self.instance.is_none() && !self.id.is_empty() => {
                reach.core.figures.operation("classic members left");
                let member = MemberIdentity::default().with_member_id(text(&self.id));
                let leave = LeaveGroupRequest::default()
                    .with_group_id(self.group_id())
                    .with_members(vec![member]);
                self.share.ask(Request::Kafka(KafkaRequest::Leave(leave)), ANSWER_US, reach);
                self.begin_anew(now_us + reach.core.draw(MS, 1_000 * MS));
            }
            2..5 => {
                reach.core.figures.fault("classic members paused");
                self.paused_until_us = now_us + reach.core.draw(500 * MS, 5_000 * MS);
            }
            _ => {}
        }
    }

    /// Another process, which knows nothing.
    fn begin_anew(&mut self, at_us: Micros) {
        self.share.forget();
        self.lose(true);
        self.next_us = at_us;
    }

    /// What it had is over. It joins again, as the member it was or as another.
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

    /// Others are coming or going. It commits for the last time in its generation, and gives up what it has.
    fn join_anew(&mut self, reach: &mut Reach<'_>) {
        if !self.is_done && reach.core.chance(700) {
            self.commit(reach);
        }
        self.lose(false);
    }

    /// Joins, or asks for its share.
    fn go_on(&mut self, reach: &mut Reach<'_>) {
        if self.share.caller.partitions_of(LEDGER).is_empty() {
            return self.look_again(reach);
        }
        let request = match &self.phase {
            Phase::Joined(joined) => {
                let partitions = self.share.caller.partitions_of(LEDGER);
                self.there_were = partitions.len();
                let leads = joined.leader == joined.member_id && !joined.skip_assignment;
                let assignments =
                    if leads { assign(joined, &partitions, reach.core) } else { Vec::new() };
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
            _ => KafkaRequest::Join(self.join_version, self.join(reach.core)),
        };
        self.ask(request, JOIN_US, reach);
    }

    fn group_id(&self) -> GroupId {
        GroupId(text(&self.share.group))
    }

    fn join(&self, core: &mut Core) -> JoinGroupRequest {
        // What a member can do may differ from one time to the next, and with it what the group agrees on.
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

    fn beat(&mut self, generation: i32, reach: &mut Reach<'_>) {
        let heartbeat = HeartbeatRequest::default()
            .with_group_id(self.group_id())
            .with_member_id(text(&self.id))
            .with_group_instance_id(self.instance.as_deref().map(text))
            .with_generation_id(generation);
        self.ask(KafkaRequest::Heartbeat(heartbeat), ANSWER_US, reach);
    }

    fn ask(&mut self, request: KafkaRequest, patience_us: Micros, reach: &mut Reach<'_>) {
        self.asked = self.share.ask(Request::Kafka(request), patience_us, reach);
        self.asked_us = reach.core.now_us();
        match self.asked {
            Some(correlation) if self.is_restless && reach.core.chance(100) => {
                // It may arrive all the same, behind what goes over the next connection.
                reach.core.figures.fault("connections of members broken");
                self.share.caller.break_off(correlation, reach);
            }
            Some(_) => {}
            None => self.look_again(reach),
        }
    }

    fn commit(&mut self, reach: &mut Reach<'_>) {
        let Phase::Stable { generation, .. } = self.phase else { return };
        // Another thread of the application may still commit for the generation before.
        let former = self.former_generation.take();
        let former = former.filter(|_| !self.is_mixed && reach.core.chance(300));
        if former.is_some() {
            reach.core.figures.fault("commits in a former generation");
        }
        let epoch = former.unwrap_or(generation);
        let (member, instance) = (self.id.clone(), self.instance.clone());
        self.share.commit(GroupMember { member, epoch, instance }, None, reach);
    }

    fn look_again(&mut self, reach: &mut Reach<'_>) {
        self.share.refresh(reach);
        self.next_us = reach.core.now_us() + REFRESH_US;
    }

    fn answered(&mut self, correlation: Correlation, answer: Answer, reach: &mut Reach<'_>) {
        reach.core.note(Who::Client(self.share.caller.id), "classic", [correlation, 0], || {
            format!("{} {} {:?}: {answer:?}", self.share.group, self.id, self.phase)
        });
        if self.asked.take_if(|it| *it == correlation).is_none() {
            // A refused commit says what the next heartbeat will.
            if self.share.answered(correlation, &answer, reach) == Heard::Refused {
                self.share.refresh(reach);
            }
            return;
        }
        match answer {
            Answer::Response(response) => self.told(response, reach),
            Answer::Refused(failure) => self.refused(failure.code, reach),
            Answer::Lost => self.refused(ErrorCode::NotCoordinator, reach),
        }
    }

    fn told(&mut self, response: Response, reach: &mut Reach<'_>) {
        match response {
            Response::MemberId(member) => self.id = member,
            Response::Joined(joined) => {
                self.id = joined.member_id.to_string();
                self.phase = Phase::Joined(joined);
                self.go_on(reach);
            }
            Response::Synced(assignment) => {
                let Phase::Joined(joined) = &self.phase else { return };
                reach.core.figures.operation("classic members assigned to");
                let generation = joined.generation_id;
                let is_assigned = joined.leader.is_empty();
                let ledger = self.share.caller.partitions_of(LEDGER);
                let partitions = partitions_in(assignment, &ledger);
                if joined.skip_assignment && partitions.is_empty() {
                    // A static leader that is back goes on with what it had assigned. Kafka's clients overlook what was created
                    // meanwhile (KIP-814), which looks like a group that stands still.
                    self.there_were = 0;
                }
                let leads = joined.leader == joined.member_id;
                self.phase = Phase::Stable { generation, leads, is_assigned };
                self.share.positions = partitions.iter().map(|id| (*id, None)).collect();
                if is_assigned {
                    reach.core.figures.operation("classic members assigned to by the coordinator");
                    self.claim();
                } else {
                    self.share.events.push(GroupEvent::Assigned { generation, partitions });
                }
                self.next_us = reach.core.now_us() + BEAT_US;
            }
            _ => {
                reach.core.figures.operation("heartbeats answered");
                if matches!(self.phase, Phase::Stable { is_assigned: true, .. }) {
                    self.claim();
                }
            }
        }
    }

    /// No other member gets what it has for the length of a session, from when it sent what was answered.
    fn claim(&mut self) {
        let until_us = self.asked_us + u64::from(self.session_timeout_ms) * MS;
        for partition in self.share.positions.keys() {
            self.share.events.push(GroupEvent::Claims { partition: *partition, until_us });
        }
    }

    fn refused(&mut self, code: ErrorCode, reach: &mut Reach<'_>) {
        let is_stable = matches!(self.phase, Phase::Stable { .. });
        match code {
            ErrorCode::UnknownMember | ErrorCode::FencedInstance => {
                reach.core.figures.happened("classic members put out");
                self.lose(true);
            }
            ErrorCode::RebalanceInProgress if is_stable => self.join_anew(reach),
            ErrorCode::RebalanceInProgress | ErrorCode::IllegalGeneration => self.lose(false),
            // A member keeps its generation until the coordinator ends it.
            _ if is_stable => self.look_again(reach),
            _ => {
                self.lose(false);
                self.look_again(reach);
            }
        }
    }
}

/// Gives each partition to a member, beginning with any.
fn assign(
    joined: &JoinGroupResponse,
    partitions: &[TopicPartition],
    core: &mut Core,
) -> Vec<SyncGroupRequestAssignment> {
    let mut shares: BTreeMap<StrBytes, Vec<i32>> = BTreeMap::new();
    let first = core.random.next_u64() % 16;
    let members = joined.members.iter().cycle().skip(usize::try_from(first).expect("a few"));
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

/// What a member says of itself when it joins: it owns nothing then.
fn protocol(name: &str, data: &'static [u8]) -> JoinGroupRequestProtocol {
    let subscription = ConsumerProtocolSubscription::default()
        .with_topics(vec![StrBytes::from_static_str(LEDGER)])
        .with_user_data(Some(Bytes::from_static(data)));
    let metadata = encode_embedded(&subscription, 1).expect("a short name");
    JoinGroupRequestProtocol::default().with_name(text(name)).with_metadata(metadata)
}

/// What a leader or the coordinator has written for a member, out of all partitions.
fn partitions_in(share: Bytes, all: &[TopicPartition]) -> BTreeSet<TopicPartition> {
    let read = decode_assignment(share).unwrap_or_default();
    let topic_id = all.first().expect("it joins when it knows the topic").topic_id;
    let indexes = read.assigned_partitions.into_iter().flat_map(|of| of.partitions);
    let indexes = indexes.filter_map(|index| u32::try_from(index).ok());
    indexes.map(|partition| TopicPartition { topic_id, partition }).collect()
}
