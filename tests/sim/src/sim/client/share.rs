//! Logic shared by group members of both protocols: talking to the coordinator, reading the
//! assigned partitions from the group's committed offsets, and tracking positions.

use std::collections::BTreeMap;

use tidemark_protocol::{
    NodeId, Offset, TopicPartition,
    batch::batches,
    messages::{CommitOffsetsRequest, FetchOffsetsRequest, GroupMember, Isolation, OffsetToCommit},
};

use super::{
    BROKER_TIMEOUT_MS, Caller, ClientId, ClientIo, Correlation, Fetched, Protocol, Reply, Request,
    Response, member::GroupEvent, request::KafkaRequest,
};
use crate::sim::{core::Micros, shape::GROUPS};

/// This many of a thousand steps of a member send a fetch. The rate is low to keep the simulation
/// fast.
const READS_PER_MILLE: u64 = 200;

#[derive(Debug)]
enum Asked {
    Commit {
        offsets: Vec<(TopicPartition, Offset)>,
        epoch: i32,
    },
    Positions,
    /// A fetch from this offset.
    Records(TopicPartition, Offset),
}

/// The result of handling a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Handled {
    Taken,
    Refused,
    /// The response belongs to a request that this module did not send.
    Foreign,
}

/// The consuming side of a group member.
#[derive(Debug)]
pub(super) struct Share {
    pub(super) caller: Caller,
    pub(super) group: String,
    /// The protocol that the member uses with its coordinator.
    protocol: Protocol,
    /// The position in each assigned partition, or `None` until the committed offset has been
    /// fetched.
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

    /// Raises the fetch size, so that the member catches up quickly after the faults.
    pub(super) fn speed_up(&mut self) {
        self.max_bytes = 1 << 20;
    }

    /// Requests metadata, unless such a request is already outstanding.
    pub(super) fn refresh(&mut self, io: &mut ClientIo<'_>) {
        if self.refreshing.is_none() {
            self.refreshing = Some(self.caller.refresh(io));
        }
    }

    /// Sends a request to the group's coordinator, if that is known.
    pub(super) fn ask(
        &mut self,
        request: Request,
        timeout_us: Micros,
        io: &mut ClientIo<'_>,
    ) -> Option<Correlation> {
        let leader = self.caller.coordinator(GROUPS, &self.group)?;
        Some(self.caller.ask_within(timeout_us, leader, request, io))
    }

    fn ask_for(
        &mut self,
        asked: Asked,
        request: Request,
        io: &mut ClientIo<'_>,
    ) -> Option<Correlation> {
        let correlation = self.ask(request, super::RESPONSE_TIMEOUT_US, io)?;
        self.asked.insert(correlation, (asked, io.core.now_us()));
        Some(correlation)
    }

    fn has_asked(&self, is_it: fn(&Asked) -> bool) -> bool {
        self.asked.values().any(|(asked, _)| is_it(asked))
    }

    /// Fetches the committed offsets of newly assigned partitions.
    pub(super) fn locate(&mut self, member: Option<GroupMember>, io: &mut ClientIo<'_>) {
        let unknown = self.positions.iter().filter(|(_, position)| position.is_none());
        let partitions: Vec<_> = unknown.map(|(partition, _)| *partition).collect();
        if partitions.is_empty() || self.has_asked(|asked| matches!(asked, Asked::Positions)) {
            return;
        }
        let group = self.group.clone();
        let partitions = Some(partitions);
        let fetch = FetchOffsetsRequest {
            group,
            member,
            partitions,
            require_stable: true,
            with_negative: false,
        };
        let request = match self.protocol {
            Protocol::Native => Request::FetchOffsets(fetch),
            Protocol::Kafka => Request::Kafka(KafkaRequest::FetchOffsets(fetch)),
        };
        self.ask_for(Asked::Positions, request, io);
    }

    /// Sometimes sends a fetch for one of the assigned partitions.
    pub(super) fn read(&mut self, io: &mut ClientIo<'_>) {
        let known = self.positions.iter().filter_map(|(id, position)| Some((*id, (*position)?)));
        let known: Vec<_> = known.collect();
        let is_reading = self.has_asked(|asked| matches!(asked, Asked::Records(..)));
        if known.is_empty() || is_reading || !io.core.chance(READS_PER_MILLE) {
            return;
        }
        let (partition, offset) = *io.core.random.pick(&known);
        let Some((leader, epoch)) = self.caller.leader(partition) else {
            return self.refresh(io);
        };
        let request = Request::Fetch {
            partition,
            leader_epoch: Some(epoch),
            offset,
            max_bytes: self.max_bytes,
            isolation: Isolation::ReadUncommitted,
            max_wait_ms: 0,
        };
        let correlation = self.caller.ask(leader, request, io);
        let asked = Asked::Records(partition, offset);
        self.asked.insert(correlation, (asked, io.core.now_us()));
    }

    /// Delivers fetched records to the application, unless the partition was revoked or its
    /// position has changed since the fetch was sent.
    fn deliver_records(&mut self, partition: TopicPartition, offset: Offset, fetched: &Fetched) {
        let Some(Some(position)) = self.positions.get_mut(&partition) else { return };
        if *position != offset {
            return;
        }
        for batch in batches(fetched.bytes.clone()).filter_map(Result::ok) {
            let end = batch.header.next_offset();
            let from = batch.header.base_offset.max(*position);
            if end > from {
                self.events.push(GroupEvent::Delivered { partition, from, end });
                *position = end;
            }
        }
    }

    /// Commits the current positions, and the offsets in `besides`.
    pub(super) fn commit(
        &mut self,
        member: GroupMember,
        besides: impl IntoIterator<Item = (TopicPartition, Offset)>,
        io: &mut ClientIo<'_>,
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
        self.ask_for(Asked::Commit { offsets, epoch }, request, io)
    }

    /// The offsets of a partition's commits that have no response yet.
    pub(super) fn pending(&self, partition: TopicPartition) -> Vec<Offset> {
        let commits = self.asked.values().filter_map(|(asked, _)| match asked {
            Asked::Commit { offsets, .. } => Some(offsets),
            Asked::Positions | Asked::Records(..) => None,
        });
        let all = commits.flatten().filter(|(id, _)| *id == partition);
        all.map(|(_, offset)| *offset).collect()
    }

    /// Forgets all outstanding requests, because the process has ended.
    pub(super) fn forget(&mut self) {
        for (asked, sent_us) in std::mem::take(&mut self.asked).into_values() {
            self.in_doubt(&asked, sent_us);
        }
    }

    /// If the request is a commit, reports to the oracles that its outcome is unknown.
    fn in_doubt(&mut self, asked: &Asked, sent_us: Micros) {
        let Asked::Commit { offsets, .. } = asked else { return };
        for (partition, offset) in offsets.iter().copied() {
            let is_known = false;
            self.events.push(GroupEvent::Committed { partition, offset, sent_us, is_known });
        }
    }

    pub(super) fn on_reply(
        &mut self,
        correlation: Correlation,
        reply: &Reply,
        io: &mut ClientIo<'_>,
    ) -> Handled {
        if self.refreshing.take_if(|it| *it == correlation).is_some() {
            if let Reply::Response(Response::Metadata(index, topics)) = reply {
                self.caller.learn(*index, topics.clone(), io);
            }
            return Handled::Taken;
        }
        let Some((asked, sent_us)) = self.asked.remove(&correlation) else {
            return Handled::Foreign;
        };
        match (asked, reply) {
            (Asked::Commit { offsets, epoch }, Reply::Response(Response::Committed(outcomes))) => {
                self.events.push(GroupEvent::Accepted { epoch, sent_us });
                for ((partition, offset), outcome) in offsets.into_iter().zip(outcomes) {
                    if outcome.is_ok() {
                        io.core.figures.operation("offsets committed");
                        let is_known = true;
                        let committed =
                            GroupEvent::Committed { partition, offset, sent_us, is_known };
                        self.events.push(committed);
                    }
                }
            }
            (Asked::Positions, Reply::Response(Response::Offsets(fetched))) => {
                for &(partition, outcome) in fetched {
                    let Ok(offset) = outcome else { continue };
                    self.events.push(GroupEvent::Fetched { partition, offset, sent_us });
                    if let Some(position @ None) = self.positions.get_mut(&partition) {
                        *position = Some(offset.unwrap_or(0));
                    }
                }
            }
            (Asked::Records(partition, offset), Reply::Response(Response::Fetch(fetched))) => {
                io.core.figures.operation("fetch of members ok");
                self.deliver_records(partition, offset, fetched);
            }
            // The fetch is retried later, with fresh metadata.
            (Asked::Records(..), _) => self.refresh(io),
            (asked, reply) => {
                if reply.is_indeterminate() || reply.is_retriable() {
                    self.in_doubt(&asked, sent_us);
                }
                return Handled::Refused;
            }
        }
        Handled::Taken
    }
}
