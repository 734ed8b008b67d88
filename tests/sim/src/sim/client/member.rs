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
    ANSWER_US, Answer, ClientId, Correlation, Protocol, REFRESH_US, Reach, Request, Response,
    share::{Heard, Share},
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
/// How long an answer is waited for before another connection is tried.
const PATIENCE_US: Micros = 500 * MS;
/// Partitions are given up within this. Longer than a session: who is paused for so long has none any more.
const REBALANCE_MS: u32 = 5_000;

/// What the oracles are told.
#[derive(Clone, Debug)]
pub enum GroupEvent {
    /// It may consume this from now on, until then at most.
    Claims { partition: TopicPartition, until_us: Micros },
    /// It consumes this no more.
    Drops { partition: TopicPartition },
    /// A commit that was sent then; `is_known`: it was acknowledged now, otherwise its outcome is unknown.
    Committed { partition: TopicPartition, offset: Offset, sent_us: Micros, is_known: bool },
    /// Commits that were sent then, in this epoch or generation, were accepted, by whomever.
    Accepted { epoch: i32, sent_us: Micros },
    /// What is committed, by an answer to a question that was asked then.
    Fetched { partition: TopicPartition, offset: Option<Offset>, sent_us: Micros },
    /// Records that its application was given.
    Handed { partition: TopicPartition, from: Offset, end: Offset },
    /// It has this in a generation of a group whose members assign.
    Assigned { generation: i32, partitions: BTreeSet<TopicPartition> },
}

/// A heartbeat that has no answer yet.
#[derive(Debug)]
struct Beat {
    correlation: Correlation,
    is_leave: bool,
    sent_us: Micros,
}

/// One member.
#[derive(Debug)]
pub struct Member {
    share: Share,
    /// Counts the processes.
    life: u64,
    epoch: i32,
    sequence: u64,
    told: BTreeSet<TopicPartition>,
    /// What it has consumed, up to where: its application may commit that late.
    left: BTreeMap<TopicPartition, Offset>,
    /// It comes and goes all the time, and what it has sent may come late.
    pub is_restless: bool,
    /// The last heartbeat was answered.
    is_heard: bool,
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
            life: 0,
            epoch: JOIN_EPOCH,
            sequence: 0,
            told: BTreeSet::new(),
            left: BTreeMap::new(),
            is_restless: false,
            is_heard: false,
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

    /// What it is called in its group.
    pub fn name(&self) -> String {
        format!("member-{}-{}", self.share.caller.id, self.life)
    }

    fn member(&self) -> GroupMember {
        GroupMember { member: self.name(), epoch: self.epoch, instance: None }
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

    /// What it has, if it is in its group and has nothing to give up.
    pub fn settled(&self) -> Option<&BTreeSet<TopicPartition>> {
        let is_it = self.share.positions.keys().eq(self.told.iter());
        (self.epoch > JOIN_EPOCH && is_it).then_some(&self.told)
    }

    pub fn deliver(&mut self, delivery: Delivery, reach: &mut Reach<'_>) {
        for (correlation, answer) in self.share.caller.take_in(delivery, reach) {
            self.answered(correlation, &answer, reach);
        }
    }

    pub fn timer(&mut self, timer: u64, reach: &mut Reach<'_>) {
        for (correlation, answer) in self.share.caller.overdue(reach) {
            self.answered(correlation, &answer, reach);
        }
        if timer == NEXT {
            let pause_us = reach.core.draw(MS, LOOK_US);
            reach.core.after(pause_us, Event::Client { client: self.share.caller.id, timer: NEXT });
            self.look(reach);
        }
    }

    fn look(&mut self, reach: &mut Reach<'_>) {
        let now_us = reach.core.now_us();
        if now_us < self.paused_until_us {
            return;
        }
        if self.paused_until_us > 0 {
            // It goes on with what it was about to do before it looks at the time.
            self.paused_until_us = 0;
            self.commit(reach);
        }
        if self.ends_at_us.is_some_and(|at_us| now_us >= at_us) {
            self.lose();
        }
        self.take_told();
        if !self.is_done {
            self.misbehave(reach);
        }
        if self.share.caller.is_stale(reach) {
            self.share.refresh(reach);
        }
        if now_us >= self.next_beat_us {
            self.beat(reach);
        }
        self.share.locate(Some(self.member()), reach);
        self.share.read(reach);
        if !self.is_done && reach.core.chance(150) {
            self.commit(reach);
        }
    }

    fn misbehave(&mut self, reach: &mut Reach<'_>) {
        let now_us = reach.core.now_us();
        match reach.core.draw(0, if self.is_restless { 150 } else { 1_500 }) {
            0 => {
                reach.core.figures.fault("members killed");
                self.begin_anew(now_us + reach.core.draw(MS, 1_000 * MS));
            }
            1 => {
                reach.core.figures.operation("members left");
                self.drop_all();
                self.epoch = LEAVE_EPOCH;
                self.beat(reach);
                self.begin_anew(now_us + reach.core.draw(MS, 1_000 * MS));
            }
            2..5 => {
                reach.core.figures.fault("members paused");
                self.paused_until_us = now_us + reach.core.draw(500 * MS, 5_000 * MS);
            }
            _ => {}
        }
    }

    /// Another process, which knows nothing.
    fn begin_anew(&mut self, at_us: Micros) {
        self.drop_all();
        self.share.forget();
        self.beat = None;
        self.life += 1;
        self.left.clear();
        (self.epoch, self.sequence, self.ends_at_us) = (JOIN_EPOCH, 0, None);
        self.next_beat_us = at_us;
    }

    /// Everything it had is over; it joins again.
    fn lose(&mut self) {
        self.drop_all();
        (self.epoch, self.ends_at_us, self.next_beat_us) = (JOIN_EPOCH, None, 0);
    }

    fn drop_all(&mut self) {
        self.told.clear();
        self.take_told();
    }

    /// Consumes what it was told to, and nothing else. The coordinator that told it must know at once.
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

    fn beat(&mut self, reach: &mut Reach<'_>) {
        let is_leave = self.epoch == LEAVE_EPOCH;
        self.sequence += 1;
        self.is_heard = false;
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
        let now_us = reach.core.now_us();
        // Who asks again listens to no earlier answer, and goes over another connection if it waited for too long.
        if let Some(earlier) = self.beat.take()
            && now_us >= earlier.sent_us + PATIENCE_US
        {
            for (correlation, answer) in self.share.caller.give_up(earlier.correlation, reach) {
                self.answered(correlation, &answer, reach);
            }
        }
        // Until it is answered; an answer that does not come is asked for again, on whatever connection there is then.
        self.next_beat_us = now_us + 600 * MS;
        let request = Request::Heartbeat(heartbeat);
        let Some(correlation) = self.share.ask(request, ANSWER_US, reach) else { return };
        self.beat = Some(Beat { correlation, is_leave, sent_us: now_us });
        if is_joining && reach.core.chance(200) {
            // A join says that the member owns nothing, which is not true any more when it arrives.
            reach.core.figures.fault("joins of members overtaken");
            self.share.caller.abandon(correlation, reach.core.draw(300 * MS, 4_000 * MS), reach);
        } else if self.is_restless && reach.core.chance(100) {
            // It may arrive all the same, behind what goes over the next connection.
            reach.core.figures.fault("connections of members broken");
            self.share.caller.break_off(correlation, reach);
        }
    }

    fn commit(&mut self, reach: &mut Reach<'_>) {
        // Only while it knows what it has: what a heartbeat under way gives it, it may commit for.
        let left = if self.is_heard && reach.core.chance(300) {
            std::mem::take(&mut self.left)
        } else {
            BTreeMap::new()
        };
        self.share.commit(self.member(), left, reach);
    }

    fn answered(&mut self, correlation: Correlation, answer: &Answer, reach: &mut Reach<'_>) {
        reach.core.note(Who::Client(self.share.caller.id), "member", [correlation, 0], || {
            format!("{} {} at {}: {answer:?}", self.share.group, self.name(), self.epoch)
        });
        let Some(Beat { is_leave, sent_us, .. }) =
            self.beat.take_if(|beat| beat.correlation == correlation)
        else {
            if self.share.answered(correlation, answer, reach) == Heard::Refused {
                self.look_again(reach);
            }
            return;
        };
        match answer {
            Answer::Response(Response::Heartbeat(response)) => {
                if !is_leave {
                    self.beaten(response, sent_us, reach);
                }
            }
            answer => self.refused(answer, reach),
        }
    }

    fn beaten(
        &mut self,
        response: &GroupHeartbeatResponse,
        sent_us: Micros,
        reach: &mut Reach<'_>,
    ) {
        let now_us = reach.core.now_us();
        let until_us = sent_us + u64::from(response.session_timeout_ms) * MS;
        if self.ends_at_us.is_some_and(|ends_at_us| ends_at_us <= now_us) || until_us <= now_us {
            // Its session is over by its own count, whatever the answer says.
            return self.lose();
        }
        if self.epoch != JOIN_EPOCH && response.epoch < self.epoch {
            return;
        }
        self.ends_at_us = Some(self.ends_at_us.map_or(until_us, |at_us| at_us.max(until_us)));
        self.epoch = response.epoch;
        self.is_heard = true;
        if let Some(assignment) = &response.assignment {
            self.told = assignment.iter().copied().collect();
        }
        let until_us = self.ends_at_us.unwrap_or(until_us);
        for partition in self.told.iter().chain(self.share.positions.keys()) {
            self.share.events.push(GroupEvent::Claims { partition: *partition, until_us });
        }
        self.next_beat_us = now_us + u64::from(response.heartbeat_interval_ms) * MS;
        reach.core.figures.operation("heartbeats answered");
    }

    fn refused(&mut self, answer: &Answer, reach: &mut Reach<'_>) {
        let code = match answer {
            Answer::Refused(failure) => Some(failure.code),
            _ => None,
        };
        let is_out = matches!(code, Some(ErrorCode::UnknownMember | ErrorCode::FencedMemberEpoch));
        if is_out && self.epoch != JOIN_EPOCH {
            reach.core.figures.happened("members put out");
            return self.lose();
        }
        self.look_again(reach);
    }

    fn look_again(&mut self, reach: &mut Reach<'_>) {
        self.share.refresh(reach);
        self.next_beat_us = self.next_beat_us.min(reach.core.now_us() + REFRESH_US);
    }
}
