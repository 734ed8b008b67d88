//! Targeted faults that wait for a specific moment, which random timing would rarely hit.

use tidemark_controller::Command;
use tidemark_protocol::{frame::FrameKind, message::Api, messages::ControllerCommandRequest};

use super::{
    Ambush, Event, FaultClass, MS, Mend, Micros, NodeId, Process, SECOND, TopicPartition, Verdict,
    World,
};
use crate::{
    oracle::Shadow,
    sim::{
        core::Rejoining,
        message::{Message, frames},
    },
};

/// How long most elections that the administrator asks for take, at most.
const ELECTION_US: Micros = 100 * MS;

impl World {
    /// A leader is to miss an epoch: it goes on while another one leads, who lacks some of what it
    /// has, and when that one dies too, it may lead again, and hears of both changes as one.
    pub(super) fn miss_an_epoch(&mut self) -> Verdict {
        let Some((partition, from, others)) = self.any_in_sync() else { return Ok(()) };
        if others.len() < 2 {
            return Ok(());
        }
        let to = *self.core.random.pick(&others);
        self.injected(FaultClass::MetadataLag, from);
        let pairs = vec![(from, to)];
        self.net.block(&pairs);
        let behind_us = self.core.draw(50 * MS, 300 * MS);
        let transfer = Mend::Transfer { partition, from, to };
        self.core.after(behind_us, Event::Mend { mend: transfer });
        let unblocked_us = self.core.draw(300 * MS, SECOND);
        self.core.after(unblocked_us, Event::Mend { mend: Mend::Unblock { pairs } });
        let crash_us = behind_us + self.core.draw(100 * MS, SECOND);
        self.core.after(crash_us, Event::Mend { mend: Mend::Crash { node: to } });
        Ok(())
    }

    /// Some partition, its leader, and those that are in sync besides, of whom there are some.
    fn any_in_sync(&mut self) -> Option<(TopicPartition, NodeId, Vec<NodeId>)> {
        let partitions = self.partitions();
        if partitions.is_empty() {
            return None;
        }
        let partition = *self.core.random.pick(&partitions);
        let assigned = self.ghost.metadata.partition(partition)?;
        let leader = assigned.leader?;
        let others: Vec<_> = assigned.isr.iter().copied().filter(|id| *id != leader).collect();
        (!others.is_empty()).then_some((partition, leader, others))
    }

    /// Holds up what a leader pushes, so that it gets ahead of its followers. Then `class` goes on.
    pub(super) fn get_ahead(&mut self, class: FaultClass) -> Verdict {
        let Some((_, leader, _)) = self.any_in_sync() else { return Ok(()) };
        let ahead_us = self.core.draw(50 * MS, 250 * MS);
        if self.core.chance(300) {
            // Its fsyncs are still in flight when it has to truncate.
            self.nodes.get_mut(&leader).expect("it leads").flush_us = 500 * MS;
            self.core
                .after(ahead_us + SECOND, Event::Mend { mend: Mend::FastDisk { node: leader } });
        }
        for to in self.shape.nodes.clone() {
            self.net.stall_streams((leader, to), self.core.now_us() + ahead_us + ELECTION_US);
        }
        self.core.after(ahead_us, Event::Mend { mend: Mend::Replace { class, leader } });
        Ok(())
    }

    /// Elects a follower that lacks some of what `leader` has, and `leader` again soon after.
    pub(super) fn replace_leader(&mut self, class: FaultClass, leader: NodeId) -> Verdict {
        let behind = self.followers_behind(leader);
        if behind.is_empty() {
            return Ok(());
        }
        let (partition, to) = *self.core.random.pick(&behind);
        self.injected(class, leader);
        self.elect(partition, to);
        let back_us = ELECTION_US + self.core.draw(0, 300 * MS);
        self.core.after(back_us, Event::Mend { mend: Mend::Lead { partition, to: leader } });
        if class == FaultClass::ThereAndBack {
            // The other one appends nothing, so what was cut is still to be written again, by its
            // producer.
            let pairs: Vec<_> = self.client_links().map(|client| (client, to)).collect();
            self.net.block(&pairs);
            let over_us = back_us + self.core.draw(0, 300 * MS);
            self.core.after(over_us, Event::Mend { mend: Mend::Unblock { pairs } });
        } else {
            // The answer that says what to cut arrives when that is committed, and the other one
            // leads once more.
            let again_us = back_us + self.core.draw(50 * MS, 300 * MS);
            let late_us = again_us + self.core.draw(20 * MS, 200 * MS);
            self.net.stall_streams((to, leader), self.core.now_us() + late_us);
            self.core.after(again_us, Event::Mend { mend: Mend::Lead { partition, to } });
        }
        Ok(())
    }

    /// In-sync followers of `leader` whose log is shorter than its own, with their partitions.
    fn followers_behind(&self, leader: NodeId) -> Vec<(TopicPartition, NodeId)> {
        let mut behind = Vec::new();
        for partition in self.ghost.held_by(leader) {
            let end = |id| self.ghost.replicas.get(&(id, partition)).map(Shadow::end);
            let led =
                self.ghost.metadata.partition(partition).filter(|it| it.leader == Some(leader));
            let in_sync = led.iter().flat_map(|it| &it.isr);
            behind.extend(in_sync.filter(|id| end(**id) < end(leader)).map(|id| (partition, *id)));
        }
        behind
    }

    /// Two replicas lead in turns while no push of theirs arrives, so that each has an epoch that
    /// the other lacks. The first is killed, and the second commits without it. When the first is
    /// back, one truncation is not enough (KIP-279).
    pub(super) fn lead_in_turns(&mut self) -> Verdict {
        let Some((partition, first, others)) = self.any_in_sync() else { return Ok(()) };
        let second = *self.core.random.pick(&others);
        self.injected(FaultClass::Seesaw, first);
        // So short that no follower falls out of sync.
        let turn_us = (self.shape.replica_lag_ms * MS * 2 / 3).min(400 * MS);
        let over_us = 3 * turn_us + 100 * MS;
        for to in self.shape.nodes.clone() {
            for from in [first, second] {
                self.net.stall_streams((from, to), self.core.now_us() + over_us);
            }
        }
        for (at_us, mend) in [
            (turn_us, Mend::Lead { partition, to: second }),
            (2 * turn_us, Mend::Lead { partition, to: first }),
            (3 * turn_us, Mend::Lead { partition, to: second }),
            (over_us - MS, Mend::Crash { node: first }),
        ] {
            self.core.after(at_us, Event::Mend { mend });
        }
        Ok(())
    }

    /// A leader gets no metadata and no records while a follower is away, and another one leads for
    /// a moment. In its next epoch it must not believe what the follower had reported.
    pub(super) fn hide_absence(&mut self) -> Verdict {
        let Some((partition, leader, others)) = self.any_in_sync() else { return Ok(()) };
        let [mut away, mut to, ..] = others[..] else { return Ok(()) };
        if self.leading_controller().is_some_and(|(controller, _)| controller == away) {
            (away, to) = (to, away);
        }
        self.injected(FaultClass::UnseenAbsence, leader);
        let pairs: Vec<_> = self.client_links().map(|client| (client, leader)).collect();
        self.net.block(&pairs);
        self.fence(away, 100 * MS);
        let held_us = self.core.draw(1_200 * MS, 2 * SECOND);
        for (at_us, mend) in [
            (0, Mend::HoldMetadata { node: leader, held_us }),
            (600 * MS, Mend::HoldMetadata { node: away, held_us }),
            (600 * MS, Mend::Lead { partition, to }),
            (800 * MS, Mend::Lead { partition, to: leader }),
            (held_us + 50 * MS, Mend::Unblock { pairs }),
        ] {
            self.core.after(at_us, Event::Mend { mend });
        }
        Ok(())
    }

    /// Has the controller fence a broker, which cannot reach it for so long.
    fn fence(&mut self, id: NodeId, silent_us: Micros) {
        let others = self.shape.controllers.iter().filter(|other| **other != id);
        let pairs: Vec<_> = others.map(|other| (id, *other)).collect();
        self.net.block(&pairs);
        self.with_process(id, Process::lose_session);
        self.core.after(silent_us, Event::Mend { mend: Mend::Unblock { pairs } });
    }

    /// The next markers that go to another node are held up, and their coordinator is killed.
    pub(super) fn delay_marker(&mut self) -> Verdict {
        self.injected(FaultClass::LateMarker, 0);
        self.net.delay_next(Api::WriteMarkers, self.core.draw(500 * MS, 3 * SECOND));
        Ok(())
    }

    /// A transactional producer sleeps while another one takes its id, and then so many others that
    /// the coordinator forgets it.
    pub(super) fn forget_id(&mut self) -> Verdict {
        self.injected(FaultClass::ForgottenId, 0);
        let mut transactors = self.transactors.values_mut();
        if let (Some(zombie), Some(twin)) = (transactors.next(), transactors.next()) {
            let id = zombie.sleep(self.core.now_us() + self.core.draw(SECOND, 4 * SECOND));
            twin.pass_through(id, 3 * self.shape.transactional_ids_max, &mut self.core);
        }
        Ok(())
    }

    /// A replica that is about to be let in loses its disk, and is back before the controller hears
    /// that it is to be let in.
    pub(super) fn wipe_on_joining(&mut self, leader: NodeId, newcomer: NodeId) -> Verdict {
        let held = self.replicas_on(newcomer);
        let mut assigned = held.iter().filter_map(|id| self.ghost.metadata.partition(*id));
        let controller = self.leading_controller().map(|(id, _)| id);
        // A change takes no way to the controller of its own node.
        let controller = controller.filter(|id| ![leader, newcomer].contains(id));
        let is_last = assigned.any(|it| it.isr == [newcomer]);
        let Some(controller) = controller.filter(|_| !is_last && self.may_lose_disk(newcomer))
        else {
            // The next one, then.
            self.ambush = Some(Ambush::Wipe);
            return Ok(());
        };
        self.core.figures.fault("wiped on joining");
        self.net.intercept(&mut self.core, &[(leader, controller)]);
        // So that it has not copied the log again by then.
        let until_us = self.core.draw(SECOND, 2 * SECOND);
        self.net.stall_streams((leader, newcomer), self.core.now_us() + until_us);
        let epoch = self.ghost.metadata.image.broker(newcomer).map(|broker| broker.epoch);
        let until_us = self.core.now_us() + until_us;
        let rejoining = Rejoining { link: (leader, controller), newcomer, epoch, until_us };
        self.wipe_and_start(newcomer, held, 50 * MS);
        self.await_rejoining(rejoining)
    }

    /// Lets the leader's change through as soon as the newcomer is active in another epoch.
    pub(super) fn await_rejoining(&mut self, rejoining: Rejoining) -> Verdict {
        let broker = self.ghost.metadata.image.broker(rejoining.newcomer);
        let is_back = broker.is_some_and(|it| !it.fenced && Some(it.epoch) != rejoining.epoch);
        if is_back || self.core.now_us() >= rejoining.until_us {
            self.net.unblock(&mut self.core, &[rejoining.link]);
        } else {
            self.core.after(10 * MS, Event::Mend { mend: Mend::Rejoining(rejoining) });
        }
        Ok(())
    }

    /// A follower falls out of sync. When it is to be let in again, `ambush` happens.
    pub(super) fn fall_behind(&mut self, ambush: Ambush) -> Verdict {
        let Some((_, leader, others)) = self.any_in_sync() else { return Ok(()) };
        let follower = *self.core.random.pick(&others);
        self.injected(FaultClass::LateChange, leader);
        self.ambush = Some(ambush);
        let pairs = vec![(follower, leader)];
        self.net.block(&pairs);
        let behind_us = self.shape.replica_lag_ms * MS + self.core.draw(100 * MS, SECOND);
        self.core.after(behind_us, Event::Mend { mend: Mend::Unblock { pairs } });
        Ok(())
    }

    /// A leader's change is held up on its way to the controller. The leader gives up the
    /// connection and asks again over the next one: either the replica is let in then, and falls
    /// behind, or it is fenced for a moment, and refused. When the leader has gone on without it,
    /// the first copy arrives.
    pub(super) fn hold_change(&mut self, leader: NodeId, newcomer: NodeId) -> Verdict {
        let controller = self.leading_controller().map(|(id, _)| id);
        let Some(controller) = controller.filter(|id| *id != leader) else {
            // That change takes no way.
            self.ambush = Some(Ambush::LateChange);
            return Ok(());
        };
        let is_to_be_fenced = newcomer != controller && self.core.chance(500);
        let held_us = self.core.draw(20 * MS, 200 * MS);
        let mut late_us = self.core.draw(200 * MS, 1_500 * MS);
        if is_to_be_fenced {
            let silent_us = held_us + self.core.draw(50 * MS, 200 * MS);
            self.fence(newcomer, silent_us);
        } else {
            late_us += self.shape.replica_lag_ms * MS + self.core.draw(0, SECOND);
        }
        self.net.intercept(&mut self.core, &[(leader, controller)]);
        let overtake = Mend::Overtake { leader, controller, late_us };
        self.core.after(held_us, Event::Mend { mend: overtake });
        let pairs = vec![(newcomer, leader)];
        self.net.block(&pairs);
        let behind_us = held_us + late_us + self.core.draw(0, 200 * MS);
        self.core.after(behind_us, Event::Mend { mend: Mend::Unblock { pairs } });
        Ok(())
    }

    pub(super) fn overtake_change(&mut self, pair: (NodeId, NodeId), late_us: Micros) -> Verdict {
        let is_change = |message: &Message| {
            frames(message, FrameKind::Request, Api::ControllerCommand).iter().any(|frame| {
                let request = frame.message::<ControllerCommandRequest>();
                let command = request.map(|request| Command::decode(&request.command));
                matches!(command, Ok(Ok(Command::AlterPartitions(_))))
            })
        };
        if self.net.overtake(&mut self.core, pair, late_us, is_change) {
            self.core.figures.fault("changes of in-sync sets overtaken");
        }
        self.net.unblock(&mut self.core, &[pair]);
        Ok(())
    }
}
