//! Logic shared by group members of both protocols: talking to the coordinator, reading the
//! assigned partitions from the group's committed offsets, and tracking positions.

use std::collections::BTreeMap;

use tidemark_protocol::{
    NodeId, Offset, TopicPartition,
    batch::batches,
    messages::{CommitOffsetsRequest, FetchOffsetsRequest, GroupMember, Isolation, OffsetToCommit},
};

use super::{
    Answer, BROKER_TIMEOUT_MS, Caller, ClientId, Correlation, Fetched, Protocol, Reach, Request,
    Response, member::GroupEvent, request::KafkaRequest,
};
use crate::sim::{core::Micros, shape::GROUPS};

/// How often it reads when it could: a member has other things to do, and a simulation, too.
const READS_PER_MILLE: u64 = 200;

#[derive(Debug)]
enum Asked {
    Commit {
        offsets: Vec<(TopicPartition, Offset)>,
        epoch: i32,
    },
    Positions,
    /// What comes from there on.
    Records(TopicPartition, Offset),
}

/// What became of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Heard {
    Taken,
    Refused,
    /// It is to a question that was not asked here.
    Foreign,
}

/// What one member consumes.
#[derive(Debug)]
pub(super) struct Share {
    pub(super) caller: Caller,
    pub(super) group: String,
    /// In which it talks to its coordinator.
    protocol: Protocol,
    /// From where; `None`: it has yet to learn.
    pub(super) positions: BTreeMap<TopicPartition, Option<Offset>>,
    asked: BTreeMap<Correlation, (Asked, Micros)>,
    refreshing: Option<Correlation>,
    max_bytes: usize,
    pub(super) events: Vec<GroupEvent>,
}

impl Share {
    pub(super) fn new(
        id: ClientId,
        (group, protocol): (String, Protocol),
        nodes: Vec<NodeId>,
        max_bytes: usize,
    ) -> Self {
        Self {
            caller: Caller::new(id, nodes),
            group,
            protocol,
            positions: BTreeMap::new(),
            asked: BTreeMap::new(),
            refreshing: None,
            max_bytes,
            events: Vec::new(),
        }
    }

    /// Reads as much as it is given from now on.
    pub(super) fn hurry(&mut self) {
        self.max_bytes = 1 << 20;
    }

    /// Asks any node where everything is, unless it has already.
    pub(super) fn refresh(&mut self, reach: &mut Reach<'_>) {
        if self.refreshing.is_none() {
            self.refreshing = Some(self.caller.refresh(reach));
        }
    }

    /// Asks the group's coordinator, if it is known.
    pub(super) fn ask(
        &mut self,
        request: Request,
        patience_us: Micros,
        reach: &mut Reach<'_>,
    ) -> Option<Correlation> {
        let leader = self.caller.coordinator(GROUPS, &self.group)?;
        Some(self.caller.ask_within(patience_us, leader, request, reach))
    }

    fn ask_for(
        &mut self,
        asked: Asked,
        request: Request,
        reach: &mut Reach<'_>,
    ) -> Option<Correlation> {
        let correlation = self.ask(request, super::ANSWER_US, reach)?;
        self.asked.insert(correlation, (asked, reach.core.now_us()));
        Some(correlation)
    }

    fn has_asked(&self, is_it: fn(&Asked) -> bool) -> bool {
        self.asked.values().any(|(asked, _)| is_it(asked))
    }

    /// Asks where to begin with what it has just got.
    pub(super) fn locate(&mut self, member: Option<GroupMember>, reach: &mut Reach<'_>) {
        let unknown = self.positions.iter().filter(|(_, position)| position.is_none());
        let partitions: Vec<_> = unknown.map(|(partition, _)| *partition).collect();
        if partitions.is_empty() || self.has_asked(|asked| matches!(asked, Asked::Positions)) {
            return;
        }
        let group = self.group.clone();
        let partitions = Some(partitions);
        let fetch = FetchOffsetsRequest { group, member, partitions, require_stable: true };
        let request = match self.protocol {
            Protocol::Native => Request::FetchOffsets(fetch),
            Protocol::Kafka => Request::Kafka(KafkaRequest::FetchOffsets(fetch)),
        };
        self.ask_for(Asked::Positions, request, reach);
    }

    /// Reads on in one of its partitions, now and then.
    pub(super) fn read(&mut self, reach: &mut Reach<'_>) {
        let known = self.positions.iter().filter_map(|(id, position)| Some((*id, (*position)?)));
        let known: Vec<_> = known.collect();
        let is_reading = self.has_asked(|asked| matches!(asked, Asked::Records(..)));
        if known.is_empty() || is_reading || !reach.core.chance(READS_PER_MILLE) {
            return;
        }
        let (partition, offset) = *reach.core.random.pick(&known);
        let Some((leader, epoch)) = self.caller.leader(partition) else {
            return self.refresh(reach);
        };
        let request = Request::Fetch {
            partition,
            leader_epoch: Some(epoch),
            offset,
            max_bytes: self.max_bytes,
            isolation: Isolation::ReadUncommitted,
            max_wait_ms: 0,
        };
        let correlation = self.caller.ask(leader, request, reach);
        let asked = Asked::Records(partition, offset);
        self.asked.insert(correlation, (asked, reach.core.now_us()));
    }

    /// Hands on what was read, unless the partition has been given up meanwhile, and perhaps come back.
    fn hand(&mut self, partition: TopicPartition, offset: Offset, fetched: &Fetched) {
        let Some(Some(position)) = self.positions.get_mut(&partition) else { return };
        if *position != offset {
            return;
        }
        for batch in batches(fetched.bytes.clone()).filter_map(Result::ok) {
            let end = batch.header.next_offset();
            let from = batch.header.base_offset.max(*position);
            if end > from {
                self.events.push(GroupEvent::Handed { partition, from, end });
                *position = end;
            }
        }
    }

    /// Commits how far it is, and what is given besides.
    pub(super) fn commit(
        &mut self,
        member: GroupMember,
        besides: impl IntoIterator<Item = (TopicPartition, Offset)>,
        reach: &mut Reach<'_>,
    ) -> Option<Correlation> {
        let known = self.positions.iter().filter_map(|(id, position)| Some((*id, (*position)?)));
        let offsets: Vec<_> = known.chain(besides).collect();
        if offsets.is_empty() || self.has_asked(|asked| matches!(asked, Asked::Commit { .. })) {
            return None;
        }
        let epoch = member.epoch;
        let to_commit = |(partition, offset): &(TopicPartition, Offset)| OffsetToCommit {
            partition: *partition,
            offset: *offset,
            leader_epoch: None,
            metadata: String::new(),
        };
        let commit = CommitOffsetsRequest {
            group: self.group.clone(),
            member: Some(member),
            offsets: offsets.iter().map(to_commit).collect(),
            timeout_ms: BROKER_TIMEOUT_MS,
        };
        let request = match self.protocol {
            Protocol::Native => Request::CommitOffsets(commit),
            Protocol::Kafka => Request::Kafka(KafkaRequest::CommitOffsets(commit)),
        };
        self.ask_for(Asked::Commit { offsets, epoch }, request, reach)
    }

    /// Offsets that it has sent for a partition, and has no answer to.
    pub(super) fn pending(&self, partition: TopicPartition) -> Vec<Offset> {
        let commits = self.asked.values().filter_map(|(asked, _)| match asked {
            Asked::Commit { offsets, .. } => Some(offsets),
            Asked::Positions | Asked::Records(..) => None,
        });
        let all = commits.flatten().filter(|(id, _)| *id == partition);
        all.map(|(_, offset)| *offset).collect()
    }

    /// The process is gone, and with it all that waited for answers.
    pub(super) fn forget(&mut self) {
        for (asked, sent_us) in std::mem::take(&mut self.asked).into_values() {
            self.in_doubt(&asked, sent_us);
        }
    }

    /// It stays unknown whether this was carried out.
    fn in_doubt(&mut self, asked: &Asked, sent_us: Micros) {
        let Asked::Commit { offsets, .. } = asked else { return };
        for (partition, offset) in offsets.iter().copied() {
            let is_known = false;
            self.events.push(GroupEvent::Committed { partition, offset, sent_us, is_known });
        }
    }

    pub(super) fn answered(
        &mut self,
        correlation: Correlation,
        answer: &Answer,
        reach: &mut Reach<'_>,
    ) -> Heard {
        if self.refreshing.take_if(|it| *it == correlation).is_some() {
            if let Answer::Response(Response::Metadata(index, topics)) = answer {
                self.caller.learn(*index, topics.clone(), reach);
            }
            return Heard::Taken;
        }
        let Some((asked, sent_us)) = self.asked.remove(&correlation) else {
            return Heard::Foreign;
        };
        match (asked, answer) {
            (Asked::Commit { offsets, epoch }, Answer::Response(Response::Committed(outcomes))) => {
                self.events.push(GroupEvent::Accepted { epoch, sent_us });
                for ((partition, offset), outcome) in offsets.into_iter().zip(outcomes) {
                    if outcome.is_ok() {
                        reach.core.figures.operation("offsets committed");
                        let is_known = true;
                        let committed =
                            GroupEvent::Committed { partition, offset, sent_us, is_known };
                        self.events.push(committed);
                    }
                }
            }
            (Asked::Positions, Answer::Response(Response::Offsets(fetched))) => {
                for &(partition, outcome) in fetched {
                    let Ok(offset) = outcome else { continue };
                    self.events.push(GroupEvent::Fetched { partition, offset, sent_us });
                    if let Some(position @ None) = self.positions.get_mut(&partition) {
                        *position = Some(offset.unwrap_or(0));
                    }
                }
            }
            (Asked::Records(partition, offset), Answer::Response(Response::Fetch(fetched))) => {
                reach.core.figures.operation("fetch of members ok");
                self.hand(partition, offset, fetched);
            }
            // It tries again where the leader is by then.
            (Asked::Records(..), _) => self.refresh(reach),
            (asked, answer) => {
                if answer.is_indeterminate() || answer.is_retriable() {
                    self.in_doubt(&asked, sent_us);
                }
                return Heard::Refused;
            }
        }
        Heard::Taken
    }
}
