//! Targeted faults that wait for a specific moment, which random timing would rarely hit.

use tidemark_controller::{Command, Submission};
use tidemark_protocol::{api::Api, frame::FrameKind, messages::ControllerCommandRequest};

use super::{
    Event, FaultClass, FaultStep, JoinFault, MS, Micros, NodeId, Process, SECOND, TopicPartition,
    Verdict, World,
};
use crate::{
    oracle::ReplicaState,
    sim::{
        core::Rejoining,
        message::{Message, frames},
    },
};

/// Most elections that the administrator requests complete within this time.
const ELECTION_US: Micros = 100 * MS;

impl World {
    /// Makes a leader miss an epoch. It gets no metadata while a follower that lacks some of its
    /// records leads. When that follower crashes, the old leader may lead again, and learns of both
    /// changes at once.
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
        let transfer = FaultStep::Transfer { partition, from, to };
        self.core.after(behind_us, Event::FaultStep(transfer));
        let unblocked_us = self.core.draw(300 * MS, SECOND);
        self.core.after(unblocked_us, Event::FaultStep(FaultStep::Unblock { pairs }));
        let crash_us = behind_us + self.core.draw(100 * MS, SECOND);
        self.core.after(crash_us, Event::FaultStep(FaultStep::Crash { node: to }));
        Ok(())
    }

    /// Chooses a random partition, and returns it with its leader and its in-sync followers.
    /// Returns `None` if it has no such followers.
    fn any_in_sync(&mut self) -> Option<(TopicPartition, NodeId, Vec<NodeId>)> {
        let partitions = self.partitions();
        if partitions.is_empty() {
            return None;
        }
        let partition = *self.core.random.pick(&partitions);
        let assigned = self.model.metadata.partition(partition)?;
        let leader = assigned.leader?;
        let others: Vec<_> = assigned.isr.iter().copied().filter(|id| *id != leader).collect();
        (!others.is_empty()).then_some((partition, leader, others))
    }

    /// Stalls a leader's replication streams so that it gets ahead of its followers, and then
    /// continues with the fault `class`.
    pub(super) fn get_ahead(&mut self, class: FaultClass) -> Verdict {
        let Some((_, leader, _)) = self.any_in_sync() else { return Ok(()) };
        let ahead_us = self.core.draw(50 * MS, 250 * MS);
        if self.core.chance(300) {
            // A slow disk keeps its fsyncs in flight until it has to truncate.
            self.nodes.get_mut(&leader).expect("it leads").flush_us = 500 * MS;
            self.core
                .after(ahead_us + SECOND, Event::FaultStep(FaultStep::FastDisk { node: leader }));
        }
        for to in self.shape.nodes.clone() {
            self.net.stall_streams((leader, to), self.core.now_us() + ahead_us + ELECTION_US);
        }
        self.core.after(ahead_us, Event::FaultStep(FaultStep::Replace { class, leader }));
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
        self.core.after(back_us, Event::FaultStep(FaultStep::Lead { partition, to: leader }));
        if class == FaultClass::LeadershipReturns {
            // Clients cannot reach the new leader, so their producers retry the truncated records
            // at the old one.
            let pairs: Vec<_> = self.client_links().map(|client| (client, to)).collect();
            self.net.block(&pairs);
            let over_us = back_us + self.core.draw(0, 300 * MS);
            self.core.after(over_us, Event::FaultStep(FaultStep::Unblock { pairs }));
        } else {
            // The response with the truncation point arrives only after those records are committed
            // and the other replica leads again.
            let again_us = back_us + self.core.draw(50 * MS, 300 * MS);
            let late_us = again_us + self.core.draw(20 * MS, 200 * MS);
            self.net.stall_streams((to, leader), self.core.now_us() + late_us);
            self.core.after(again_us, Event::FaultStep(FaultStep::Lead { partition, to }));
        }
        Ok(())
    }

    /// In-sync followers of `leader` whose log is shorter than its own, with their partitions.
    fn followers_behind(&self, leader: NodeId) -> Vec<(TopicPartition, NodeId)> {
        let mut behind = Vec::new();
        for partition in self.model.held_by(leader) {
            let end = |id| self.model.replicas.get(&(id, partition)).map(ReplicaState::end);
            let led =
                self.model.metadata.partition(partition).filter(|it| it.leader == Some(leader));
            let in_sync = led.iter().flat_map(|it| &it.isr);
            behind.extend(in_sync.filter(|id| end(**id) < end(leader)).map(|id| (partition, *id)));
        }
        behind
    }

    /// Two replicas alternate as leader while their replication streams stall, so that each has an
    /// epoch that the other lacks. The first is killed, and the second commits without it. When the
    /// first returns, one truncation is not enough (KIP-279).
    pub(super) fn lead_in_turns(&mut self) -> Verdict {
        let Some((partition, first, others)) = self.any_in_sync() else { return Ok(()) };
        let second = *self.core.random.pick(&others);
        self.injected(FaultClass::AlternatingLeaders, first);
        // The turns are so short that no follower falls out of sync.
        let turn_us = (self.shape.replica_lag_ms * MS * 2 / 3).min(400 * MS);
        let over_us = 3 * turn_us + 100 * MS;
        for to in self.shape.nodes.clone() {
            for from in [first, second] {
                self.net.stall_streams((from, to), self.core.now_us() + over_us);
            }
        }
        for (at_us, fault_step) in [
            (turn_us, FaultStep::Lead { partition, to: second }),
            (2 * turn_us, FaultStep::Lead { partition, to: first }),
            (3 * turn_us, FaultStep::Lead { partition, to: second }),
            (over_us - MS, FaultStep::Crash { node: first }),
        ] {
            self.core.after(at_us, Event::FaultStep(fault_step));
        }
        Ok(())
    }

    /// A leader gets no metadata and no records while a follower is fenced and another replica
    /// leads briefly. In its next epoch, the leader must not rely on the progress that the follower
    /// had reported.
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
        for (at_us, fault_step) in [
            (0, FaultStep::HoldMetadata { node: leader, held_us }),
            (600 * MS, FaultStep::HoldMetadata { node: away, held_us }),
            (600 * MS, FaultStep::Lead { partition, to }),
            (800 * MS, FaultStep::Lead { partition, to: leader }),
            (held_us + 50 * MS, FaultStep::Unblock { pairs }),
        ] {
            self.core.after(at_us, Event::FaultStep(fault_step));
        }
        Ok(())
    }

    /// Makes the controller fence a broker, by cutting the broker off from the controllers for
    /// `silent_us`.
    fn fence(&mut self, id: NodeId, silent_us: Micros) {
        let others = self.shape.controllers.iter().filter(|other| **other != id);
        let pairs: Vec<_> = others.map(|other| (id, *other)).collect();
        self.net.block(&pairs);
        self.with_process(id, Process::lose_session);
        self.core.after(silent_us, Event::FaultStep(FaultStep::Unblock { pairs }));
    }

    /// Delays the next markers that go to another node, and kills their coordinator.
    pub(super) fn delay_marker(&mut self) -> Verdict {
        self.injected(FaultClass::LateMarker, 0);
        self.net.delay_next(Api::WriteMarkers, self.core.draw(500 * MS, 3 * SECOND));
        Ok(())
    }

    /// Pauses a transactional producer. Meanwhile another one takes its id, and then uses so many
    /// other ids that the coordinator expires it.
    pub(super) fn forget_id(&mut self) -> Verdict {
        self.injected(FaultClass::ForgottenId, 0);
        let mut transactors = self.transactors.values_mut();
        if let (Some(zombie), Some(twin)) = (transactors.next(), transactors.next()) {
            let id = zombie.sleep(self.core.now_us() + self.core.draw(SECOND, 4 * SECOND));
            twin.pass_through(id, 3 * self.shape.transactional_ids_max, &mut self.core);
        }
        Ok(())
    }

    /// Wipes a replica that has been proposed for the ISR. The broker registers again before the
    /// ISR change reaches the controller.
    pub(super) fn wipe_on_joining(&mut self, leader: NodeId, joiner: NodeId) -> Verdict {
        let held = self.replicas_on(joiner);
        let mut assigned = held.iter().filter_map(|id| self.model.metadata.partition(*id));
        let controller = self.leading_controller().map(|(id, _)| id);
        // The change can be delayed only if it crosses the network, and the controller must not be
        // the node that is wiped.
        let controller = controller.filter(|id| ![leader, joiner].contains(id));
        let is_last = assigned.any(|it| it.isr == [joiner]);
        let Some(controller) = controller.filter(|_| !is_last && self.may_lose_disk(joiner)) else {
            // Try again at the next proposal.
            self.join_fault = Some(JoinFault::Wipe);
            return Ok(());
        };
        self.core.figures.fault("wiped on joining");
        self.net.intercept(&mut self.core, &[(leader, controller)]);
        // Replication stalls, so that the replica has not copied the log again when the change
        // arrives.
        let until_us = self.core.draw(SECOND, 2 * SECOND);
        self.net.stall_streams((leader, joiner), self.core.now_us() + until_us);
        let epoch = self.model.metadata.image.broker(joiner).map(|broker| broker.epoch);
        let until_us = self.core.now_us() + until_us;
        let rejoining = Rejoining { link: (leader, controller), joiner, epoch, until_us };
        self.wipe_and_start(joiner, held, 50 * MS);
        self.await_rejoining(rejoining)
    }

    /// Lets the leader's ISR change through as soon as the wiped broker is active in a new epoch.
    pub(super) fn await_rejoining(&mut self, rejoining: Rejoining) -> Verdict {
        let broker = self.model.metadata.image.broker(rejoining.joiner);
        let is_back = broker.is_some_and(|it| !it.fenced && Some(it.epoch) != rejoining.epoch);
        if is_back || self.core.now_us() >= rejoining.until_us {
            self.net.unblock(&mut self.core, &[rejoining.link]);
        } else {
            self.core.after(10 * MS, Event::FaultStep(FaultStep::Rejoining(rejoining)));
        }
        Ok(())
    }

    /// Makes a follower fall out of sync. `join_fault` is triggered when a replica is next proposed
    /// for the ISR.
    pub(super) fn fall_behind(&mut self, join_fault: JoinFault) -> Verdict {
        let Some((_, leader, others)) = self.any_in_sync() else { return Ok(()) };
        let follower = *self.core.random.pick(&others);
        self.injected(FaultClass::LateChange, leader);
        self.join_fault = Some(join_fault);
        let pairs = vec![(follower, leader)];
        self.net.block(&pairs);
        let behind_us = self.shape.replica_lag_ms * MS + self.core.draw(100 * MS, SECOND);
        self.core.after(behind_us, Event::FaultStep(FaultStep::Unblock { pairs }));
        Ok(())
    }

    /// Delays a leader's ISR change on its way to the controller. The leader retries on a new
    /// connection. Either the replica is then admitted and falls behind again, or it is briefly
    /// fenced and refused. The original request arrives after the leader has continued without the
    /// replica. Or it arrives first, and the retry is refused before the leader has the new metadata.
    pub(super) fn hold_change(&mut self, leader: NodeId, joiner: NodeId) -> Verdict {
        let controller = self.leading_controller().map(|(id, _)| id);
        let Some(controller) = controller.filter(|id| *id != leader) else {
            // A change for the controller on the same node does not cross the network, so try again
            // at the next proposal.
            self.join_fault = Some(JoinFault::LateChange);
            return Ok(());
        };
        let is_to_be_fenced = joiner != controller && self.core.chance(500);
        let held_us = self.core.draw(20 * MS, 200 * MS);
        let mut late_us = self.core.draw(200 * MS, 1_500 * MS);
        if is_to_be_fenced {
            let silent_us = held_us + self.core.draw(50 * MS, 200 * MS);
            self.fence(joiner, silent_us);
        } else if self.core.chance(300) {
            self.hold_metadata(leader, held_us + late_us + SECOND);
            late_us = 0;
        } else {
            late_us += self.shape.replica_lag_ms * MS + self.core.draw(0, SECOND);
        }
        self.net.intercept(&mut self.core, &[(leader, controller)]);
        let overtake = FaultStep::Overtake { leader, controller, late_us };
        self.core.after(held_us, Event::FaultStep(overtake));
        let pairs = vec![(joiner, leader)];
        self.net.block(&pairs);
        let behind_us = held_us + late_us + self.core.draw(0, 200 * MS);
        self.core.after(behind_us, Event::FaultStep(FaultStep::Unblock { pairs }));
        Ok(())
    }

    pub(super) fn overtake_change(&mut self, pair: (NodeId, NodeId), late_us: Micros) -> Verdict {
        let is_change = |message: &Message| {
            frames(message, FrameKind::Request, Api::ControllerCommand).iter().any(|frame| {
                let request = frame.message::<ControllerCommandRequest>();
                let command = request.map(|request| Submission::decode(&request.command));
                matches!(command, Ok(Ok(Submission::Command(Command::AlterPartitions(_)))))
            })
        };
        if self.net.overtake(&mut self.core, pair, late_us, is_change) {
            self.core.figures.fault("ISR changes overtaken");
        }
        self.net.unblock(&mut self.core, &[pair]);
        Ok(())
    }
}
