//! The part of the simulation that covers producers and coordinators: their clients and topics, and
//! the observations passed to the oracles after each step.

use std::collections::BTreeMap;

use tidemark_broker::simulation::Compacted;
use tidemark_controller::Command;
use tidemark_protocol::{NodeId, Offset, TopicPartition, batch::BatchHeader, messages::Isolation};

use super::{
    client::{
        classic::Classic,
        copier::Copier,
        member::{GroupEvent, Member},
        reader::Reader,
        transactor::Transactor,
    },
    node::Node,
    shape::{COPIES, GROUPS, KEYED, LEDGER, TRANSACTIONS, is_plain},
    world::{FIRST_CLASSIC, FIRST_COPIER, FIRST_MEMBER, FIRST_READER, FIRST_TRANSACTOR, World},
};
use crate::oracle::{
    CommittedBatch, Model, Roles, Verdict, deletions, keeps_removals_us, liveness, markers,
    retention, violation,
};

impl World {
    /// Creates the topics and clients of groups and transactions, if this run has any.
    pub(super) fn begin_coordinated(&mut self) {
        if self.shape.coordinated.is_empty() {
            return;
        }
        for topic in self.shape.coordinated.clone() {
            let command = Command::CreateTopic(topic.command(&mut self.core));
            self.submit(command);
        }
        let nodes = self.shape.nodes.clone();
        for at in 0..self.shape.transactors {
            let id = FIRST_TRANSACTOR + at;
            let name = format!("tx-{}", at / 2);
            let mut transactor = Transactor::new(id, name, nodes.clone(), &mut self.core);
            transactor.has_loose_offsets = self.shape.has_loose_offsets;
            transactor.changes_ids = self.shape.transactional_ids_max < usize::MAX;
            self.transactors.insert(id, transactor);
        }
        let max_bytes = self.shape.fetch_bytes;
        for at in 0..self.shape.members {
            let (id, group) = (FIRST_MEMBER + at, format!("group-{}", at / 3));
            let mut member = Member::new(id, group, nodes.clone(), max_bytes, &mut self.core);
            member.restarts_often = self.shape.members_restart_often;
            self.members.insert(id, member);
        }
        for at in 0..self.shape.classics {
            let id = FIRST_CLASSIC + at;
            let is_mixed = self.shape.mixes_protocols && self.shape.members > 0;
            let group = format!("{}-{}", if is_mixed { "group" } else { "classic" }, at / 3);
            let kind = (self.shape.members_restart_often, is_mixed);
            let core = &mut self.core;
            let classic = Classic::new(id, group, nodes.clone(), max_bytes, kind, core);
            self.classics.insert(id, classic);
        }
        for at in 0..self.shape.copiers {
            let id = FIRST_COPIER + at;
            let copier = Copier::new(id, at, nodes.clone(), max_bytes, &mut self.core);
            self.copiers.insert(id, copier);
        }
        let reader = Reader::new(FIRST_READER, nodes, max_bytes, &mut self.core);
        self.readers = BTreeMap::from([(FIRST_READER, reader)]);
        self.begin_streams();
    }

    /// Whether a partition belongs to a plain topic, which is used without groups or transactions.
    pub fn is_plain(&self, partition: TopicPartition) -> bool {
        let topic = self.model.metadata.image.topic_by_id(partition.topic_id);
        topic.is_none_or(|topic| is_plain(&topic.name))
    }

    /// Whether the topics of groups and transactions all exist, are available, and have lost no
    /// data.
    pub fn can_coordinate(&self) -> bool {
        let image = &self.model.metadata.image;
        let served = liveness::served(self);
        let is_here = |name: &str| {
            let topic = image.topic(name)?;
            let count = served.iter().filter(|id| id.topic_id == topic.id).count();
            (count == topic.partitions.len() && !self.topic_may_have_lost_data(name)).then_some(())
        };
        let mut topics = self.shape.coordinated.iter();
        !self.shape.coordinated.is_empty() && topics.all(|topic| is_here(&topic.name).is_some())
    }

    /// Whether any partition of a topic suffered more faults than its durability tolerates.
    pub(super) fn topic_may_have_lost_data(&self, name: &str) -> bool {
        // Every step asks this several times, and most runs have no such partition.
        if self.model.lossy.is_empty() && self.model.lost.is_empty() {
            return false;
        }
        let Some(topic) = self.model.metadata.image.topic(name) else { return false };
        let mut partitions = (0..topic.partition_count())
            .map(|at| TopicPartition { topic_id: topic.id, partition: at });
        partitions.any(|partition| self.model.may_have_lost_data(partition))
    }

    /// Whether a partition's batches are checked. Those of the coordinated topics can be checked
    /// only against a complete log of the transaction coordinators.
    pub(super) fn is_scanned(&self, partition: TopicPartition) -> bool {
        let is_coordinated = |name: &str| self.shape.coordinated.iter().any(|it| it.name == name);
        self.model.metadata.image.topic_by_id(partition.topic_id).is_some_and(|topic| {
            !(self.model.may_have_lost_data(partition)
                || is_coordinated(&topic.name) && self.topic_may_have_lost_data(TRANSACTIONS))
        })
    }

    /// Records and checks the compactions that a node has performed.
    fn compacted(&mut self, id: NodeId) -> Verdict {
        let Some(process) = self.nodes.get_mut(&id).and_then(Node::process_mut) else {
            return Ok(());
        };
        let steps = std::mem::take(&mut process.broker.reports().compacted);
        for step in steps {
            match step {
                Compacted::Rewritten(partition, end) => {
                    let known = self.model.compacted.entry(partition).or_insert(0);
                    *known = (*known).max(end);
                    self.model.scan.compacted(partition, end);
                }
                Compacted::Installed(partition) => {
                    self.core.figures.happened("compactions");
                    self.compare_compacted(id, partition)?;
                    self.compare_markers(id, partition)?;
                }
            }
        }
        Ok(())
    }

    /// Compares every replica of each compacted partition with the committed records.
    pub(super) fn compare_all_compacted(&mut self) -> Verdict {
        let partitions: Vec<_> = self.model.compacted.keys().copied().collect();
        for id in self.shape.nodes.clone() {
            for partition in partitions.clone() {
                self.compare_compacted(id, partition)?;
                self.compare_markers(id, partition)?;
            }
        }
        Ok(())
    }

    /// Checks the transactions of every replica that serves consumers.
    pub(super) fn compare_served(&mut self) -> Verdict {
        let partitions = self.model.scan.transactional().filter(|it| self.is_scanned(*it));
        for partition in partitions.collect::<Vec<_>>() {
            for id in self.shape.nodes.clone() {
                self.compare_served_by(id, partition)?;
            }
        }
        Ok(())
    }

    fn compare_served_by(&mut self, id: NodeId, partition: TopicPartition) -> Verdict {
        let key = (id, partition);
        if let Some(broker) = self.nodes[&id].process().map(|process| &process.broker)
            && let Some(end) =
                broker.readable_end(partition, None, Isolation::ReadUncommitted, true)
            && let Some(replica) = self.model.replicas.get(&key)
            && let Some(stable) = broker.stable_part(partition)
        {
            self.core.figures.check("served transactions");
            let knows_damage = broker.damaged_from(partition).is_some();
            let served = markers::Served { key, offsets: replica.start..end, stable, knows_damage };
            let is_readable = |at: Offset| {
                let first = BatchHeader::parse(&broker.read_log(partition, at, end));
                first.is_ok_and(|header| header.base_offset <= at)
            };
            self.model.scan.compare_served(&served, is_readable)?;
        }
        Ok(())
    }

    /// Compares the transactions in a replica of the copiers' output with the committed ones.
    fn compare_markers(&mut self, id: NodeId, partition: TopicPartition) -> Verdict {
        let Self { nodes, model, core, .. } = self;
        let key = (id, partition);
        let (Some(process), Some(state)) =
            (nodes.get(&id).and_then(Node::process), model.replicas.get(&key))
        else {
            return Ok(());
        };
        let offsets = state.start..state.agrees_to.min(model.scan.end(partition));
        let is_sound = model.scan.topics.copies == Some(partition.topic_id)
            && state.is_running
            && state.damaged == 0
            && state.high_watermark <= offsets.end
            && !model.damaged.contains(&key)
            && !model.unsynced.contains(&id)
            && !model.may_have_lost_data(partition);
        let stable = is_sound.then(|| process.broker.stable_part(partition)).flatten();
        let Some(stable) = stable else { return Ok(()) };
        core.figures.check("markers of compacted logs");
        let bytes = process.broker.read_log(partition, offsets.start, offsets.end);
        let high_watermark = state.high_watermark;
        let replica = markers::Replica { key, offsets, bytes, high_watermark, stable };
        if model.scan.compare_markers(&replica)? > 0 {
            core.figures.happened("logs with removed markers");
        }
        Ok(())
    }

    /// Compares a replica of a compacted partition with the committed records, as far as both
    /// reach.
    fn compare_compacted(&mut self, id: NodeId, partition: TopicPartition) -> Verdict {
        let Self { nodes, model, core, .. } = self;
        let Some(topic) = model.metadata.image.topic_by_id(partition.topic_id) else {
            return Ok(());
        };
        let keeps_us = keeps_removals_us(topic.config.delete_retention_ms);
        let (Some(end), Some(process)) =
            (model.scan.whole_end(partition), nodes.get(&id).and_then(Node::process))
        else {
            return Ok(());
        };
        let state = model.replicas.get(&(id, partition));
        // Where a flush has failed, even journaled records may be unreadable until the next start.
        let may_be_gone = model.unsynced.contains(&id);
        // The comparison is valid only if the scan has reached every record that compaction has
        // used.
        let is_known = model.compacted.get(&partition).is_some_and(|compacted| *compacted <= end);
        let is_sound = is_known
            && !model.damaged.contains(&(id, partition))
            && !model.may_have_lost_data(partition)
            && !may_be_gone
            && state.is_some_and(|it| it.is_running && it.damaged == 0 && it.agrees_to >= end);
        if !is_sound {
            return Ok(());
        }
        core.figures.check("compacted logs");
        let floor = model.metadata.image.tiering(partition).floor;
        let start = state.map_or(0, |it| it.start.min(floor));
        let bytes = process.broker.read_log(partition, start, end);
        model.scan.compare_whole(partition, start, &bytes, keeps_us)
    }

    /// Scans the newly committed batches.
    pub(super) fn scan_committed(&mut self) -> Verdict {
        let committed = std::mem::take(&mut self.model.appends.unscanned);
        if committed.is_empty() {
            return Ok(());
        }
        let mut needed = [TRANSACTIONS, GROUPS, LEDGER, COPIES].iter();
        let is_lost = needed.any(|name| self.topic_may_have_lost_data(name));
        let id_of = |name| self.model.metadata.image.topic(name).map(|topic| topic.id);
        let coordinators = id_of(TRANSACTIONS);
        self.model.scan.topics = Roles {
            groups: id_of(GROUPS),
            ledger: id_of(LEDGER),
            copies: id_of(COPIES),
            keyed: id_of(KEYED),
        };
        self.model.scan.exactly_once.is_off |= is_lost;
        for CommittedBatch { partition, batch, appended_us } in committed {
            if !self.is_scanned(partition) {
                self.core.figures.happened("batches committed after a loss");
                continue;
            }
            self.core.figures.check("committed batches");
            if Some(partition.topic_id) == coordinators {
                let Model { metadata, lossy, lost, scan, .. } = &mut self.model;
                let is_intact = |id| {
                    metadata.partition(id).is_some() && !lossy.contains(&id) && !lost.contains(&id)
                };
                scan.take_coordinated(partition, &batch, appended_us, is_intact)?;
            } else {
                if let Some(backup) = &self.backup {
                    self.model.scan.deleted(partition, backup.tiers.deleted(partition));
                }
                self.model.scan.take(partition, &batch)?;
            }
        }
        Ok(())
    }

    /// Checks what a node's step has committed, compacted and deleted, and what it has told clients
    /// and coordinators about transactions.
    pub(super) fn scan(&mut self, id: NodeId) -> Verdict {
        self.unscanned.clear();
        self.model.scan.now_us = self.core.now_us();
        for &((_, partition), start) in &self.model.begun {
            self.model.scan.begins(partition, start);
            if self.backup.is_none() {
                self.model.scan.deleted(partition, start);
            }
        }
        self.scan_committed()?;
        self.compacted(id)?;
        let is_off = self.topic_may_have_lost_data(TRANSACTIONS);
        let is_groups_off = self.topic_may_have_lost_data(GROUPS);
        let Self { nodes, model, core, .. } = self;
        let Some(process) = nodes.get_mut(&id).and_then(Node::process_mut) else { return Ok(()) };
        for (partition, last_stable_offset) in process.served.shown.drain(..) {
            if !is_off && model.scan.end(partition) >= model.committed_end(partition) {
                core.figures.check("last stable offsets");
                model.scan.shown(partition, last_stable_offset)?;
            }
        }
        for told in process.broker.reports().told_ended.drain(..) {
            let leads = model.replicas.get(&(id, told.partition)).and_then(|it| it.led.as_ref());
            let newest = model.metadata.partition(told.partition).map(|it| it.leader_epoch);
            // A former leader that does not know that it was replaced may lack later markers.
            if !is_off && leads.is_some_and(|led| Some(led.epoch) == newest) {
                core.figures.check("marker responses");
                model.scan.told_ended(&told)?;
            }
        }
        for (key, start) in std::mem::take(&mut model.begun) {
            core.figures.check("log starts");
            retention::check(model, key, start)?;
            deletions::check_start(model, key, start)?;
        }
        match std::mem::take(&mut process.broker.reports().differences).first() {
            Some(difference) if !is_off && !is_groups_off => {
                Err(violation("S22", difference.clone()))
            }
            _ => Ok(()),
        }
    }

    /// Takes the events of a group member or of a copier. Returns them with its group and its name.
    fn take_group_events(&mut self, client: u32) -> Option<(String, String, Vec<GroupEvent>)> {
        Some(if let Some(member) = self.members.get_mut(&client) {
            (member.group().to_owned(), member.name(), member.take_events())
        } else if let Some(member) = self.streams.get_mut(&client) {
            (member.group().to_owned(), member.name(), member.take_events())
        } else if let Some(classic) = self.classics.get_mut(&client) {
            let events = classic.take_events();
            (classic.group().to_owned(), classic.name().to_owned(), events)
        } else {
            let copier = self.copiers.get_mut(&client)?;
            let group = copier.group();
            (group.clone(), group, std::mem::take(&mut copier.events))
        })
    }

    /// Checks the events of a group member, or of a copier's group.
    fn after_member(&mut self, client: u32) -> Verdict {
        let Some((group, name, events)) = self.take_group_events(client) else { return Ok(()) };
        let now_us = self.core.now_us();
        if events.is_empty() || self.topic_may_have_lost_data(GROUPS) {
            return Ok(());
        }
        for event in events {
            self.core.figures.check("group events");
            match event {
                GroupEvent::Claims { partition, until_us } => {
                    let of = (group.clone(), partition);
                    self.model.claims.claimed(&of, &name, now_us, until_us)?;
                }
                GroupEvent::Drops { partition } => {
                    // The prefix matches the member ids of all of this client's processes.
                    let classic = self.classics.get(&client).map(Classic::prefix);
                    let prefix = classic.unwrap_or_else(|| format!("member-{client}-"));
                    self.model.claims.dropped(&(group.clone(), partition), &prefix, now_us);
                }
                GroupEvent::Committed { partition, offset, sent_us, is_known } => {
                    let of = (group.clone(), partition);
                    if is_known {
                        self.model.claims.accepted(&of, &name, sent_us)?;
                    }
                    let acknowledged_us = is_known.then_some(now_us);
                    self.model.offsets.committed(of, offset, sent_us, acknowledged_us);
                }
                GroupEvent::Accepted { epoch, sent_us } => {
                    self.model.generations.accepted((&group, epoch), sent_us)?;
                }
                GroupEvent::Delivered { partition, from, end } => {
                    if !self.model.may_have_lost_data(partition) {
                        let committed = self.model.committed_end(partition);
                        let of = (group.clone(), partition);
                        self.model.deliveries.record_delivery(of, &name, from..end, committed)?;
                    }
                }
                GroupEvent::Assigned { generation, partitions } => {
                    // Members of a classic group do not track their sessions, so ownership over
                    // time is not checked.
                    for partition in &partitions {
                        self.model.claims.forget(&(group.clone(), *partition));
                    }
                    let of = (&*group, generation);
                    self.model.generations.assigned(of, &name, partitions, now_us)?;
                }
                GroupEvent::Fetched { partition, offset, sent_us } => {
                    let mates = self.members.values().filter(|member| member.group() == group);
                    let classics = self.classics.values().filter(|it| it.group() == group);
                    let threads = self.streams.values().filter(|it| it.group() == group);
                    let pairs = self.copiers.values().filter(|copier| copier.group() == group);
                    let pending: Vec<_> = mates
                        .flat_map(|member| member.pending(partition))
                        .chain(classics.flat_map(|classic| classic.pending(partition)))
                        .chain(threads.flat_map(|member| member.pending(partition)))
                        .chain(pairs.filter_map(|copier| copier.pending(partition)))
                        .collect();
                    let of = (group.clone(), partition);
                    self.model.deliveries.located(&of, &name);
                    self.model.offsets.fetched(&of, offset, sent_us, &pending)?;
                }
            }
        }
        Ok(())
    }

    /// Checks the responses that a client has received.
    pub(super) fn after_client(&mut self, client: u32) -> Verdict {
        self.after_member(client)?;
        self.after_streams_member(client)?;
        let (mut written, mut told, mut read) = (Vec::new(), Vec::new(), Vec::new());
        let mut falsely_out_of_order = Vec::new();
        if let Some(producer) = self.producers.get_mut(&client) {
            written.append(&mut producer.written);
        } else if let Some(transactor) = self.transactors.get_mut(&client) {
            written.append(&mut transactor.written);
            falsely_out_of_order = transactor.take_falsely_out_of_order();
            told.append(&mut transactor.told);
        } else if let Some(copier) = self.copiers.get_mut(&client) {
            written.append(&mut copier.written);
            falsely_out_of_order = copier.take_falsely_out_of_order();
            told.append(&mut copier.told);
        } else if let Some(reader) = self.readers.get_mut(&client) {
            read.append(&mut reader.read);
        }
        for written in written {
            if !self.is_scanned(written.partition) {
                continue;
            }
            self.core.figures.check("acknowledged numbers");
            self.model.scan.acknowledged(&written)?;
        }
        for (partition, number) in falsely_out_of_order {
            if !self.model.may_have_lost_data(partition) {
                let found = format!(
                    "{partition}: {number:?} was refused as out of order although all its predecessors were written"
                );
                return Err(violation("S27", found));
            }
        }
        if self.topic_may_have_lost_data(TRANSACTIONS) {
            return Ok(());
        }
        for told in told {
            let producer = (told.producer.producer_id, told.producer.epoch);
            self.core.figures.check("ends of transactions");
            self.model.scan.told(producer, told.commit)?;
        }
        for (partition, header) in read {
            self.core.figures.check("decided batches read");
            self.model.scan.read(partition, &header)?;
        }
        Ok(())
    }
}
