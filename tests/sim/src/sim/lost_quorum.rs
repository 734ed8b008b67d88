//! The epilogue of some runs: a majority of the controllers is lost, and an operator forces a
//! recovery from one survivor.
//!
//! That gives up guarantees which the other oracles check, so they are off. Instead it checks S32: no
//! quorum forms without the operator, a term has one leader, old controllers that return are fenced,
//! and every committed record that the survivor had is served again.

use std::collections::BTreeMap;

use bytes::Bytes;
use tidemark_controller::{QuorumError, RaftQuorum};
use tidemark_protocol::{
    NodeId, Offset, TopicPartition,
    messages::{AlterTopicRequest, Isolation},
};

use super::{
    calls::TIMEOUT_MS,
    core::{MS, Micros, SECOND},
    heal::RunError,
    node::{Node, Process, root},
    world::World,
};
use crate::oracle::{Verdict, Violation, require, violation};

/// This many of a thousand runs with several controllers end with this epilogue.
const LOST_PER_MILLE: u64 = 300;
const SETTLE_US: Micros = 90 * SECOND;
const POLL_INTERVAL_US: Micros = 100 * MS;
/// How many of a partition's last records are compared.
const COMPARED_RECORDS: Offset = 20;

/// The committed end of a partition, and its last batches.
type Kept = BTreeMap<TopicPartition, (Offset, Bytes)>;

impl World {
    /// Sometimes runs the epilogue. If it does, returns the partitions that have survived, with
    /// their end offsets.
    pub fn lose_quorum(&mut self) -> Result<Option<Vec<(TopicPartition, Offset)>>, RunError> {
        if self.shape.controllers.len() < 3 || !self.core.chance(LOST_PER_MILLE) {
            return Ok(None);
        }
        self.core.figures.fault("lost quorum");
        let survivor = *self.core.random.pick(&self.shape.controllers);
        let kept = self.kept_by(survivor);
        self.quorum_leaders = Some(BTreeMap::new());
        if self.core.chance(500) {
            self.leave_behind(survivor).map_err(RunError::Safety)?;
        }
        let returning = self.lose_majority(survivor).map_err(RunError::Safety)?;
        self.force_recovery(survivor, &returning).map_err(RunError::Safety)?;
        let began_us = self.core.now_us();
        loop {
            self.restart_fenced()
                .and_then(|()| self.pass(POLL_INTERVAL_US))
                .map_err(RunError::Safety)?;
            self.audit_starts(kept.keys().copied()).map_err(RunError::Safety)?;
            let Some(unmet) = self.unrecovered(&kept).map_err(RunError::Safety)? else {
                return Ok(Some(kept.into_iter().map(|(id, (end, _))| (id, end)).collect()));
            };
            if self.core.now_us() - began_us > SETTLE_US {
                return Err(RunError::Liveness(violation("S32", unmet)));
            }
        }
    }

    /// The checks after a node's step in an epilogue. They replace the usual oracles.
    pub(super) fn after_node_in_epilogue(&mut self, id: NodeId) -> Verdict {
        let node = self.nodes.get_mut(&id).expect("it has stepped");
        let Some(process) = node.process() else { return Ok(()) };
        if process.broker.has_ended() {
            let is_fenced = !process.broker.is_terminated();
            self.core
                .figures
                .happened_times("controllers fenced after a recovery", is_fenced.into());
            node.crash(&mut self.core, &mut self.net);
            return Ok(());
        }
        let Some(status) = process.broker.quorum().filter(|it| it.is_leader) else { return Ok(()) };
        let leaders = self.quorum_leaders.as_mut().expect("the epilogue has begun");
        let leader = *leaders.entry(status.term).or_insert(id);
        require(leader == id, "S32", || {
            format!("nodes {leader} and {id} lead term {}", status.term)
        })
    }

    fn kept_by(&self, survivor: NodeId) -> Kept {
        let broker = &self.nodes[&survivor].process().expect("all is healed").broker;
        let is_in_sync = |partition: &TopicPartition| {
            let images = [&broker.image(), &self.model.metadata.image];
            images
                .iter()
                .all(|it| it.partition(*partition).is_some_and(|it| it.isr.contains(&survivor)))
        };
        let topics =
            self.shape.topics.iter().filter_map(|it| self.model.metadata.image.topic(&it.name));
        let plain: Vec<_> = topics.map(|topic| topic.id).collect();
        let kept = self.partitions().into_iter().filter(|partition| {
            plain.contains(&partition.topic_id)
                && is_in_sync(partition)
                && self.is_durable(*partition)
                && self.is_sound(survivor, *partition)
                && !self.model.lost.contains(partition)
        });
        let kept = kept.map(|partition| {
            let end = self.model.committed_end(partition);
            (
                partition,
                (end, broker.read_log(partition, end.saturating_sub(COMPARED_RECORDS), end)),
            )
        });
        kept.collect()
    }

    /// Cuts the survivor off while the others elect leaders and offload records, so that the recovery
    /// loses committed metadata.
    fn leave_behind(&mut self, survivor: NodeId) -> Verdict {
        self.core.figures.fault("recoveries from outdated metadata");
        if self.backup.is_some() {
            self.hasten_offloading()?;
        }
        let others = self.shape.nodes.iter().filter(|id| **id != survivor);
        let cuts: Vec<_> = others.flat_map(|id| [(*id, survivor), (survivor, *id)]).collect();
        self.net.block(&cuts);
        let cut_us = self.core.draw(SECOND, 8 * SECOND);
        self.pass(cut_us)?;
        self.net.unblock(&mut self.core, &cuts);
        Ok(())
    }

    /// Makes the leaders of a topic offload all its records. No client writes any more, so no floor
    /// would rise otherwise.
    fn hasten_offloading(&mut self) -> Verdict {
        let Some((leader, _)) = self.leading_controller() else { return Ok(()) };
        let set = [("remote.storage.enable", "true"), ("local.retention.ms", "1")];
        let request = AlterTopicRequest {
            name: self.core.random.pick(&self.shape.topics).name.clone(),
            set: set.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            unset: Vec::new(),
            validate_only: false,
            timeout_ms: TIMEOUT_MS,
        };
        // It is refused if the topic is not copied.
        let is_altered = self.call(leader, &request)?.is_ok();
        self.core.figures.fault_times("offloads before a lost quorum", is_altered.into());
        Ok(())
    }

    /// Cuts the power of all controllers. Each except the survivor is then wiped or stays off.
    /// Returns those that stay off.
    fn lose_majority(&mut self, survivor: NodeId) -> Result<Vec<NodeId>, Violation> {
        let mut returning = Vec::new();
        for id in self.shape.controllers.clone() {
            let node = self.nodes.get_mut(&id).expect("the node exists");
            node.lose_power(&mut self.core, &mut self.net);
            if id != survivor && self.core.chance(500) {
                returning.push(id);
                continue;
            }
            if id != survivor {
                node.wipe(&mut self.core);
            }
            self.start_as_it_is(id)?;
        }
        self.quorum_leaders = Some(BTreeMap::new());
        self.pass(5 * SECOND)?;
        let leaders = self.quorum_leaders.as_ref().expect("it was just set");
        require(leaders.is_empty(), "S32", || format!("a minority has elected {leaders:?}"))?;
        Ok(returning)
    }

    fn force_recovery(&mut self, survivor: NodeId, returning: &[NodeId]) -> Verdict {
        let node = self.nodes.get_mut(&survivor).expect("the node exists");
        node.crash(&mut self.core, &mut self.net);
        if self.core.chance(500) {
            // The operator repeats a command that a power loss has interrupted.
            node.disk.stop_at(node.disk.operations() + self.core.draw(0, 40));
            drop(recover(node));
            node.disk.power_loss();
        }
        recover(node).map_err(|error| violation("S32", error.to_string()))?;
        node.disk.power_loss();
        self.start_as_it_is(survivor)?;
        // Cut off from the survivor at first, the old controllers may form a quorum of their own.
        let cuts: Vec<_> =
            returning.iter().flat_map(|id| [(*id, survivor), (survivor, *id)]).collect();
        self.net.block(&cuts);
        returning.iter().try_for_each(|id| self.start_as_it_is(*id))?;
        let cut_us = self.core.draw(0, 4 * SECOND);
        self.pass(cut_us)?;
        self.net.unblock(&mut self.core, &cuts);
        Ok(())
    }

    /// A fenced controller refuses to start until the operator lets it rejoin.
    fn restart_fenced(&mut self) -> Verdict {
        for id in self.shape.nodes.clone() {
            if self.nodes[&id].is_up() {
                continue;
            }
            let is_refused = self.start_as_it_is(id).is_err();
            require(is_refused, "S32", || format!("node {id} starts although it was fenced"))?;
            let node = &self.nodes[&id];
            node.disk.crash();
            RaftQuorum::rejoin(&node.disk, &root().join("metadata"), node.voter())
                .map_err(|error| violation("S32", error.to_string()))?;
            node.disk.crash();
            self.start_as_it_is(id)?;
        }
        Ok(())
    }

    /// Describes what has not recovered yet.
    fn unrecovered(&self, kept: &Kept) -> Result<Option<String>, Violation> {
        let Some(brokers) = self.nodes.values().map(Node::process).collect::<Option<Vec<_>>>()
        else {
            return Ok(Some("a node is down".to_owned()));
        };
        let statuses: Vec<_> = brokers.iter().filter_map(|it| it.broker.quorum()).collect();
        let mut controllers: Vec<_> = statuses.iter().map(|status| status.me).collect();
        controllers.sort_unstable();
        for status in &statuses {
            let mut voters: Vec<_> = status.voters.iter().map(|voter| voter.id).collect();
            voters.sort_unstable();
            let is_led = status.leader.is_some() && status.term == statuses[0].term;
            if voters != controllers || !is_led {
                return Ok(Some(format!("the quorum is incomplete: {status:?}")));
            }
        }
        for (partition, (end, last)) in kept {
            let serves = |it: &&&Process| {
                let readable =
                    it.broker.readable_end(*partition, None, Isolation::ReadUncommitted, false);
                readable.is_some_and(|readable| readable >= *end)
            };
            let Some(leader) = brokers.iter().find(serves) else {
                let state = brokers[0].broker.image().partition(*partition).cloned();
                return Ok(Some(format!("{partition} is not served up to {end}: {state:?}")));
            };
            // An empty read is accepted, because retention may have deleted the records.
            let now =
                leader.broker.read_log(*partition, end.saturating_sub(COMPARED_RECORDS), *end);
            let is_same = now.is_empty() || last.is_empty() || now == last;
            require(is_same, "S32", || {
                format!("the records of {partition} before {end} have changed")
            })?;
        }
        Ok(None)
    }

    pub(super) fn start_as_it_is(&mut self, id: NodeId) -> Verdict {
        let node = self.nodes.get_mut(&id).expect("the node exists");
        let started = node.start(&mut self.core, &mut self.net, &self.shape, None);
        started.map_err(|error| violation("start", format!("node {id} does not start: {error}")))
    }

    fn pass(&mut self, time_us: Micros) -> Verdict {
        self.run(self.core.now_us() + time_us)
    }
}

fn recover(node: &Node) -> Result<(), QuorumError> {
    let dir = root().join("metadata");
    let plan = RaftQuorum::plan_recovery(node.disk.clone(), &dir, node.voter())?;
    RaftQuorum::recover(&node.disk, &dir, &plan)
}
