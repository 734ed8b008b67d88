//! Injects faults one at a time according to the seed's plan, and heals them. A fault is skipped if
//! it would exceed Tidemark's guarantees: a disk is wiped or suffers bit rot only while another
//! replica has all the data.

mod addresses;
mod cleanup_policy;
mod guarantees;
mod levels;
mod offloading;
mod page_cache;
mod placement;
mod quorum;
mod refusals;
mod rules;
mod targeted;
mod topic_defaults;

use tidemark_controller::{
    AlterTopic, Command, DeleteTopic, ElectLeaders, Election, QuorumStatus, Reassign,
    ReassignPartition, SetDraining,
};
use tidemark_protocol::{NodeId, TopicPartition};
use tidemark_storage::disk::{Disk as _, Faults, Refusals};

pub(super) use self::quorum::QuorumStep;
use super::{
    core::{Event, FaultStep, JoinFault, MS, Micros, SECOND},
    network::Address,
    node::{Io, Node, NodeTimer, Process},
    shape::FaultClass,
    trace::Who,
    world::World,
};
use crate::oracle::Verdict;

impl World {
    /// Injects a random fault, and schedules the next one.
    pub(super) fn fault(&mut self) -> Verdict {
        if !self.are_faults_on {
            return Ok(());
        }
        let pause_us = self.core.draw(50 * MS, self.shape.fault_pause_us);
        self.core.after(pause_us, Event::Fault);
        let faults = self.shape.faults.clone();
        if faults.is_empty() || !self.has_random_faults() {
            return Ok(());
        }
        let class = *self.core.random.pick(&faults);
        let id = *self.core.random.pick(&self.shape.nodes);
        self.inject(class, id)
    }

    fn inject(&mut self, class: FaultClass, id: NodeId) -> Verdict {
        match class {
            FaultClass::Crash => self.crash_one(id),
            FaultClass::CrashMidway => {
                let disk = &self.nodes[&id].disk;
                if self.nodes[&id].is_up() {
                    disk.stop_at(disk.operations() + self.core.draw(0, 30));
                }
                Ok(())
            }
            FaultClass::PowerLoss => self.power_loss(id, class),
            FaultClass::PowerLossOfMany => {
                let count = self.core.draw(2, self.shape.nodes.len().max(2) as u64);
                for id in self.pick_nodes(count) {
                    self.power_loss(id, class)?;
                }
                Ok(())
            }
            FaultClass::CleanRestart => self.clean_restart(id),
            FaultClass::FsyncError => self.fail_fsync(id),
            FaultClass::BitRot => self.rot(id),
            FaultClass::Eviction => self.evict(id),
            FaultClass::FullDisk => self.fill(id),
            FaultClass::SlowDisk => {
                self.injected(class, id);
                self.nodes.get_mut(&id).expect("the node exists").flush_us =
                    self.core.draw(MS, SECOND);
                let until_us = self.core.draw(SECOND, 6 * SECOND);
                self.core.after(until_us, Event::FaultStep(FaultStep::FastDisk { node: id }));
                Ok(())
            }
            FaultClass::BrokenConnection => self.break_connection(),
            FaultClass::Partition | FaultClass::OneWayCut => self.cut(class),
            FaultClass::Pause => self.pause(id),
            FaultClass::MetadataLag => self.miss_an_epoch(),
            FaultClass::Reassignment => self.reassign(),
            FaultClass::WipedDisk => self.wipe(id),
            FaultClass::RecreatedTopic => self.recreate(),
            FaultClass::Settings => self.change_settings(),
            FaultClass::Leadership => self.move_leadership(id),
            FaultClass::LeadershipReturns | FaultClass::LateResponse => self.get_ahead(class),
            FaultClass::Corruption => {
                self.injected(class, 0);
                self.net.corrupt(self.core.draw(1, 4));
                Ok(())
            }
            FaultClass::LateChange => self.fall_behind(JoinFault::LateChange),
            FaultClass::Release => self.change_release(id),
            FaultClass::TopicDefaults => self.change_defaults(id),
            FaultClass::Placement => self.change_placement(id),
            FaultClass::Rules => self.change_rules(),
            FaultClass::PowerLossAtVote => self.lose_power_at_vote(),
            FaultClass::PowerLossAtCommit => self.lose_power_at_commit(),
            FaultClass::AlternatingLeaders => self.lead_in_turns(),
            FaultClass::UnseenAbsence => self.hide_absence(),
            FaultClass::LateMarker => self.delay_marker(),
            FaultClass::ForgottenId => self.forget_id(),
            FaultClass::AddressChange => self.change_address(id),
            FaultClass::TornFlush => self.tear_flush(id),
            FaultClass::RefusedOperations => self.refuse_operations(id),
            FaultClass::CleanupPolicy => self.change_cleanup_policy(),
        }
    }

    fn injected(&mut self, class: FaultClass, id: NodeId) {
        self.core.figures.fault(class.name());
        let who = if id == 0 { Who::World } else { Who::Node(id) };
        self.core.note(who, "fault", [u64::from(id), 0], || class.name().to_owned());
    }

    pub(super) fn pick_nodes(&mut self, count: u64) -> Vec<NodeId> {
        let mut nodes = self.shape.nodes.clone();
        let mut picked = Vec::new();
        while (picked.len() as u64) < count && !nodes.is_empty() {
            let at = self.core.draw(0, nodes.len() as u64 - 1);
            picked.push(nodes.swap_remove(usize::try_from(at).expect("the number is small")));
        }
        picked
    }

    fn tear_flush(&mut self, id: NodeId) -> Verdict {
        self.injected(FaultClass::TornFlush, id);
        self.torn_flush = Some(id);
        Ok(())
    }

    fn crash_one(&mut self, id: NodeId) -> Verdict {
        if self.nodes[&id].is_up() {
            self.injected(FaultClass::Crash, id);
            self.crash(id);
            // Sometimes the node stays down until the other replicas have dropped tombstones that
            // it has not seen.
            let is_long = self.shape.forgets_removals() && self.core.chance(400);
            self.start_later(id, if is_long { 16 * SECOND } else { 4 * SECOND });
        }
        Ok(())
    }

    pub(super) fn power_loss(&mut self, id: NodeId, class: FaultClass) -> Verdict {
        if !self.may_lose_in_memory(id) {
            return Ok(());
        }
        let in_memory = self.in_memory_on(id);
        self.injected(class, id);
        let node = self.nodes.get_mut(&id).expect("the node exists");
        // A node that has shut down cleanly has no unsynced data to lose.
        let had_stopped = node.has_stopped;
        node.lose_power(&mut self.core, &mut self.net);
        self.model.raft.loses_unsynced(id);
        if !had_stopped {
            self.model.ended(id);
            self.model.loss.lost(id, in_memory);
            self.mark_lossy_partitions(id);
        }
        self.start_later(id, 5 * SECOND);
        Ok(())
    }

    fn clean_restart(&mut self, id: NodeId) -> Verdict {
        if self.nodes[&id].process().is_none_or(|process| process.broker.is_terminated()) {
            return Ok(());
        }
        self.injected(FaultClass::CleanRestart, id);
        self.with_process(id, |process, _| process.broker.terminate());
        Ok(())
    }

    /// Calls `act` on a node's process, and then wakes the process.
    pub(super) fn with_process(&mut self, id: NodeId, act: impl FnOnce(&mut Process, &mut Io<'_>)) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        node.act(&mut self.core, &mut self.net, &self.shape, |process, io| {
            act(process, io);
            io.timer(0, NodeTimer::Wake);
        });
    }

    fn fill(&mut self, id: NodeId) -> Verdict {
        self.injected(FaultClass::FullDisk, id);
        let room = self.core.draw(0, 100_000);
        let node = &self.nodes[&id];
        let faults = self.disk_faults.entry(id).or_default();
        faults.capacity_bytes = Some(node.disk.used_bytes() + room);
        node.disk.set_faults(faults.clone());
        let until_us = self.core.draw(SECOND, 8 * SECOND);
        self.core.after(until_us, Event::FaultStep(FaultStep::FreeDisk { node: id }));
        Ok(())
    }

    fn break_connection(&mut self) -> Verdict {
        let open = self.net.open_connections();
        if open.is_empty() {
            return Ok(());
        }
        self.injected(FaultClass::BrokenConnection, 0);
        for _ in 0..self.core.draw(1, 3) {
            let connection = *self.core.random.pick(&open);
            self.net.reset(&mut self.core, connection);
        }
        Ok(())
    }

    fn cut(&mut self, class: FaultClass) -> Verdict {
        let nodes = self.shape.nodes.clone();
        if nodes.len() < 2 {
            return Ok(());
        }
        let most = self.core.draw(1, (nodes.len() as u64 / 2).max(1));
        let inside = self.pick_nodes(most);
        let with_clients = self.core.chance(300);
        let both_ways = class == FaultClass::Partition;
        let mut pairs = Vec::new();
        for from in &inside {
            for to in nodes.iter().filter(|to| !inside.contains(to)) {
                if both_ways || self.core.chance(600) {
                    pairs.push((*from, *to));
                }
                if both_ways || self.core.chance(200) {
                    pairs.push((*to, *from));
                }
            }
            if with_clients {
                let links = self.client_links();
                pairs.extend(links.flat_map(|client| [(*from, client), (client, *from)]));
            }
        }
        self.injected(class, inside[0]);
        self.core.note(Who::World, "cut", [pairs.len() as u64, 0], || {
            format!("{inside:?} of {nodes:?}")
        });
        self.net.block(&pairs);
        let longest_us = if self.core.chance(400) { 400 * MS } else { 8 * SECOND };
        let until_us = self.core.draw(10 * MS, longest_us);
        self.core.after(until_us, Event::FaultStep(FaultStep::Unblock { pairs }));
        Ok(())
    }

    /// The link ids of the producers, consumers, transactional producers, readers, members of the
    /// new protocol and copiers.
    pub(super) fn client_links(&self) -> impl Iterator<Item = u32> + use<> {
        let Self { producers, consumers, transactors, readers, members, copiers, .. } = self;
        let plain = producers.keys().chain(consumers.keys());
        let coordinated = transactors.keys().chain(readers.keys()).chain(members.keys());
        let all: Vec<u32> = plain.chain(coordinated).chain(copiers.keys()).copied().collect();
        all.into_iter().map(|client| Address::Client(client).link())
    }

    fn pause(&mut self, id: NodeId) -> Verdict {
        let node = self.nodes.get_mut(&id).expect("the node exists");
        if node.is_up() && !node.is_paused() {
            node.pause();
            self.injected(FaultClass::Pause, id);
            let until_us = self.core.draw(50 * MS, 5 * SECOND);
            self.core.after(until_us, Event::FaultStep(FaultStep::Resume { node: id }));
        }
        Ok(())
    }

    fn reassign(&mut self) -> Verdict {
        let partitions = self.partitions();
        if partitions.is_empty() {
            return Ok(());
        }
        self.injected(FaultClass::Reassignment, 0);
        if self.core.chance(150) {
            let broker_id = *self.core.random.pick(&self.shape.nodes);
            let draining = self.core.chance(500);
            self.submit(Command::SetDraining(SetDraining { broker_id, draining }));
            return Ok(());
        }
        let partition = *self.core.random.pick(&partitions);
        let replicas = if self.core.chance(150) {
            None
        } else {
            let size = self
                .model
                .metadata
                .partition(partition)
                .map_or(1, |it| it.target_replicas().count());
            Some(self.pick_nodes(size as u64))
        };
        let changes = vec![ReassignPartition { partition, replicas }];
        self.submit(Command::Reassign(Reassign {
            changes,
            throttle_bytes_per_second: None,
            keeps_replica_count: false,
        }));
        Ok(())
    }

    fn recreate(&mut self) -> Verdict {
        if !self.admin.is_idle() {
            return Ok(());
        }
        self.injected(FaultClass::RecreatedTopic, 0);
        let topic = self.core.random.pick(&self.shape.topics).clone();
        self.submit(Command::DeleteTopic(DeleteTopic::by_name(&topic.name)));
        let command = topic.command(&mut self.core);
        self.submit(Command::CreateTopic(command));
        Ok(())
    }

    pub(super) fn change_settings(&mut self) -> Verdict {
        self.injected(FaultClass::Settings, 0);
        let topic = self.core.random.pick(&self.shape.topics).clone();
        let least = if self.shape.survives_damage { 2 } else { 1 };
        let min = self.core.draw(least, u64::from(topic.replication_factor));
        let set = [("min_insync_replicas".to_owned(), min.to_string())].into();
        let (name, unset) = (topic.name, Vec::new());
        let command = AlterTopic { name, set, unset, validate_only: false, given: None };
        self.submit(Command::AlterTopic(command));
        Ok(())
    }

    fn move_leadership(&mut self, id: NodeId) -> Verdict {
        self.injected(FaultClass::Leadership, id);
        if self.core.chance(250) {
            let command = ElectLeaders { election: Election::Preferred, partitions: None };
            self.submit(Command::ElectLeaders(command));
        } else if self.core.chance(500) {
            let successor = *self.core.random.pick(&self.shape.nodes);
            let partitions = self.partitions();
            self.with_process(id, |process, _| process.broker.hand_over(successor, partitions));
        } else {
            self.with_process(id, |process, _| process.broker.transfer_leadership());
        }
        self.after_node(id)
    }

    fn rot(&mut self, id: NodeId) -> Verdict {
        let held = self.replicas_on(id);
        let may_rot: Vec<_> = held.into_iter().filter(|it| self.may_lose(id, *it)).collect();
        if may_rot.is_empty() || !self.is_within_fault_model(id) {
            return Ok(());
        }
        let partition = *self.core.random.pick(&may_rot);
        let Some(dir) = self.log_dir(partition) else { return Ok(()) };
        let disk = self.nodes[&id].disk.clone();
        let entries = disk.list(&dir).unwrap_or_default();
        let logs: Vec<_> =
            entries.iter().filter(|it| it.name.ends_with(".log") && it.bytes > 0).collect();
        if logs.is_empty() {
            return Ok(());
        }
        let log = *self.core.random.pick(&logs);
        let written =
            self.model.replicas.get(&(id, partition)).map_or(0, |it| it.marks.len() as u64);
        if written == 0 {
            return Ok(());
        }
        self.injected(FaultClass::BitRot, id);
        self.model.damaged.insert((id, partition));
        self.model.loss.lost_replica(id, partition);
        let offset = self.core.draw(0, log.bytes.min(20_000) - 1);
        let bit = self.draw_bit();
        self.flip_bit(id, &dir.join(&log.name), offset, bit);
        Ok(())
    }

    fn wipe(&mut self, id: NodeId) -> Verdict {
        if self.core.chance(300) {
            return self.fall_behind(JoinFault::Wipe);
        }
        if self.core.chance(150) {
            // This may wipe the last replica that has some records.
            self.wipe_and_start(id, self.replicas_on(id), 3 * SECOND);
        } else if self.nodes[&id].is_up() {
            // Most nodes lead some partition, so the node is killed first to let others take over.
            self.crash(id);
            let down_us = self.core.draw(100 * MS, SECOND);
            self.core.after(down_us, Event::FaultStep(FaultStep::Wipe { node: id }));
            self.core.after(down_us + 3 * SECOND, Event::FaultStep(FaultStep::Start { node: id }));
        }
        Ok(())
    }

    fn wipe_if_spare(&mut self, id: NodeId) -> Verdict {
        let held = self.replicas_on(id);
        if held.iter().all(|partition| self.may_lose(id, *partition)) {
            self.wipe_and_start(id, held, 3 * SECOND);
        }
        Ok(())
    }

    pub(super) fn wipe_and_start(
        &mut self,
        id: NodeId,
        held: Vec<TopicPartition>,
        within_us: Micros,
    ) {
        if self.may_lose_disk(id) && self.nodes[&id].incarnation > 0 {
            self.injected(FaultClass::WipedDisk, id);
            self.crash(id);
            self.replace_disk(id, held);
            self.start_later(id, within_us);
        }
    }

    /// Puts an empty disk into a node that is down.
    pub(super) fn replace_disk(&mut self, id: NodeId, held: Vec<TopicPartition>) {
        self.model.loss.lost(id, held.iter().copied());
        self.model.replaced.insert(id);
        self.mark_lossy_partitions(id);
        for partition in held {
            self.model.removed((id, partition));
            self.model.wiped.insert(partition);
            if !self.has_complete_replica(partition) && self.model.lost.insert(partition) {
                self.core.figures.happened("partitions whose last replica was wiped");
            }
        }
        for partition in self.model.kept_by(id) {
            self.model.removed((id, partition));
        }
        self.model.damaged.retain(|(of, _)| *of != id);
        if self.shape.controllers.contains(&id) {
            self.wiped.insert(id);
        }
        self.disk_faults.remove(&id);
        self.nodes.get_mut(&id).expect("the node exists").wipe(&mut self.core);
    }

    /// The partitions that are assigned to this node, or that it still has open.
    pub(super) fn replicas_on(&self, id: NodeId) -> Vec<TopicPartition> {
        let mut held = self.model.held_by(id);
        for partition in self.partitions() {
            let assigned = self.model.metadata.partition(partition);
            if assigned.is_some_and(|it| it.replicas.contains(&id)) && !held.contains(&partition) {
                held.push(partition);
            }
        }
        held
    }

    pub fn partitions(&self) -> Vec<TopicPartition> {
        let topics = self.model.metadata.image.topics();
        let of = |topic: &std::sync::Arc<tidemark_controller::Topic>| {
            let (topic_id, count) = (topic.id, topic.partition_count());
            (0..count).map(move |partition| TopicPartition { topic_id, partition })
        };
        topics.flat_map(of).collect()
    }

    /// Whether a node may be wiped. A majority of the controllers must keep their disks.
    pub(super) fn may_lose_disk(&mut self, id: NodeId) -> bool {
        let lost = self.wiped.len() + usize::from(!self.wiped.contains(&id));
        (!self.shape.controllers.contains(&id) || 2 * lost < self.shape.controllers.len())
            && self.is_within_fault_model(id)
    }

    /// Notes which wiped controllers have become voters again.
    pub(super) fn note_restored_voters(&mut self) {
        let Some((_, status)) = self.leading_controller() else { return };
        let (nodes, figures) = (&self.nodes, &mut self.core.figures);
        self.wiped.retain(|id| {
            let votes = nodes[id].is_among(&status);
            figures.happened_times("voters replaced", votes.into());
            !votes
        });
    }

    /// A controller that considers itself the leader of the quorum.
    pub(super) fn leading_controller(&self) -> Option<(NodeId, QuorumStatus)> {
        let status = |node: &Node| Some((node.id, node.process()?.broker.quorum()?));
        self.nodes.values().filter_map(status).find(|(_, status)| status.is_leader)
    }

    /// Performs a scheduled step of a fault.
    pub(super) fn run_fault_step(&mut self, fault_step: FaultStep) -> Verdict {
        match fault_step {
            FaultStep::Start { node } => self.start(node),
            FaultStep::Resume { node } => self.resume(node),
            FaultStep::Unblock { pairs } => {
                self.core.note(Who::World, "uncut", [pairs.len() as u64, 0], String::new);
                self.net.unblock(&mut self.core, &pairs);
                Ok(())
            }
            FaultStep::FreeDisk { node } => {
                self.free_disk(node);
                Ok(())
            }
            FaultStep::Transfer { .. }
            | FaultStep::Lead { .. }
            | FaultStep::Replace { .. }
            | FaultStep::Wipe { .. }
            | FaultStep::Crash { .. }
            | FaultStep::PowerLoss { .. }
            | FaultStep::HoldMetadata { .. }
            | FaultStep::JoinFault { .. }
            | FaultStep::Overtake { .. }
                if !self.has_random_faults() =>
            {
                Ok(())
            }
            FaultStep::JoinFault { join_fault: JoinFault::Wipe, leader, joiner } => {
                self.wipe_on_joining(leader, joiner)
            }
            FaultStep::JoinFault { join_fault: JoinFault::LateChange, leader, joiner } => {
                self.hold_change(leader, joiner)
            }
            FaultStep::Overtake { leader, controller, late_us } => {
                self.overtake_change((leader, controller), late_us)
            }
            FaultStep::Replace { class, leader } => self.replace_leader(class, leader),
            FaultStep::Wipe { node } => self.wipe_if_spare(node),
            FaultStep::Rejoining(rejoining) => self.await_rejoining(rejoining),
            FaultStep::Transfer { partition, from, to } => {
                let held_us = self.core.draw(SECOND, 4 * SECOND);
                self.hold_metadata(from, held_us);
                self.elect(partition, to);
                Ok(())
            }
            FaultStep::Lead { partition, to } => {
                self.elect(partition, to);
                Ok(())
            }
            FaultStep::Crash { node } => {
                self.crash_if_up(node);
                Ok(())
            }
            FaultStep::PowerLoss { node, class } => self.power_loss(node, class),
            FaultStep::HoldMetadata { node, held_us } => {
                self.hold_metadata(node, held_us);
                Ok(())
            }
            FaultStep::Dns { node } => {
                self.net.hosts.update_dns(node);
                Ok(())
            }
            FaultStep::WorkingDisk { node } => {
                self.nodes[&node].disk.refuse(Refusals::default());
                Ok(())
            }
            FaultStep::FastDisk { node } => {
                self.nodes.get_mut(&node).expect("the node exists").flush_us = self.shape.flush_us;
                Ok(())
            }
        }
    }

    fn crash_if_up(&mut self, id: NodeId) {
        if self.nodes[&id].is_up() {
            self.crash(id);
            self.start_later(id, 4 * SECOND);
        }
    }

    fn free_disk(&mut self, id: NodeId) {
        let faults = self.disk_faults.entry(id).or_default();
        faults.capacity_bytes = None;
        self.nodes[&id].disk.set_faults(faults.clone());
    }

    pub(super) fn hold_metadata(&mut self, id: NodeId, held_us: Micros) {
        let until_us = self.core.now_us() + held_us;
        self.with_process(id, |process, _| process.held_until_us = until_us);
    }

    pub(super) fn elect(&mut self, partition: TopicPartition, to: NodeId) {
        let election = Election::Transfer { to };
        let command = ElectLeaders { election, partitions: Some(vec![partition]) };
        self.submit(Command::ElectLeaders(command));
    }

    pub(super) fn resume(&mut self, id: NodeId) -> Verdict {
        let node = self.nodes.get_mut(&id).expect("the node exists");
        if !node.is_paused() {
            return Ok(());
        }
        let incarnation = node.incarnation;
        for input in node.resume() {
            if self.nodes[&id].incarnation == incarnation {
                self.give(id, input)?;
            }
        }
        Ok(())
    }

    /// Ends every fault of a disk.
    pub(super) fn heal_disk(&mut self, id: NodeId) {
        self.disk_faults.remove(&id);
        let node = self.nodes.get_mut(&id).expect("the node exists");
        node.disk.set_faults(Faults::default());
        node.disk.refuse(Refusals::default());
        node.flush_us = self.shape.flush_us;
    }
}
