//! A member of a Streams group, modelled on a thread of Kafka Streams. It has one heartbeat in flight,
//! applies an assignment some time after it has received it, and reports its tasks only after a change or
//! an error. It may leave, crash, pause and then commit, or abandon a connection with a heartbeat on it.
//!
//! The topology has one stateful subtopology, which reads the ledger. Unlike the real client, the member
//! gives up its tasks when its session has ended by its own clock, so that ownership can be checked.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_coordinator::groups::{JOIN_EPOCH, LEAVE_EPOCH, LEAVE_STATIC_EPOCH};
use tidemark_protocol::{
    ErrorCode, NodeId, Offset, PartitionIndex, TopicPartition,
    kafka::streams::{HeartbeatRequest, HeartbeatResponse, TaskIds, Topology},
    messages::GroupMember,
};

use super::{
    ClientId, ClientIo, Correlation, Protocol, REFRESH_US, RESPONSE_TIMEOUT_US, Reply, Request,
    Response,
    member::GroupEvent,
    request::KafkaRequest,
    share::{Handled, Share},
};
use crate::sim::{
    core::{Core, Event, MS, Micros},
    network::{ConnectionId, Delivery},
    shape::{GROUPS, LEDGER},
    trace::Who,
};

/// The timer for the member's next step.
const NEXT: u64 = 1;
const STEP_INTERVAL_US: Micros = 40 * MS;
/// The session timeout of the simulated brokers.
const SESSION_US: Micros = 2_000 * MS;
/// Longer than a member with a session can take to apply and report an assignment.
const REBALANCE_MS: i32 = 8_000;
/// The id of the only subtopology.
pub const SUBTOPOLOGY: &str = "0";

/// The tasks of a member, by their partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tasks {
    pub active: BTreeSet<PartitionIndex>,
    pub standby: BTreeSet<PartitionIndex>,
}

/// What a member is configured with.
#[derive(Clone, Debug)]
pub struct Application {
    pub group: String,
    pub process: String,
    pub topology: Topology,
    pub is_static: bool,
    pub restarts_often: bool,
}

/// The outstanding request to the coordinator.
#[derive(Debug)]
struct Asked {
    correlation: Correlation,
    sent_us: Micros,
    /// The connection that this request greets, if it asks for the API versions.
    greets: Option<ConnectionId>,
}

#[derive(Debug)]
pub struct StreamsMember {
    share: Share,
    pub application: Application,
    /// Counts the member's restarts.
    incarnation: u64,
    epoch: i32,
    /// The last assignment that it has received.
    told: Tasks,
    /// The assignment that it is applying, and when it will be done.
    applying: Option<(Tasks, Micros)>,
    running: Tasks,
    reported: Option<Tasks>,
    /// The positions in the tasks that it has given up last, and its epoch at that time.
    left: Option<(i32, BTreeMap<TopicPartition, Offset>)>,
    /// The connection on which it has exchanged API versions, as every client does first.
    greeted: Option<ConnectionId>,
    asked: Option<Asked>,
    /// The abandoned connections, and the tasks that their heartbeats report.
    overtaken: Vec<(ConnectionId, Tasks)>,
    /// The outstanding request that gives the group standby tasks.
    configuring: Option<Correlation>,
    is_configured: bool,
    session_ends_us: Option<Micros>,
    next_beat_us: Micros,
    paused_until_us: Micros,
    /// Like the events of `share`, for its tasks in any role.
    copies: Vec<GroupEvent>,
    pub is_done: bool,
}

impl StreamsMember {
    pub fn new(
        id: ClientId,
        application: Application,
        nodes: Vec<NodeId>,
        max_bytes: usize,
        core: &mut Core,
    ) -> Self {
        core.after(core.now_us().max(MS), Event::Client { client: id, timer: NEXT });
        Self {
            share: Share::new(id, (application.group.clone(), Protocol::Kafka), nodes, max_bytes),
            application,
            incarnation: 0,
            epoch: JOIN_EPOCH,
            told: Tasks::default(),
            applying: None,
            running: Tasks::default(),
            reported: None,
            left: None,
            greeted: None,
            asked: None,
            overtaken: Vec::new(),
            configuring: None,
            is_configured: false,
            session_ends_us: None,
            next_beat_us: 0,
            paused_until_us: 0,
            copies: Vec::new(),
            is_done: false,
        }
    }

    pub fn group(&self) -> &str {
        &self.share.group
    }

    /// The member id.
    pub fn name(&self) -> String {
        format!("member-{}-{}", self.share.caller.id, self.incarnation)
    }

    /// Raises the fetch size, so that the member catches up quickly after the faults.
    pub fn speed_up(&mut self) {
        self.share.speed_up();
    }

    /// Takes the events of its active tasks that have occurred since the last call, for the oracles.
    pub fn take_events(&mut self) -> Vec<GroupEvent> {
        std::mem::take(&mut self.share.events)
    }

    /// Takes the claims and drops of its tasks in any role.
    pub fn take_copies(&mut self) -> Vec<GroupEvent> {
        std::mem::take(&mut self.copies)
    }

    /// The offsets of a partition's commits that have no response yet.
    pub fn pending(&self, partition: TopicPartition) -> Vec<Offset> {
        self.share.pending(partition)
    }

    /// The member's tasks, if it has joined and runs what it was told to.
    pub fn settled(&self) -> Option<&Tasks> {
        (self.epoch > JOIN_EPOCH && self.running == self.told).then_some(&self.running)
    }

    pub fn deliver(&mut self, delivery: Delivery, io: &mut ClientIo<'_>) {
        for (correlation, reply) in self.share.caller.receive(delivery, io) {
            self.on_reply(correlation, &reply, io);
        }
    }

    pub fn timer(&mut self, timer: u64, io: &mut ClientIo<'_>) {
        for (correlation, reply) in self.share.caller.overdue(io) {
            self.on_reply(correlation, &reply, io);
        }
        if timer == NEXT {
            let pause_us = io.core.draw(MS, STEP_INTERVAL_US);
            io.core.after(pause_us, Event::Client { client: self.share.caller.id, timer: NEXT });
            self.next_step(io);
        }
    }

    fn next_step(&mut self, io: &mut ClientIo<'_>) {
        let now_us = io.core.now_us();
        if now_us < self.paused_until_us {
            return;
        }
        if std::mem::take(&mut self.paused_until_us) > 0 {
            // After a pause the member commits first, before it notices that its session has ended.
            self.commit(io);
        }
        if self.session_ends_us.is_some_and(|at_us| now_us >= at_us) {
            self.lose();
        }
        if self.share.caller.is_stale(io) || self.ledger().is_empty() {
            self.share.refresh(io);
        }
        if self.ledger().is_empty() {
            return;
        }
        self.apply(io);
        // The oracles take the events after the step, and would give a new incarnation the old one's claims.
        if !self.is_done && self.copies.is_empty() {
            self.misbehave(io);
        }
        if self.asked.is_none() && now_us >= self.next_beat_us {
            self.beat(io);
        }
        if !self.is_configured && self.configuring.is_none() && io.core.chance(100) {
            let request = Request::Kafka(KafkaRequest::AddStandby(self.share.group.clone()));
            self.configuring = self.share.ask(request, RESPONSE_TIMEOUT_US, io);
        }
        self.share.locate(None, io);
        self.share.read(io);
        if !self.is_done && io.core.chance(150) {
            self.commit(io);
        }
    }

    fn misbehave(&mut self, io: &mut ClientIo<'_>) {
        let now_us = io.core.now_us();
        match io.core.draw(0, if self.application.restarts_often { 200 } else { 1_000 }) {
            0 => {
                io.core.figures.fault("Streams members killed");
                self.restart(now_us + io.core.draw(MS, 1_000 * MS));
            }
            1 | 2 => {
                io.core.figures.operation("Streams members left");
                self.lose();
                self.epoch =
                    if self.application.is_static { LEAVE_STATIC_EPOCH } else { LEAVE_EPOCH };
                self.beat(io);
                self.restart(now_us + io.core.draw(MS, 1_000 * MS));
            }
            3..5 => {
                io.core.figures.fault("Streams members paused");
                self.paused_until_us = now_us + io.core.draw(500 * MS, 5_000 * MS);
            }
            _ => {}
        }
    }

    /// Replaces the member with a new one that has no state and starts at `at_us`.
    fn restart(&mut self, at_us: Micros) {
        self.lose();
        self.share.forget();
        self.overtaken.clear();
        self.incarnation += 1;
        (self.left, self.reported, self.next_beat_us) = (None, None, at_us);
    }

    /// Gives up all tasks and prepares to rejoin. Like the real client, it remembers what it has reported.
    fn lose(&mut self) {
        self.run(Tasks::default());
        (self.told, self.applying, self.asked) = (Tasks::default(), None, None);
        (self.epoch, self.session_ends_us, self.next_beat_us) = (JOIN_EPOCH, None, 0);
    }

    fn ledger(&self) -> Vec<TopicPartition> {
        self.share.caller.partitions_of(LEDGER)
    }

    /// Finishes the assignment in progress, and then begins with the latest one.
    fn apply(&mut self, io: &mut ClientIo<'_>) {
        let now_us = io.core.now_us();
        if let Some((tasks, _)) = self.applying.take_if(|(_, done_us)| *done_us <= now_us) {
            io.core.figures.operation("Streams assignments applied");
            self.run(tasks);
            self.claim();
            self.next_beat_us = 0;
        }
        if self.applying.is_none() && self.running != self.told {
            let longest_us = *io.core.random.pick(&[50 * MS, 50 * MS, 1_500 * MS]);
            self.applying = Some((self.told.clone(), now_us + io.core.draw(0, longest_us)));
        }
    }

    fn run(&mut self, tasks: Tasks) {
        let mut left = BTreeMap::new();
        for partition in self.ledger() {
            let index = &partition.partition;
            if tasks.active.contains(index) {
                self.share.positions.entry(partition).or_insert(None);
            } else if let Some(position) = self.share.positions.remove(&partition) {
                left.extend(position.map(|position| (partition, position)));
                self.share.events.push(GroupEvent::Drops { partition });
            }
            if !tasks.active.contains(index) && !tasks.standby.contains(index) {
                self.copies.push(GroupEvent::Drops { partition });
            }
        }
        if !left.is_empty() {
            self.left = Some((self.epoch, left));
        }
        self.running = tasks;
    }

    /// Reports that the member runs its tasks until its session ends.
    fn claim(&mut self) {
        let Some(until_us) = self.session_ends_us else { return };
        for partition in self.ledger() {
            let is_active = self.running.active.contains(&partition.partition);
            if is_active {
                self.share.events.push(GroupEvent::Claims { partition, until_us });
            }
            if is_active || self.running.standby.contains(&partition.partition) {
                self.copies.push(GroupEvent::Claims { partition, until_us });
            }
        }
    }

    fn instance(&self) -> Option<String> {
        self.application.is_static.then(|| format!("instance-{}", self.share.caller.id))
    }

    fn connection(&self) -> Option<ConnectionId> {
        let caller = &self.share.caller;
        let coordinator = caller.coordinator(GROUPS, &self.share.group)?;
        caller.links.get(&(coordinator, Protocol::Kafka)).map(|link| link.connection)
    }

    fn beat(&mut self, io: &mut ClientIo<'_>) {
        let is_greeted = self.greeted.is_some() && self.greeted == self.connection();
        // A report is soon outdated if the member is joining, or is about to run other tasks.
        let is_risky = self.epoch == JOIN_EPOCH || self.running != self.told;
        let heartbeat = is_greeted.then(|| Box::new(self.heartbeat()));
        let has_report = heartbeat.as_ref().is_some_and(|it| it.active_tasks.is_some());
        let request = heartbeat.map_or(KafkaRequest::ApiVersions, KafkaRequest::StreamsHeartbeat);
        let Some(correlation) = self.share.ask(Request::Kafka(request), RESPONSE_TIMEOUT_US, io)
        else {
            return self.refresh_and_retry(io);
        };
        let greets = self.connection().filter(|_| !is_greeted);
        self.asked = Some(Asked { correlation, sent_us: io.core.now_us(), greets });
        if is_greeted && !self.is_done && io.core.chance(if is_risky { 300 } else { 20 }) {
            io.core.figures.fault("heartbeats of Streams members overtaken");
            self.overtaken
                .extend(self.greeted.filter(|_| has_report).map(|id| (id, self.running.clone())));
            self.share.caller.abandon(correlation, io.core.draw(300 * MS, 8_000 * MS), io);
        }
    }

    fn heartbeat(&mut self) -> HeartbeatRequest {
        let mut request = HeartbeatRequest::default();
        (request.group_id, request.member_id) = (self.share.group.clone(), self.name());
        (request.member_epoch, request.instance_id) = (self.epoch, self.instance());
        request.rebalance_timeout_ms = -1;
        if self.epoch == JOIN_EPOCH {
            request.rebalance_timeout_ms = REBALANCE_MS;
            request.topology = Some(self.application.topology.clone());
            request.process_id = Some(self.application.process.clone());
        } else if self.reported.replace(self.running.clone()).as_ref() == Some(&self.running) {
            return request;
        }
        let ids = |tasks: &BTreeSet<PartitionIndex>| {
            let partitions = tasks.iter().map(|partition| partition.cast_signed()).collect();
            Vec::from_iter((!tasks.is_empty()).then(|| TaskIds::new(SUBTOPOLOGY, partitions)))
        };
        request.active_tasks = Some(ids(&self.running.active));
        request.standby_tasks = Some(ids(&self.running.standby));
        request.warmup_tasks = Some(Vec::new());
        request
    }

    fn commit(&mut self, io: &mut ClientIo<'_>) {
        // A commit may be so late that it names an earlier epoch, and tasks that have moved since.
        let late = self.left.take_if(|_| io.core.chance(150));
        let (epoch, left) = late.unwrap_or((self.epoch, BTreeMap::new()));
        let left = left.into_iter().filter(|(id, _)| !self.share.positions.contains_key(id));
        let left: Vec<_> = left.collect();
        let member = GroupMember { member: self.name(), epoch, instance: self.instance() };
        self.share.commit(member, left, io);
    }

    fn on_reply(&mut self, correlation: Correlation, reply: &Reply, io: &mut ClientIo<'_>) {
        io.core.note(Who::Client(self.share.caller.id), "streams", [correlation, 0], || {
            format!("{} at {}: {reply:?}", self.name(), self.epoch)
        });
        if self.configuring.take_if(|it| *it == correlation).is_some() {
            self.is_configured = matches!(reply, Reply::Response(_));
            return;
        }
        let Some(asked) = self.asked.take_if(|asked| asked.correlation == correlation) else {
            if self.share.on_reply(correlation, reply, io) == Handled::Refused {
                self.share.refresh(io);
            }
            return;
        };
        let code = match reply {
            Reply::Response(Response::StreamsHeartbeat(response)) => {
                return self.on_heartbeat_response(response, asked.sent_us, io);
            }
            Reply::Response(_) => {
                self.greeted = asked.greets;
                return;
            }
            Reply::Refused(failure) => Some(failure.code),
            Reply::Lost => None,
        };
        self.reported = None;
        if matches!(
            code,
            Some(
                ErrorCode::UnknownMember | ErrorCode::FencedMemberEpoch | ErrorCode::FencedInstance
            )
        ) {
            io.core.figures.happened("Streams members removed");
            self.lose();
        }
        self.refresh_and_retry(io);
    }

    fn on_heartbeat_response(
        &mut self,
        response: &HeartbeatResponse,
        sent_us: Micros,
        io: &mut ClientIo<'_>,
    ) {
        let now_us = io.core.now_us();
        if self.session_ends_us.unwrap_or(sent_us + SESSION_US) <= now_us {
            return self.lose();
        }
        io.core.figures.operation("heartbeats of Streams members answered");
        (self.epoch, self.session_ends_us) = (response.member_epoch, Some(sent_us + SESSION_US));
        if let (Some(active), Some(standby)) = (&response.active_tasks, &response.standby_tasks) {
            let tasks = |ids: &[TaskIds]| {
                ids.iter().flat_map(|it| &it.partitions).map(|it| it.cast_unsigned()).collect()
            };
            self.told = Tasks { active: tasks(active), standby: tasks(standby) };
        }
        self.claim();
        self.next_beat_us = now_us + u64::from(response.heartbeat_interval_ms.cast_unsigned()) * MS;
        if response.active_tasks.is_some() && self.running != self.told && !self.is_done {
            self.provoke_outdated_report(io);
        }
    }

    /// An outdated report does the most harm when it seems to confirm a new assignment. Delivers such
    /// reports now, while the member stalls, or else makes one for later.
    fn provoke_outdated_report(&mut self, io: &mut ClientIo<'_>) {
        for (connection, _) in self.overtaken.extract_if(.., |(_, tasks)| *tasks == self.told) {
            io.core.figures.fault("outdated reports that match an assignment");
            io.net.hasten(io.core, connection);
            self.paused_until_us = io.core.now_us() + 1_000 * MS;
        }
        if self.paused_until_us == 0 && io.core.chance(500) {
            // The real client reports again after any error.
            self.reported = None;
            self.beat(io);
        }
    }

    fn refresh_and_retry(&mut self, io: &mut ClientIo<'_>) {
        self.share.refresh(io);
        self.next_beat_us = io.core.now_us() + REFRESH_US;
    }
}
