//! Streams groups (KIP-1071): the coordinator stores an application's topology, derives its tasks from
//! the cluster's topics, and assigns them to the members.
//!
//! | File | Responsibility |
//! |---|---|
//! | `topology` | validates a topology, and derives its partition counts; pure |
//! | `assignor` | assigns active and standby tasks; pure |
//! | `target` | decides when a group gets new targets |
//! | `heartbeat` | validates heartbeats, and lets members join, stay and leave |
//! | `progress` | leads a member to its target, by the reconciliation of KIP-848 |
//! | `membership` | removes members, and erases groups |
//! | `response` | the responses to heartbeats, and descriptions |
//!
//! The group's epochs and offsets are stored like those of a consumer group. An empty group can
//! therefore change its type and keep them.

mod assignor;
mod heartbeat;
mod membership;
mod progress;
pub(super) mod record;
mod response;
pub(super) mod soft_state;
pub(super) mod state;
mod target;
mod topology;

use tidemark_protocol::{
    Failure,
    kafka::streams::{DescribedGroup, HeartbeatRequest, HeartbeatResponse, TopicInfo},
};

use self::soft_state::StreamsSoftState;
pub use self::{
    response::{ASSIGNOR, state_name},
    state::StreamsGroup,
    topology::check_topology,
};
use super::{GroupCoordinator, GroupDecision, GroupResponse, JOIN_EPOCH, context::Context};
use crate::decision::{Now, Token};

/// The heartbeat of a member of a Streams group, with what the broker knows about it.
#[derive(Clone, Debug, Default)]
pub struct StreamsHeartbeat {
    pub request: HeartbeatRequest,
    pub client_id: String,
    pub host: String,
    /// When its connection was opened, on the monotonic clock. Requests have no sequence numbers, so
    /// this tells the late ones: a client never returns to an earlier connection.
    pub connected_ms: u64,
    pub settings: StreamsSettings,
}

/// A group's own settings. `None` stands for the coordinator's.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamsSettings {
    pub session_timeout_ms: Option<u64>,
    pub heartbeat_interval_ms: Option<u64>,
    pub initial_delay_ms: Option<u64>,
    pub assignment_interval_ms: Option<u64>,
    pub standby_replicas: u32,
    /// The client tags that every member should have.
    pub required_tags: Vec<String>,
}

/// The result of a [`StreamsHeartbeat`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamsOutcome {
    pub response: HeartbeatResponse,
    /// Some of the internal topics that do not exist, with their partition counts. The broker creates
    /// them on behalf of the member.
    pub missing_topics: Vec<TopicInfo>,
}

/// Serves Streams groups.
pub(super) struct StreamsMembership<'a> {
    context: &'a mut Context,
}

impl<'a> StreamsMembership<'a> {
    pub(super) fn new(context: &'a mut Context) -> Self {
        Self { context }
    }

    fn group(&self, name: &str) -> &StreamsGroup {
        self.context.streams(name).expect("the caller found the group")
    }

    fn soft_state(&mut self, name: &str) -> &mut StreamsSoftState {
        &mut self.context.soft_state_mut(name).streams
    }
}

impl GroupCoordinator {
    /// Decides on a heartbeat. The request is answered like an empty commit, once the outcome may be
    /// shown. There is no outcome if it is refused.
    pub fn streams_heartbeat(
        &mut self,
        now: Now,
        token: Token,
        beat: &StreamsHeartbeat,
    ) -> (GroupDecision, Option<StreamsOutcome>) {
        let outcome = self.streams().heartbeat(now, beat);
        self.answer_with(now, token, outcome)
    }

    /// Describes a Streams group. It is answered like [`Self::streams_heartbeat`].
    pub fn describe_streams_group(
        &mut self,
        now: Now,
        token: Token,
        group: &str,
    ) -> (GroupDecision, Option<DescribedGroup>) {
        let outcome = self.streams().describe(group);
        self.answer_with(now, token, outcome)
    }

    /// Why a Streams group is not ready.
    pub fn streams_problem(&self, group: &str) -> Option<String> {
        let (status, _) = self.context.soft_state.get(group)?.streams.problem.as_ref()?;
        Some(status.detail.clone())
    }

    /// Like [`Self::reserve_proof`], and for the same reasons.
    pub fn reserve_streams_proof(&mut self, beat: &StreamsHeartbeat, age_ms: u64) -> bool {
        let HeartbeatRequest { group_id, member_id, member_epoch, active_tasks, .. } =
            &beat.request;
        let current = self.context.streams(group_id).and_then(|it| it.currents.get(member_id));
        let may_carry_tasks = *member_epoch == JOIN_EPOCH
            || active_tasks.is_some()
            || current.is_some_and(|current| !current.is_confirmed);
        let age_ms_max = self.context.session_timeout_ms(group_id, member_id) / 2;
        self.reserve_proof_if(may_carry_tasks || age_ms >= age_ms_max)
    }

    fn answer_with<T>(
        &mut self,
        now: Now,
        token: Token,
        outcome: Result<T, Failure>,
    ) -> (GroupDecision, Option<T>) {
        let empty = |_: &T| Some(GroupResponse::CommitOffsets(Vec::new()));
        (self.answer(now, token, outcome.as_ref().map(empty).map_err(Failure::clone)), outcome.ok())
    }
}
