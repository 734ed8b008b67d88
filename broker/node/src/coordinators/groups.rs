//! Adapts group coordinators to the host: supplies their view of the metadata, and handles their
//! effects.

use std::{collections::BTreeSet, fmt, sync::Arc, time::Duration};

use bytes::Bytes;
use tidemark_controller::Image;
use tidemark_coordinator::{
    GroupConfig, GroupCoordinator, GroupLoader, LoadError, Now, Record, Token, Topic, Topics,
    groups::{
        CONSUMER, GroupEffect, GroupRequest, GroupResponse, MemberDescription, MirrorOffsets,
        ShareGroups,
        record::TOPIC_EXISTS_HEADER,
        streams::{StreamsHeartbeat, StreamsOutcome},
    },
    memory::MemoryUse,
};
use tidemark_partitions::unconfirmed::{Started, Step};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, Offset, PartitionIndex, TopicPartition,
    kafka::{decode_assignment, decode_subscription, streams::DescribedGroup},
    messages::ProducerIdentity,
    quantity::millis,
};
use tidemark_runtime::memory::state::Share;
use tidemark_security::access::readers;
use tokio::{sync::oneshot, time::timeout};

use super::{CarryOut, Coordinator, Coordinators, DecisionOf, Start, topics};
use crate::Node;

/// Longest wait until a decision about share groups or Streams groups is committed.
const DECISION_TIMEOUT: Duration = Duration::from_secs(5);

/// What a group coordinator starts with.
pub struct Settings {
    pub groups: GroupConfig,
    /// See [`GroupCoordinator::set_assignment_interval`].
    assignment_interval_ms: u64,
}

/// What a group coordinator is asked.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "the large variant is the common one")]
pub enum GroupCall {
    Request(GroupRequest),
    Mirror(MirrorOffsets),
    Share(ShareCall),
    StreamsHeartbeat {
        beat: Box<StreamsHeartbeat>,
        /// Partitions that the coordinator must have heard of.
        needs: Vec<TopicPartition>,
        result: oneshot::Sender<StreamsOutcome>,
    },
    DescribeStreams {
        group: String,
        result: oneshot::Sender<DescribedGroup>,
    },
}

type Decide = Box<dyn FnOnce(&mut ShareGroups<'_>) -> Result<(), Failure> + Send>;

/// A decision about share groups.
pub struct ShareCall {
    /// Partitions that the coordinator must have heard of.
    needs: Vec<TopicPartition>,
    decide: Decide,
}

impl fmt::Debug for ShareCall {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ShareCall").finish_non_exhaustive()
    }
}

impl Coordinators {
    /// Has the group's coordinator decide, if it is here, and returns the result once it is committed.
    /// The coordinator first learns of the partitions in `needs`. A refusal must change nothing.
    pub async fn decide_on_shares<T: Send + 'static>(
        &self,
        group: &str,
        needs: Vec<TopicPartition>,
        decide: impl FnOnce(&mut ShareGroups<'_>) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let (sender, result) = oneshot::channel();
        // An error of the channel: the caller has given up.
        let decide: Decide = Box::new(move |shares| decide(shares).map(|it| drop(sender.send(it))));
        self.once_committed(group, GroupCall::Share(ShareCall { needs, decide }), result).await
    }

    /// Like [`Self::decide_on_shares`], for the heartbeat of a Streams member.
    pub async fn streams_heartbeat(
        &self,
        beat: StreamsHeartbeat,
        needs: Vec<TopicPartition>,
    ) -> Result<StreamsOutcome, Failure> {
        let (group, (result, receiver)) = (beat.request.group_id.clone(), oneshot::channel());
        let call = GroupCall::StreamsHeartbeat { beat: Box::new(beat), needs, result };
        self.once_committed(&group, call, receiver).await
    }

    pub async fn describe_streams(&self, group: &str) -> Result<DescribedGroup, Failure> {
        let (result, receiver) = oneshot::channel();
        let call = GroupCall::DescribeStreams { group: group.to_owned(), result };
        self.once_committed(group, call, receiver).await
    }

    /// The result that the call sends when it is decided, once that decision is committed.
    async fn once_committed<T>(
        &self,
        group: &str,
        call: GroupCall,
        mut result: oneshot::Receiver<T>,
    ) -> Result<T, Failure> {
        let partition = topics::partition_of_group(&self.node.image(), group)?;
        timeout(DECISION_TIMEOUT, self.groups.ask(partition, call)).await.map_err(
            |_elapsed| {
                let message =
                    "the coordinator has not committed in time; the request may still take effect";
                Failure::new(ErrorCode::Timeout, message)
            },
        )??;
        Ok(result.try_recv().expect("a decision that has succeeded has a result"))
    }
}

impl From<GroupRequest> for GroupCall {
    fn from(request: GroupRequest) -> Self {
        Self::Request(request)
    }
}

impl Coordinator for GroupCoordinator {
    const TOPIC: &'static str = topics::GROUPS;
    type Loader = GroupLoader;
    type Config = Settings;
    type Request = GroupCall;
    type Response = GroupResponse;
    type Effect = GroupEffect;
    type MetadataView = Arc<Topics>;

    fn metadata_view(image: &Image) -> Arc<Topics> {
        Self::next_metadata_view(&Arc::default(), &Image::default(), image)
    }

    fn next_metadata_view(view: &Arc<Topics>, before: &Image, image: &Image) -> Arc<Topics> {
        let mut topics = Topics::clone(view);
        for topic in before.topics_unshared(image) {
            if image.topic_by_id(topic.id).is_none() {
                topics.remove(topic.id);
            }
        }
        let changed = if racks(before) == racks(image) {
            image.topics_unshared(before)
        } else {
            image.topics_by_id().collect()
        };
        let has_racks = !racks(image).is_empty();
        for topic in changed {
            topics.insert(topic_view(image, topic, has_racks));
        }
        Arc::new(topics.with_readers(readers(image.access())))
    }

    fn header(&self, record: &Record) -> Option<&'static str> {
        self.deletes_in_existing_topic(record).then_some(TOPIC_EXISTS_HEADER)
    }

    fn replay(loader: &mut GroupLoader, offset: Offset, record: &Record) -> Result<(), LoadError> {
        loader.replay(offset, record)
    }

    fn finish(
        loader: GroupLoader,
        start: Start<'_, Self>,
    ) -> Result<(Self, DecisionOf<Self>), LoadError> {
        let (config, topics) = (start.config.groups.clone(), Arc::clone(start.metadata_view));
        let (mut machine, first) = loader.finish(start.first_offset, config, topics, start.now)?;
        machine.set_assignment_interval(start.config.assignment_interval_ms);
        Ok((machine, first))
    }

    fn started_transactions(&self) -> impl Iterator<Item = Started> {
        let state = self.state();
        state.producers().filter(|(_, fence)| fence.is_open).filter_map(|(producer_id, fence)| {
            let producer = ProducerIdentity { producer_id, epoch: fence.epoch };
            Some(Started { producer, start: state.first_pending_position(producer_id)? })
        })
    }

    fn transaction_step(call: &GroupCall) -> Option<(ProducerIdentity, Step)> {
        let (producer_id, epoch, step) = match call {
            GroupCall::Request(GroupRequest::CommitTransactionalOffsets(it)) => {
                (it.producer_id, it.producer_epoch, Step::Continue)
            }
            GroupCall::Request(GroupRequest::EndTransaction(it)) => {
                let commit = Step::Commit { keeps_epoch: it.keeps_epoch };
                (it.producer_id, it.producer_epoch, if it.commit { commit } else { Step::Abort })
            }
            _ => return None,
        };
        Some((ProducerIdentity { producer_id, epoch }, step))
    }

    /// Sarama repeats a failed commit only with its next one, and a program that exits has none.
    fn is_repeatable(call: &GroupCall) -> bool {
        !matches!(
            call,
            GroupCall::Request(
                GroupRequest::DeleteGroup { .. }
                    | GroupRequest::RemoveMember(_)
                    | GroupRequest::SeekOffsets(_)
                    | GroupRequest::UndoSeek(_)
            )
        )
    }

    /// librdkafka repeats a failed join after 3 s.
    fn waits_until_ready(call: &GroupCall) -> bool {
        let GroupCall::Request(request) = call else { return true };
        matches!(
            request,
            GroupRequest::CommitOffsets(_)
                | GroupRequest::CommitTransactionalOffsets(_)
                | GroupRequest::JoinGroup(_)
        )
    }

    fn is_covered(call: &GroupCall, topics: &Arc<Topics>) -> bool {
        let offsets = match call {
            GroupCall::Request(GroupRequest::CommitOffsets(commit)) => &commit.offsets,
            GroupCall::Request(GroupRequest::CommitTransactionalOffsets(commit)) => &commit.offsets,
            GroupCall::Request(_) | GroupCall::DescribeStreams { .. } => return true,
            GroupCall::Share(ShareCall { needs, .. })
            | GroupCall::StreamsHeartbeat { needs, .. } => {
                return needs.iter().all(|id| topics.contains(id));
            }
            GroupCall::Mirror(mirror) => {
                return mirror.offsets.iter().all(|(one, _)| topics.contains(&one.partition));
            }
        };
        offsets.iter().all(|one| topics.contains(&one.partition))
    }

    fn reserve_proof(&mut self, call: &GroupCall, age_ms: u64) -> bool {
        match call {
            GroupCall::Request(request) => self.reserve_proof(request, age_ms),
            GroupCall::StreamsHeartbeat { beat, .. } => self.reserve_streams_proof(beat, age_ms),
            GroupCall::Mirror(_) | GroupCall::Share(_) | GroupCall::DescribeStreams { .. } => false,
        }
    }

    fn take_memory_use(&mut self) -> MemoryUse {
        self.take_memory_use()
    }

    fn trust_time(&mut self, is_trusted: bool) {
        self.trust_time(is_trusted);
    }

    fn limit_memory(&mut self, bytes: usize) {
        self.limit_memory(bytes);
    }

    fn handle(&mut self, now: Now, token: Token, call: GroupCall) -> DecisionOf<Self> {
        match call {
            GroupCall::Request(request) => self.handle(now, token, request),
            GroupCall::Mirror(offsets) => self.mirror_offsets(now, token, &offsets),
            GroupCall::Share(call) => self.decide_on_shares(now, token, call.decide),
            GroupCall::StreamsHeartbeat { beat, result, .. } => {
                let (decision, outcome) = self.streams_heartbeat(now, token, &beat);
                send_result(outcome, result);
                decision
            }
            GroupCall::DescribeStreams { group, result } => {
                let (decision, described) = self.describe_streams_group(now, token, &group);
                send_result(described, result);
                decision
            }
        }
    }

    fn on_timer(&mut self, now: Now) -> DecisionOf<Self> {
        self.on_timer(now)
    }

    fn on_metadata_view(&mut self, metadata_view: &Arc<Topics>) -> DecisionOf<Self> {
        self.on_topics(Arc::clone(metadata_view))
    }
}

fn send_result<T>(result: Option<T>, sender: oneshot::Sender<T>) {
    // An error of the channel: the caller has given up.
    drop(result.map(|result| sender.send(result)));
}

impl CarryOut for GroupCoordinator {
    fn config(node: &Node) -> Settings {
        if let Some(sandbox) = &node.tasks.sandbox {
            let assignment_interval_ms = sandbox.assignment_interval_ms();
            return Settings { groups: sandbox.limits().groups.clone(), assignment_interval_ms };
        }
        let config = &node.config;
        let retention_ms = millis(config.group_offset_retention);
        let defaults = GroupConfig::default();
        let (_, session_max_ms) = defaults.classic_session_timeout_ms;
        let session_min_ms = u32::try_from(millis(config.group_session_timeout_min));
        let session_min_ms = session_min_ms.unwrap_or(u32::MAX).min(session_max_ms);
        let groups = GroupConfig {
            classic_session_timeout_ms: (session_min_ms, session_max_ms),
            session_timeout_ms: millis(config.group_session_timeout),
            heartbeat_interval_ms: millis(config.group_heartbeat_interval),
            members_max: config.group_members_max as usize,
            initial_rebalance_delay_ms: millis(config.group_initial_rebalance_delay),
            offset_retention_ms: (retention_ms > 0).then_some(retention_ms),
            ..defaults
        };
        Settings { groups, assignment_interval_ms: 0 }
    }

    fn memory(node: &Node) -> Option<&Share> {
        Some(&node.memory.state.groups)
    }

    fn carry_out(coordinators: &Arc<Coordinators>, partition: PartitionIndex, effect: GroupEffect) {
        match effect {
            GroupEffect::Nudge { group, member } => {
                coordinators.held_heartbeats.release(partition, group, member);
            }
            GroupEffect::Removed { group, removal } => {
                coordinators.node.metrics.groups().removed(removal.reason);
                let (member, reason) = (&removal.member, removal.reason);
                tracing::info!(group, member, ?reason, client = removal.client_id, "member left");
            }
            GroupEffect::OffsetsDropped { group, topic_id } => {
                tracing::info!(group, %topic_id, "topic deleted; removed the group's offsets for it");
            }
            GroupEffect::Expired { group } => {
                tracing::info!(group, "the group was empty for too long; its offsets expired");
            }
        }
    }

    fn ended(coordinators: &Coordinators, partition: PartitionIndex) {
        coordinators.held_heartbeats.release_all(partition);
    }
}

/// The topics that a consumer has subscribed to by name.
pub fn subscribed(protocol_type: &str, member: &MemberDescription) -> BTreeSet<String> {
    let is_readable = protocol_type == CONSUMER && !member.classic_metadata.is_empty();
    let read =
        is_readable.then(|| decode_subscription(Bytes::copy_from_slice(&member.classic_metadata)));
    let classic = read.flatten().into_iter().flat_map(|read| read.topics);
    classic
        .map(|topic| topic.to_string())
        .chain(member.subscription.topics.iter().cloned())
        .collect()
}

/// What a member of a classic group has, by what its leader has written for it: as far as these are
/// consumers. Others keep that to themselves.
pub fn assigned(image: &Image, protocol_type: &str, assignment: &[u8]) -> BTreeSet<TopicPartition> {
    let is_readable = protocol_type == CONSUMER && !assignment.is_empty();
    let read = is_readable.then(|| decode_assignment(Bytes::copy_from_slice(assignment))).flatten();
    let topics = read.map_or_default(|read| read.assigned_partitions);
    let known = topics
        .into_iter()
        .filter_map(|of| Some((image.topic(image.real_name(&of.topic))?.id, of.partitions)));
    let ids = known.flat_map(|(topic_id, partitions)| {
        let partitions = partitions.into_iter().filter_map(|it| u32::try_from(it).ok());
        partitions.map(move |partition| TopicPartition { topic_id, partition })
    });
    // What a client writes names anything.
    ids.filter(|id| image.partition(*id).is_some()).collect()
}

fn racks(image: &Image) -> Vec<(BrokerId, &String)> {
    image.brokers().filter_map(|broker| Some((broker.id, broker.rack.as_ref()?))).collect()
}

fn topic_view(image: &Image, topic: &tidemark_controller::Topic, racks: bool) -> Topic {
    let rack_of = |id: &u32| image.broker(*id).and_then(|node| node.rack.clone());
    let of_partition = |partition: &Arc<tidemark_controller::Partition>| {
        partition.replicas.iter().filter_map(rack_of).collect::<BTreeSet<_>>()
    };
    Topic {
        id: topic.id,
        name: topic.name.to_string(),
        partitions: topic.partition_count(),
        racks: if racks { topic.partitions.iter().map(of_partition).collect() } else { Vec::new() },
    }
}
