//! The active controller's side of [feature levels](crate::feature_level). It tracks the level that
//! each node supports, raises the cluster's level only if all nodes support it, and rejects nodes
//! below it.
//!
//! Supported levels are not replicated. A node's report is valid only while the node is up, because
//! it may restart with an older version.

use std::collections::BTreeMap;

use tidemark_protocol::{ErrorCode, Failure, NodeId, messages::VoterId};

use super::{Active, ControllerMachine};
use crate::{
    balancing::ChangeBalancing,
    command::RegisterBroker,
    feature_level::{Feature, FeatureLevel},
    group_settings::{ChangeGroupSettings, SHARE_GROUPS},
    image::{Broker, Image},
    listeners::{LISTENERS, SetListeners},
    mirror::{ChangeMirror, MIRRORS},
    quorum::{Quorum, VoterStatus},
    record::Record,
    tiering::{ChangeTiering, TIERING},
    topic_defaults::ChangeTopicDefaults,
};

/// Most controllers whose reports are kept. Senders that are not members report, too.
const REPORTS_MAX: usize = 128;

/// The feature level that a broker or a controller supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeSupport {
    pub node: NodeId,
    /// `false`: a controller. A node with both roles is listed twice.
    pub is_broker: bool,
    /// The highest level that it supports. `None`: it is down, or has not reported yet.
    pub level: Option<FeatureLevel>,
    /// What it supported when it was last seen, as far as `supports_access` tells.
    implied: FeatureLevel,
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
    /// Refuses unless the node is known to support the feature.
    fn check(&self, feature: &Feature) -> Result<(), Failure> {
        if self.level.unwrap_or(self.implied) >= feature.level() {
            return Ok(());
        }
        let role = if self.is_broker { "broker" } else { "controller" };
        let node = format!("{role} {}", self.node);
        if self.level.is_some() || self.implied == FeatureLevel::V1 {
            return Err(feature.unsupported_by(&node));
        }
        if self.is_awaited {
            let message = format!("{feature}, and {node} has not reported its level yet; retry");
            return Err(Failure::new(ErrorCode::NotReady, message));
        }
        let message = format!(
            "{feature}, but {node} is down, and the level rises only while all nodes are up; \
             start it, or remove it if it is permanently gone"
        );
        Err(Failure::new(ErrorCode::InvalidRequest, message))
    }
}

/// The level of a node that has reported `level` and set the flag `supports_access` like this.
pub(super) fn reported(level: FeatureLevel, supports_access: bool) -> FeatureLevel {
    if supports_access { level.max(FeatureLevel::V2) } else { FeatureLevel::V1 }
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
            own.level = Some(self.supported_level);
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
            level: report.map(|report| reported(report.level, member.supports_access)),
            implied: FeatureLevel::implied_by(member.supports_access),
            is_awaited: is_recent(active.reports.active_since_ms)
                && !self.lost_peers.contains(&member.id.node),
        }
    }

    /// Proposes to raise the cluster's level to that of `feature`, for data that is stored outside
    /// the metadata. The feature may be used once a committed [`Image`] has the level;
    /// if leadership changes before that, ask again.
    pub fn raise_feature_level(&mut self, now_ms: u64, feature: &Feature) -> Result<(), Failure> {
        self.extend_sessions_after_stall(now_ms);
        if feature.level() <= FeatureLevel::V2 {
            let message = "levels below 3 follow from the metadata and cannot be requested";
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        }
        self.check_support(now_ms, feature)?;
        if !self.require_active()?.image.has_feature(feature) {
            self.propose(vec![Record::LevelRaised { level: feature.level() }])?;
        }
        Ok(())
    }

    /// Proposes a broker's additional listeners, with the level that they need. They are in effect
    /// once a committed [`Image`] has them; if leadership changes before that, ask again.
    pub fn set_listeners(&mut self, now_ms: u64, command: &SetListeners) -> Result<(), Failure> {
        self.propose_decided(now_ms, Some(&LISTENERS), |image| image.decide_listeners(command))
    }

    /// Like [`Self::set_listeners`], for a change of what is in the bucket.
    pub fn change_tiering(&mut self, now_ms: u64, change: &ChangeTiering) -> Result<(), Failure> {
        self.propose_decided(now_ms, Some(&TIERING), |image| image.decide_tiering(change))
    }

    /// Like [`Self::set_listeners`], for a change of a mirror.
    pub fn change_mirror(&mut self, now_ms: u64, change: &ChangeMirror) -> Result<(), Failure> {
        self.propose_decided(now_ms, Some(&MIRRORS), |image| image.decide_mirror(change))
    }

    /// Like [`Self::set_listeners`], for the settings of a share group.
    pub fn change_group_settings(
        &mut self,
        now_ms: u64,
        change: &ChangeGroupSettings,
    ) -> Result<(), Failure> {
        self.propose_decided(now_ms, Some(&SHARE_GROUPS), |image| {
            image.decide_group_settings(change)
        })
    }

    /// Proposes the records of `decide`, if there are any and all nodes support their feature.
    pub(super) fn propose_decided(
        &mut self,
        now_ms: u64,
        feature: Option<&Feature>,
        decide: impl FnOnce(&Image) -> Result<Vec<Record>, Failure>,
    ) -> Result<(), Failure> {
        self.extend_sessions_after_stall(now_ms);
        let records = decide(&self.require_active()?.image)?;
        if !records.is_empty() {
            feature.map_or(Ok(()), |feature| self.check_support(now_ms, feature))?;
            self.propose(records)?;
        }
        Ok(())
    }

    /// Refuses a feature above the cluster's level unless every node supports it.
    pub(super) fn check_support(&self, now_ms: u64, feature: &Feature) -> Result<(), Failure> {
        if self.require_active()?.image.has_feature(feature) {
            return Ok(());
        }
        let nodes = self.feature_support(now_ms)?;
        let refusals = nodes.iter().filter_map(|node| node.check(feature).err());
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
        let required = self.committed.feature_level();
        let is_admitted = level.max(FeatureLevel::V2) >= required;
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

#[doc(hidden)]
impl<Q: Quorum> ControllerMachine<Q> {
    /// Like [`Self::set_listeners`], for the cluster-wide topic defaults. It never raises the level.
    pub fn change_topic_defaults(
        &mut self,
        now_ms: u64,
        change: &ChangeTopicDefaults,
    ) -> Result<(), Failure> {
        self.propose_decided(now_ms, None, |image| image.decide_topic_defaults(change))
    }

    /// Like [`Self::set_listeners`], for the continuous balancer. It never raises the level.
    pub fn change_balancing(
        &mut self,
        now_ms: u64,
        change: &ChangeBalancing,
    ) -> Result<(), Failure> {
        self.propose_decided(now_ms, None, |image| image.decide_balancing(change))
    }
}

fn broker_support(active: &Active, broker: &Broker, now_ms: u64) -> NodeSupport {
    let is_up = !active.sessions.has_expired(broker.id, broker.epoch, now_ms);
    let session = active.sessions.get(broker.id).filter(|_| is_up);
    NodeSupport {
        node: broker.id,
        is_broker: true,
        level: session.and_then(|session| session.supported_level),
        implied: FeatureLevel::implied_by(broker.supports_access),
        is_awaited: is_up,
    }
}

/// Refuses to register a broker that does not support the cluster's level.
pub(super) fn admit_broker(
    active: &Active,
    command: &RegisterBroker,
    level: FeatureLevel,
) -> Result<(), Failure> {
    let (level, required) =
        (reported(level, command.supports_access), active.image.feature_level());
    if level >= required {
        return Ok(());
    }
    Err(below_cluster(&format!("broker {}", command.broker_id), level, required))
}

fn below_cluster(node: &str, supported: FeatureLevel, required: FeatureLevel) -> Failure {
    let message = format!(
        "{node} supports feature level {supported}, but the cluster is at level {required}, which \
         cannot be lowered; upgrade that node"
    );
    Failure::new(ErrorCode::InvalidRequest, message)
}
