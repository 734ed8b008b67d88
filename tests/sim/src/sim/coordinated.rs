//! The part of the simulation that covers producers and coordinators: their clients and topics, and
//! the observations passed to the oracles after each step.

use std::collections::BTreeMap;

use tidemark_broker::simulation::Compacted;
use tidemark_controller::Command;
use tidemark_protocol::{NodeId, TopicPartition};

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
    Ghost, Roles, Truth, Verdict, deletions, keeps_removals_us, liveness, markers, retention,
    violation,
};

impl World {
    /// Makes the topics and the clients, if this run has any.
    pub(super) fn begin_coordinated(&mut self) {
        if self.shape.coordinated.is_empty() {
            return;
        }
        for topic in self.shape.coordinated.clone() {
            let command = Command::CreateTopic(topic.command(&mut self.core));
            self.wish(command);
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
            member.is_restless = self.shape.has_restless_members;
            self.members.insert(id, member);
        }
        for at in 0..self.shape.classics {
            let id = FIRST_CLASSIC + at;
            let is_mixed = self.shape.mixes_protocols && self.shape.members > 0;
            let group = format!("{}-{}", if is_mixed { "group" } else { "classic" }, at / 3);
            let kind = (self.shape.has_restless_members, is_mixed);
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
    }

    /// Whether a partition is for those who know nothing of coordinators.
    pub fn is_plain(&self, partition: TopicPartition) -> bool {
        let topic = self.ghost.metadata.image.topic_by_id(partition.topic_id);
        topic.is_none_or(|topic| is_plain(&topic.name))
    }

    /// Whether coordinators and their topics are there and led, and nothing of them was given up.
    pub fn can_coordinate(&self) -> bool {
        let image = &self.ghost.metadata.image;
        let served = liveness::served(self);
        let is_here = |name: &str| {
            let topic = image.topic(name)?;
            let count = served.iter().filter(|id| id.topic_id == topic.id).count();
            (count == topic.partitions.len() && !self.is_given_up(name)).then_some(())
        };
        let mut topics = self.shape.coordinated.iter();
        !self.shape.coordinated.is_empty() && topics.all(|topic| is_here(&topic.name).is_some())
    }

    /// Whether a topic has lost something committed that the cluster need not keep.
    pub(super) fn is_given_up(&self, name: &str) -> bool {
        let Some(topic) = self.ghost.metadata.image.topic(name) else { return false };
        let mut partitions = (0..topic.partition_count())
            .map(|at| TopicPartition { topic_id: topic.id, partition: at });
        partitions.any(|partition| self.ghost.is_beyond_promise(partition))
    }

    /// Whether something that coordinators have committed could not be read yet.
    fn is_behind(&self) -> bool {
        is_behind(&self.ghost)
    }

    /// Looks at what compaction has done to the logs of a node.
    fn compacted(&mut self, id: NodeId) -> Verdict {
        let Some(process) = self.nodes.get_mut(&id).and_then(Node::process_mut) else {
            return Ok(());
        };
        let steps = std::mem::take(&mut process.broker.reports().compacted);
        for step in steps {
            match step {
                Compacted::Rewritten(partition, end) => {
                    let known = self.ghost.compacted.entry(partition).or_insert(0);
                    *known = (*known).max(end);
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

    /// Compares what all replicas hold of the coordinators' logs with what was committed, if these
    /// are compacted.
    pub(super) fn compare_all_compacted(&mut self) -> Verdict {
        let partitions: Vec<_> = self.ghost.compacted.keys().copied().collect();
        for id in self.shape.nodes.clone() {
            for partition in partitions.clone() {
                self.compare_compacted(id, partition)?;
                self.compare_markers(id, partition)?;
            }
        }
        Ok(())
    }

    /// Compares the transactions in a replica of the copies with those that were committed.
    fn compare_markers(&mut self, id: NodeId, partition: TopicPartition) -> Verdict {
        let Self { nodes, ghost, core, .. } = self;
        let key = (id, partition);
        let (Some(process), Some(shadow)) =
            (nodes.get(&id).and_then(Node::process), ghost.replicas.get(&key))
        else {
            return Ok(());
        };
        let offsets = shadow.start..shadow.agrees_to.min(ghost.scan.end(partition));
        let is_sound = ghost.scan.topics.copies == Some(partition.topic_id)
            && shadow.is_running
            && shadow.damaged == 0
            && shadow.high_watermark <= offsets.end
            && !ghost.damaged.contains(&key)
            && !ghost.unsynced.contains(&id)
            && !ghost.is_beyond_promise(partition);
        let stable = is_sound.then(|| process.broker.stable_part(partition)).flatten();
        let Some(stable) = stable else { return Ok(()) };
        core.figures.check("markers of compacted logs");
        let bytes = process.broker.read_log(partition, offsets.start, offsets.end);
        let high_watermark = shadow.high_watermark;
        let replica = markers::Replica { key, offsets, bytes, high_watermark, stable };
        if ghost.scan.compare_markers(&replica)? > 0 {
            core.figures.happened("logs with removed markers");
        }
        Ok(())
    }

    /// Compares what a replica holds of a coordinator's log with what was committed, as far as both
    /// go.
    fn compare_compacted(&mut self, id: NodeId, partition: TopicPartition) -> Verdict {
        let Self { nodes, ghost, core, .. } = self;
        let Some(topic) = ghost.metadata.image.topic_by_id(partition.topic_id) else {
            return Ok(());
        };
        let keeps_us = keeps_removals_us(topic.config.delete_retention_ms);
        let (Some(end), Some(process)) =
            (ghost.scan.whole_end(partition), nodes.get(&id).and_then(Node::process))
        else {
            return Ok(());
        };
        let shadow = ghost.replicas.get(&(id, partition));
        // Where a flush has failed, even journaled records may be unreadable until the next start.
        let may_be_gone = ghost.unsynced.contains(&id);
        // What replaces something is known only if as much was read as was compacted.
        let is_known = ghost.compacted.get(&partition).is_some_and(|compacted| *compacted <= end);
        let is_sound = is_known
            && !ghost.damaged.contains(&(id, partition))
            && !ghost.is_beyond_promise(partition)
            && !may_be_gone
            && shadow.is_some_and(|it| it.is_running && it.damaged == 0 && it.agrees_to >= end);
        if !is_sound {
            return Ok(());
        }
        core.figures.check("compacted logs");
        let bytes = process.broker.read_log(partition, 0, end);
        ghost.scan.compare_whole(partition, &bytes, keeps_us)
    }

    /// Reads what has been committed by a node's step: what coordinators say first.
    pub(super) fn scan(&mut self, id: NodeId) -> Verdict {
        let unscanned = std::mem::take(&mut self.unscanned);
        self.compacted(id)?;
        let is_off = self.is_given_up(TRANSACTIONS) || self.ghost.scan.is_blind;
        let is_groups_off = self.is_given_up(GROUPS);
        let coordinators = self.ghost.metadata.image.topic(TRANSACTIONS).map(|topic| topic.id);
        let is_first = |partition: &TopicPartition| Some(partition.topic_id) == coordinators;
        let (first, rest): (Vec<_>, Vec<_>) = unscanned.into_iter().partition(is_first);
        let mut needed = [TRANSACTIONS, GROUPS, LEDGER, COPIES].iter();
        let is_lost = needed.any(|name| self.is_given_up(name));
        let Self { nodes, ghost, core, .. } = self;
        let id_of = |name| ghost.metadata.image.topic(name).map(|topic| topic.id);
        ghost.scan.topics = Roles {
            groups: id_of(GROUPS),
            ledger: id_of(LEDGER),
            copies: id_of(COPIES),
            keyed: id_of(KEYED),
        };
        ghost.scan.exactly_once.is_off |= is_lost;
        ghost.scan.now_us = core.now_us();
        for ((_, partition), start) in &ghost.begun {
            ghost.scan.begins(*partition, *start);
        }
        let Some(process) = nodes.get_mut(&id).and_then(Node::process_mut) else { return Ok(()) };
        for partition in first.into_iter().chain(rest) {
            let (from, end) = (ghost.scan.end(partition), ghost.true_end(partition));
            if from >= end || is_off || ghost.is_beyond_promise(partition) {
                continue;
            }
            core.figures.check("commits read");
            let bytes = || process.broker.read_log(partition, from, end);
            if is_first(&partition) {
                let Ghost { metadata, truths, scan, .. } = &mut *ghost;
                let true_end = |id: TopicPartition| {
                    let truth = metadata.image.partition(id).map(|_| truths.get(&id));
                    truth.map(|truth| truth.map_or(0, Truth::end))
                };
                scan.take_coordinated(partition, &bytes(), end, true_end)?;
            } else if coordinators.is_none() || !is_behind(ghost) {
                ghost.scan.take(partition, &bytes(), end)?;
            } else {
                core.figures.check("commits read later");
            }
        }
        for (partition, last_stable_offset) in process.served.shown.drain(..) {
            if !is_off && ghost.scan.end(partition) >= ghost.true_end(partition) {
                core.figures.check("last stable offsets");
                ghost.scan.shown(partition, last_stable_offset)?;
            }
        }
        for told in process.broker.reports().told_ended.drain(..) {
            let leads = ghost.replicas.get(&(id, told.partition)).and_then(|it| it.led.as_ref());
            let newest = ghost.metadata.partition(told.partition).map(|it| it.leader_epoch);
            // A former leader that does not know its successor may know less.
            if !is_off && leads.is_some_and(|led| Some(led.epoch) == newest) {
                core.figures.check("ends that coordinators were told of");
                ghost.scan.told_ended(&told)?;
            }
        }
        for (key, start) in std::mem::take(&mut ghost.begun) {
            core.figures.check("log starts");
            retention::check(ghost, key, start)?;
            deletions::check_start(ghost, key, start)?;
        }
        match std::mem::take(&mut process.broker.reports().differences).first() {
            Some(difference) if !is_off && !is_groups_off => {
                Err(violation("S22", difference.clone()))
            }
            _ => Ok(()),
        }
    }

    /// Checks what a member of a group, or a copier for its group, was answered.
    fn after_member(&mut self, client: u32) -> Verdict {
        let (group, name, events) = if let Some(member) = self.members.get_mut(&client) {
            (member.group().to_owned(), member.name(), member.take_events())
        } else if let Some(classic) = self.classics.get_mut(&client) {
            let events = classic.take_events();
            (classic.group().to_owned(), classic.name().to_owned(), events)
        } else if let Some(copier) = self.copiers.get_mut(&client) {
            let group = copier.group();
            (group.clone(), group, std::mem::take(&mut copier.events))
        } else {
            return Ok(());
        };
        let now_us = self.core.now_us();
        if events.is_empty() || self.is_given_up(GROUPS) {
            return Ok(());
        }
        for event in events {
            self.core.figures.check("what members were told");
            match event {
                GroupEvent::Claims { partition, until_us } => {
                    let of = (group.clone(), partition);
                    self.ghost.claims.claimed(&of, &name, now_us, until_us)?;
                }
                GroupEvent::Drops { partition } => {
                    // Whichever process of this member it was.
                    let classic = self.classics.get(&client).map(Classic::prefix);
                    let prefix = classic.unwrap_or_else(|| format!("member-{client}-"));
                    self.ghost.claims.dropped(&(group.clone(), partition), &prefix, now_us);
                }
                GroupEvent::Committed { partition, offset, sent_us, is_known } => {
                    let of = (group.clone(), partition);
                    if is_known {
                        self.ghost.claims.accepted(&of, &name, sent_us)?;
                    }
                    let acknowledged_us = is_known.then_some(now_us);
                    self.ghost.offsets.committed(of, offset, sent_us, acknowledged_us);
                }
                GroupEvent::Accepted { epoch, sent_us } => {
                    self.ghost.generations.accepted((&group, epoch), sent_us)?;
                }
                GroupEvent::Handed { partition, from, end } => {
                    if !self.ghost.is_beyond_promise(partition) {
                        let true_end = self.ghost.true_end(partition);
                        let of = (group.clone(), partition);
                        self.ghost.handed.handed(of, &name, from..end, true_end)?;
                    }
                }
                GroupEvent::Assigned { generation, partitions } => {
                    // Here no member counts its session, and none claims anything.
                    for partition in &partitions {
                        self.ghost.claims.forget(&(group.clone(), *partition));
                    }
                    let of = (&*group, generation);
                    self.ghost.generations.assigned(of, &name, partitions, now_us)?;
                }
                GroupEvent::Fetched { partition, offset, sent_us } => {
                    let mates = self.members.values().filter(|member| member.group() == group);
                    let classics = self.classics.values().filter(|it| it.group() == group);
                    let pairs = self.copiers.values().filter(|copier| copier.group() == group);
                    let pending: Vec<_> = mates
                        .flat_map(|member| member.pending(partition))
                        .chain(classics.flat_map(|classic| classic.pending(partition)))
                        .chain(pairs.filter_map(|copier| copier.pending(partition)))
                        .collect();
                    let of = (group.clone(), partition);
                    self.ghost.handed.located(&of, &name);
                    self.ghost.offsets.fetched(&of, offset, sent_us, &pending)?;
                }
            }
        }
        Ok(())
    }

    /// Checks what a client was answered.
    pub(super) fn after_client(&mut self, client: u32) -> Verdict {
        self.after_member(client)?;
        let (mut written, mut told, mut read) = (Vec::new(), Vec::new(), Vec::new());
        let mut wronged = Vec::new();
        if let Some(producer) = self.producers.get_mut(&client) {
            written.append(&mut producer.written);
        } else if let Some(transactor) = self.transactors.get_mut(&client) {
            written.append(&mut transactor.written);
            wronged = transactor.take_wronged();
            told.append(&mut transactor.told);
        } else if let Some(copier) = self.copiers.get_mut(&client) {
            written.append(&mut copier.written);
            wronged = copier.take_wronged();
            told.append(&mut copier.told);
        } else if let Some(reader) = self.readers.get_mut(&client) {
            read.append(&mut reader.read);
        }
        for written in written {
            if self.ghost.is_beyond_promise(written.partition) {
                continue;
            }
            self.core.figures.check("acknowledged numbers");
            self.ghost.scan.acknowledged(&written)?;
        }
        for (partition, number) in wronged {
            if !self.ghost.is_beyond_promise(partition) {
                let found = format!(
                    "{partition}: {number:?} was refused as out of order, and all in front of it is written"
                );
                return Err(violation("S27", found));
            }
        }
        if self.is_given_up(TRANSACTIONS) || self.is_behind() {
            return Ok(());
        }
        for told in told {
            let producer = (told.producer.producer_id, told.producer.epoch);
            self.core.figures.check("ends of transactions");
            self.ghost.scan.told(producer, told.commit)?;
        }
        for (partition, header) in read {
            self.core.figures.check("decided batches read");
            self.ghost.scan.read(partition, &header)?;
        }
        Ok(())
    }
}

fn is_behind(ghost: &Ghost) -> bool {
    let Some(topic) = ghost.metadata.image.topic(TRANSACTIONS) else { return false };
    let topic_id = topic.id;
    let mut partitions =
        (0..topic.partition_count()).map(|partition| TopicPartition { topic_id, partition });
    partitions.any(|partition| ghost.scan.end(partition) < ghost.true_end(partition))
}
