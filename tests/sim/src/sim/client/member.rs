//! A simulated group member, modelled on the real `GroupConsumer`. It joins, sends numbered
//! heartbeats, accepts its assignment and reports the partitions it owns, reads, and commits its
//! offsets. It may leave, crash, or pause and then resume as if nothing had happened.
//!
//! Like the real client, it tracks its session timeout locally, from when it sent the last
//! heartbeat that got a response.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_coordinator::groups::{JOIN_EPOCH, LEAVE_EPOCH};
use tidemark_protocol::{
    ErrorCode, NodeId, Offset, TopicPartition,
    messages::{GroupHeartbeatRequest, GroupHeartbeatResponse, GroupMember, GroupSubscription},
};

use super::{
    ClientId, ClientIo, Correlation, Protocol, REFRESH_US, RESPONSE_TIMEOUT_US, Reply, Request,
    Response,
    share::{Handled, Share},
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
/// How long the member waits for a heartbeat response before it tries another connection.
const TIMEOUT_US: Micros = 500 * MS;
/// The rebalance timeout. It exceeds the session timeout, so a member that is paused for this long
/// has also lost its session.
const REBALANCE_MS: u32 = 5_000;

/// An event of a group member that the oracles check.
#[derive(Clone, Debug)]
pub enum GroupEvent {
    /// The member may consume this partition from now until `until_us`.
    Claims { partition: TopicPartition, until_us: Micros },
    /// The member has stopped consuming this partition.
    Drops { partition: TopicPartition },
    /// A commit that was sent at `sent_us`. If `is_known`, it has just been acknowledged; otherwise
    /// its outcome is unknown.
    Committed { partition: TopicPartition, offset: Offset, sent_us: Micros, is_known: bool },
    /// The coordinator has accepted a commit that was sent at `sent_us` in this epoch or
    /// generation.
    Accepted { epoch: i32, sent_us: Micros },
    /// The result of an offset fetch that was sent at `sent_us`.
    Fetched { partition: TopicPartition, offset: Option<Offset>, sent_us: Micros },
    /// Records that were delivered to the application.
    Delivered { partition: TopicPartition, from: Offset, end: Offset },
    /// The member's assignment in a generation of a classic group.
    Assigned { generation: i32, partitions: BTreeSet<TopicPartition> },
}

/// A heartbeat that has no response yet.
#[derive(Debug)]
struct Beat {
    correlation: Correlation,
    is_leave: bool,
    sent_us: Micros,
}

/// A member that uses the new group protocol.
#[derive(Debug)]
pub struct Member {
    share: Share,
    /// Counts the member's restarts.
    incarnation: u64,
    epoch: i32,
    sequence: u64,
    told: BTreeSet<TopicPartition>,
    /// The last positions in partitions that it has given up. The application may still commit
    /// them.
    left: BTreeMap<TopicPartition, Offset>,
    /// Whether the member restarts frequently and breaks its connections, so that its requests may
    /// arrive late.
    pub restarts_often: bool,
    /// Whether the last heartbeat got a response.
    is_heartbeat_acknowledged: bool,
    ends_at_us: Option<Micros>,
    next_beat_us: Micros,
    paused_until_us: Micros,
    beat: Option<Beat>,
    pub is_done: bool,
}

impl Member {
    pub fn new(
        id: ClientId,
        group: String,
        nodes: Vec<NodeId>,
        max_bytes: usize,
        core: &mut Core,
    ) -> Self {
        core.after(core.now_us().max(MS), Event::Client { client: id, timer: NEXT });
        Self {
            share: Share::new(id, (group, Protocol::Native), nodes, max_bytes),
            incarnation: 0,
            epoch: JOIN_EPOCH,
            sequence: 0,
            told: BTreeSet::new(),
            left: BTreeMap::new(),
            restarts_often: false,
            is_heartbeat_acknowledged: false,
            ends_at_us: None,
            next_beat_us: 0,
            paused_until_us: 0,
            beat: None,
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

    fn member(&self) -> GroupMember {
        GroupMember { member: self.name(), epoch: self.epoch, instance: None }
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

    /// The member's assignment, if it has joined and consumes exactly those partitions.
    pub fn settled(&self) -> Option<&BTreeSet<TopicPartition>> {
        let is_it = self.share.positions.keys().eq(self.told.iter());
        (self.epoch > JOIN_EPOCH && is_it).then_some(&self.told)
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
        if self.paused_until_us > 0 {
            // After a pause the member commits first, before it notices that its session has
            // expired.
            self.paused_until_us = 0;
            self.commit(io);
        }
        if self.ends_at_us.is_some_and(|at_us| now_us >= at_us) {
            self.lose();
        }
        self.take_told();
        if !self.is_done {
            self.misbehave(io);
        }
        if self.share.caller.is_stale(io) {
            self.share.refresh(io);
        }
        if now_us >= self.next_beat_us {
            self.beat(io);
        }
        self.share.locate(Some(self.member()), io);
        self.share.read(io);
        if !self.is_done && io.core.chance(150) {
            self.commit(io);
        }
    }

    fn misbehave(&mut self, io: &mut ClientIo<'_>) {
        let now_us = io.core.now_us();
        match io.core.draw(0, if self.restarts_often { 150 } else { 1_500 }) {
            0 => {
                io.core.figures.fault("members killed");
                self.restart(now_us + io.core.draw(MS, 1_000 * MS));
            }
            1 => {
                io.core.figures.operation("members left");
                self.drop_all();
                self.epoch = LEAVE_EPOCH;
                self.beat(io);
                self.restart(now_us + io.core.draw(MS, 1_000 * MS));
            }
            2..5 => {
                io.core.figures.fault("members paused");
                self.paused_until_us = now_us + io.core.draw(500 * MS, 5_000 * MS);
            }
            _ => {}
        }
    }

    /// Replaces the member with a new process that has no state and starts at `at_us`.
    fn restart(&mut self, at_us: Micros) {
        self.drop_all();
        self.share.forget();
        self.beat = None;
        self.incarnation += 1;
        self.left.clear();
        (self.epoch, self.sequence, self.ends_at_us) = (JOIN_EPOCH, 0, None);
        self.next_beat_us = at_us;
    }

    /// Gives up all partitions and prepares to rejoin.
    fn lose(&mut self) {
        self.drop_all();
        (self.epoch, self.ends_at_us, self.next_beat_us) = (JOIN_EPOCH, None, 0);
    }

    fn drop_all(&mut self) {
        self.told.clear();
        self.take_told();
    }

    /// Starts and stops consuming partitions to match the assignment. A revocation is reported to
    /// the coordinator with an immediate heartbeat.
    fn take_told(&mut self) {
        let Self { share, told, left, .. } = self;
        let Share { positions, events, .. } = share;
        let before = positions.len();
        positions.retain(|partition, position| {
            let stays = told.contains(partition);
            if !stays {
                left.extend(position.map(|position| (*partition, position)));
                events.push(GroupEvent::Drops { partition: *partition });
            }
            stays
        });
        if positions.len() < before {
            self.next_beat_us = 0;
        }
        for partition in &*told {
            positions.entry(*partition).or_insert(None);
            left.remove(partition);
        }
    }

    fn beat(&mut self, io: &mut ClientIo<'_>) {
        let is_leave = self.epoch == LEAVE_EPOCH;
        self.sequence += 1;
        self.is_heartbeat_acknowledged = false;
        let is_joining = self.epoch == JOIN_EPOCH;
        let owned: BTreeSet<_> = self.share.positions.keys().chain(&self.told).copied().collect();
        let subscription = GroupSubscription { topics: vec![LEDGER.to_owned()], regex: None };
        let heartbeat = GroupHeartbeatRequest {
            group: self.share.group.clone(),
            member: self.name(),
            epoch: self.epoch,
            sequence: self.sequence,
            client_id: "simulated".to_owned(),
            subscription: is_joining.then_some(subscription),
            rebalance_timeout_ms: is_joining.then_some(REBALANCE_MS),
            owned: (!is_joining && !is_leave).then(|| owned.into_iter().collect()),
            instance: None,
            rack: None,
            assignor: None,
            missed_processing_deadline: false,
            wait_ms: 0,
        };
        let now_us = io.core.now_us();
        // A new heartbeat supersedes the previous one. If that one has timed out, its connection is
        // closed.
        if let Some(earlier) = self.beat.take()
            && now_us >= earlier.sent_us + TIMEOUT_US
        {
            for (correlation, reply) in self.share.caller.give_up(earlier.correlation, io) {
                self.on_reply(correlation, &reply, io);
            }
        }
        // The heartbeat is repeated at this time, unless a response schedules the next one first.
        self.next_beat_us = now_us + 600 * MS;
        let request = Request::Heartbeat(heartbeat);
        let Some(correlation) = self.share.ask(request, RESPONSE_TIMEOUT_US, io) else { return };
        self.beat = Some(Beat { correlation, is_leave, sent_us: now_us });
        if is_joining && io.core.chance(200) {
            // A delayed join claims that the member owns nothing, which is no longer true when it
            // arrives.
            io.core.figures.fault("joins of members overtaken");
            self.share.caller.abandon(correlation, io.core.draw(300 * MS, 4_000 * MS), io);
        } else if self.restarts_often && io.core.chance(100) {
            // The heartbeat may still arrive, even after requests on the next connection.
            io.core.figures.fault("connections of members broken");
            self.share.caller.break_off(correlation, io);
        }
    }

    fn commit(&mut self, io: &mut ClientIo<'_>) {
        // It commits for revoked partitions only while no heartbeat is outstanding. That heartbeat
        // might assign them again, which would make the commit valid.
        let left = if self.is_heartbeat_acknowledged && io.core.chance(300) {
            std::mem::take(&mut self.left)
        } else {
            BTreeMap::new()
        };
        self.share.commit(self.member(), left, io);
    }

    fn on_reply(&mut self, correlation: Correlation, reply: &Reply, io: &mut ClientIo<'_>) {
        io.core.note(Who::Client(self.share.caller.id), "member", [correlation, 0], || {
            format!("{} {} at {}: {reply:?}", self.share.group, self.name(), self.epoch)
        });
        let Some(Beat { is_leave, sent_us, .. }) =
            self.beat.take_if(|beat| beat.correlation == correlation)
        else {
            if self.share.on_reply(correlation, reply, io) == Handled::Refused {
                self.refresh_and_retry(io);
            }
            return;
        };
        match reply {
            Reply::Response(Response::Heartbeat(response)) => {
                if !is_leave {
                    self.on_heartbeat_response(response, sent_us, io);
                }
            }
            reply => self.refused(reply, io),
        }
    }

    fn on_heartbeat_response(
        &mut self,
        response: &GroupHeartbeatResponse,
        sent_us: Micros,
        io: &mut ClientIo<'_>,
    ) {
        let now_us = io.core.now_us();
        let until_us = sent_us + u64::from(response.session_timeout_ms) * MS;
        if self.ends_at_us.is_some_and(|ends_at_us| ends_at_us <= now_us) || until_us <= now_us {
            // The session has expired by the member's own clock, so the response no longer counts.
            return self.lose();
        }
        if self.epoch != JOIN_EPOCH && response.epoch < self.epoch {
            return;
        }
        self.ends_at_us = Some(self.ends_at_us.map_or(until_us, |at_us| at_us.max(until_us)));
        self.epoch = response.epoch;
        self.is_heartbeat_acknowledged = true;
        if let Some(assignment) = &response.assignment {
            self.told = assignment.iter().copied().collect();
        }
        let until_us = self.ends_at_us.unwrap_or(until_us);
        for partition in self.told.iter().chain(self.share.positions.keys()) {
            self.share.events.push(GroupEvent::Claims { partition: *partition, until_us });
        }
        self.next_beat_us = now_us + u64::from(response.heartbeat_interval_ms) * MS;
        io.core.figures.operation("heartbeats answered");
    }

    fn refused(&mut self, reply: &Reply, io: &mut ClientIo<'_>) {
        let code = match reply {
            Reply::Refused(failure) => Some(failure.code),
            _ => None,
        };
        let is_out = matches!(code, Some(ErrorCode::UnknownMember | ErrorCode::FencedMemberEpoch));
        if is_out && self.epoch != JOIN_EPOCH {
            io.core.figures.happened("members removed");
            return self.lose();
        }
        self.refresh_and_retry(io);
    }

    fn refresh_and_retry(&mut self, io: &mut ClientIo<'_>) {
        self.share.refresh(io);
        self.next_beat_us = self.next_beat_us.min(io.core.now_us() + REFRESH_US);
    }
}
