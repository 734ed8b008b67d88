//! Tracks the [feature level](crate::feature_level) that each node supports, and rejects nodes below
//! the cluster's level.
//!
//! Supported levels are not replicated. A node's report is valid only while the node is up, because
//! it may restart with an older version.

use std::collections::BTreeMap;

use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, NodeId, messages::VoterId, quantity::millis,
};

use super::{Active, ControllerMachine};
use crate::{
    feature_level::FeatureLevel,
    image::Broker,
    quorum::{Quorum, VoterStatus},
    upgrade::UPGRADE_DELAY,
};

/// Most controllers whose reports are kept. Senders that are not members report, too.
const REPORTS_MAX: usize = 128;

/// The feature levels at which a controller runs a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LevelPolicy {
    /// The highest level that this node supports. Only a simulated node has less than the latest.
    pub supported: FeatureLevel,
    /// The highest level at which a new cluster starts. It is at least the minimum.
    pub initial: FeatureLevel,
    /// How long every node must have supported a level before the cluster rises to it.
    pub upgrade_delay_ms: u64,
}

impl Default for LevelPolicy {
    fn default() -> Self {
        Self {
            supported: FeatureLevel::LATEST,
            initial: FeatureLevel::LATEST,
            upgrade_delay_ms: millis(UPGRADE_DELAY),
        }
    }
}

/// The feature level that a broker or a controller supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeSupport {
    pub node: NodeId,
    /// `false`: a controller. A node with both roles is listed twice.
    pub is_broker: bool,
    /// The highest level that it supports. `None`: it is down, or has not reported yet.
    pub level: Option<FeatureLevel>,
    /// Whether it has had no time to report to this controller.
    is_awaited: bool,
}

/// The levels that the other controllers have reported to the active one in its term.
#[derive(Debug)]
pub(super) struct ControllerReports {
    active_since_ms: u64,
    by_voter: BTreeMap<VoterId, Report>,
}

#[derive(Clone, Copy, Debug)]
struct Report {
    level: FeatureLevel,
    at_ms: u64,
}

impl ControllerReports {
    pub(super) fn new(now_ms: u64) -> Self {
        Self { active_since_ms: now_ms, by_voter: BTreeMap::new() }
    }

    /// Stores a report. Returns whether it differs from the controller's previous one.
    fn record(&mut self, from: VoterId, report: Report) -> bool {
        if self.by_voter.len() >= REPORTS_MAX {
            self.by_voter.clear();
        }
        self.by_voter.insert(from, report).is_none_or(|before| before.level != report.level)
    }

    pub(super) fn forget(&mut self, node: NodeId) {
        self.by_voter.retain(|voter, _| voter.node != node);
    }
}

impl NodeSupport {
    /// Refuses unless the node is known to support the level.
    fn check(self, level: FeatureLevel) -> Result<(), Failure> {
        if self.level >= Some(level) {
            return Ok(());
        }
        let (code, problem) = match self.level {
            Some(_) => {
                (ErrorCode::InvalidRequest, "runs an earlier version; upgrade all nodes first")
            }
            None if self.is_awaited => {
                (ErrorCode::NotReady, "has not reported its level yet; retry")
            }
            None => (
                ErrorCode::InvalidRequest,
                "is down; start it, or remove it if it is permanently gone",
            ),
        };
        let role = if self.is_broker { "broker" } else { "controller" };
        let message =
            format!("cannot raise the feature level to {level}: {role} {} {problem}", self.node);
        Err(Failure::new(code, message))
    }
}

impl<Q: Quorum> ControllerMachine<Q> {
    /// What each registered broker and each member of the quorum supports. Only the active
    /// controller knows.
    pub fn feature_support(&self, now_ms: u64) -> Result<Vec<NodeSupport>, Failure> {
        let active = self.require_active()?;
        let status = self.quorum.status();
        let brokers = active.image.brokers().map(|broker| broker_support(active, broker, now_ms));
        let members = status.voters.iter().chain(&status.learners);
        let controllers = members.map(|member| self.controller_support(active, member, now_ms));
        let mut nodes: Vec<_> = brokers.chain(controllers).collect();
        for own in nodes.iter_mut().filter(|one| one.node == status.me.node) {
            own.level = Some(self.levels.supported);
        }
        Ok(nodes)
    }

    fn controller_support(
        &self,
        active: &Active,
        member: &VoterStatus,
        now_ms: u64,
    ) -> NodeSupport {
        let is_recent =
            |at_ms: u64| now_ms.saturating_sub(at_ms) < self.config.broker_session_timeout_ms;
        let report = active.reports.by_voter.get(&member.id).filter(|one| is_recent(one.at_ms));
        NodeSupport {
            node: member.id.node,
            is_broker: false,
            level: report.map(|report| report.level),
            is_awaited: is_recent(active.reports.active_since_ms)
                && !self.lost_peers.contains(&member.id.node),
        }
    }

    /// Refuses unless every node is up and supports the level.
    pub(super) fn check_support(&self, now_ms: u64, level: FeatureLevel) -> Result<(), Failure> {
        let nodes = self.feature_support(now_ms)?;
        let refusals = nodes.iter().filter_map(|node| node.check(level).err());
        // A final refusal saves the caller from retrying in vain.
        refusals.min_by_key(|refusal| refusal.code == ErrorCode::NotReady).map_or(Ok(()), Err)
    }

    /// Notes the level of a controller that has sent a message. Returns `false` if the message must
    /// be dropped: its sender cannot read the log, and must neither become a voter nor count as alive.
    pub(super) fn admit_controller(
        &mut self,
        now_ms: u64,
        from: VoterId,
        level: FeatureLevel,
    ) -> bool {
        let required = self.committed.feature_level().max(FeatureLevel::MINIMUM);
        let is_admitted = level >= required;
        if let Some(active) = &mut self.active
            && active.reports.record(from, Report { level, at_ms: now_ms })
            && !is_admitted
        {
            let refusal = below_cluster(&format!("controller {}", from.node), level, required);
            tracing::warn!("{}", refusal.message);
        }
        is_admitted
    }
}

fn broker_support(active: &Active, broker: &Broker, now_ms: u64) -> NodeSupport {
    let is_up = !active.sessions.has_expired(broker.id, broker.epoch, now_ms);
    let session = active.sessions.get(broker.id).filter(|_| is_up);
    NodeSupport {
        node: broker.id,
        is_broker: true,
        level: session.and_then(|session| session.supported_level),
        is_awaited: is_up,
    }
}

/// Refuses a broker that does not support the cluster's level.
pub(super) fn admit_broker(
    active: &Active,
    id: BrokerId,
    level: FeatureLevel,
) -> Result<(), Failure> {
    let required = active.image.feature_level();
    if level >= required {
        return Ok(());
    }
    Err(below_cluster(&format!("broker {id}"), level, required))
}

fn below_cluster(node: &str, supported: FeatureLevel, required: FeatureLevel) -> Failure {
    let message = format!(
        "{node} supports feature level {supported}, but the cluster is at level {required}, which \
         cannot be lowered; upgrade that node"
    );
    Failure::new(ErrorCode::InvalidRequest, message)
}
