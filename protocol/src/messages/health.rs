//! The cluster's health, and the status reports between nodes on which it rests.

use serde::{Deserialize, Serialize};

use super::{DescribeBucketResponse, DescribeDamageResponse, LogDirDescription, QuorumMember};
use crate::{NodeId, TimestampMs};

/// Whether a cluster serves its clients. The order is from the best to the worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "u8", from = "u8")]
#[non_exhaustive]
pub enum Verdict {
    /// Every node has recently shown that it works.
    Good = 0,
    /// No problem is known, but some evidence is missing.
    #[default]
    Unknown = 1,
    /// A problem is known.
    Bad = 2,
}

impl Verdict {
    /// The word that commands, the console and the metrics show.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Good => "healthy",
            Self::Unknown => "unknown",
            Self::Bad => "degraded",
        }
    }

    /// The worst verdict of the findings.
    pub fn of(findings: &[HealthFinding]) -> Self {
        findings.iter().map(|it| it.verdict).max().unwrap_or(Self::Good)
    }
}

impl From<Verdict> for u8 {
    fn from(verdict: Verdict) -> Self {
        verdict as Self
    }
}

impl From<u8> for Verdict {
    fn from(number: u8) -> Self {
        match number {
            0 => Self::Good,
            2 => Self::Bad,
            _ => Self::Unknown,
        }
    }
}

/// A problem, a piece of missing evidence, or a note.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthFinding {
    /// The best verdict that it allows: 0 for a note, 1 for missing evidence, and 2 for a problem.
    pub verdict: Verdict,
    pub message: String,
    /// Whether it follows from the metadata or from [`NodeFacts`]. A receiver that has derived it too
    /// omits it, as the `tidemark` command of release 0.5.0 does.
    pub is_derivable: bool,
}

impl HealthFinding {
    pub const fn new(verdict: Verdict, message: String) -> Self {
        Self { verdict, message, is_derivable: false }
    }

    /// A problem that follows from the metadata or from [`NodeFacts`].
    pub const fn derivable(message: String) -> Self {
        Self { verdict: Verdict::Bad, message, is_derivable: true }
    }
}

/// Asks any node for the health of the whole cluster.
///
/// It requires the ACL `describe cluster`, and no active controller. The node first has the others
/// check themselves, and waits up to 2 s for them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DescribeHealthRequest {}

/// The health of a cluster. Its verdict is the worst of the findings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DescribeHealthResponse {
    /// They name only the topics that the caller may describe, and count the others.
    pub findings: Vec<HealthFinding>,
    /// Moves, drains, the state of the backup, and suggestions. `None`: the node runs release 0.5.0,
    /// whose findings name no topic at all.
    #[serde(default)]
    pub advice: Option<Vec<String>>,
}

impl DescribeHealthResponse {
    pub const fn new(findings: Vec<HealthFinding>, advice: Vec<String>) -> Self {
        Self { findings, advice: Some(advice) }
    }
}

/// Asks another node for its status, about once a second.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeStatusRequest {
    /// The sender.
    pub node: NodeId,
    /// The nodes that have not responded to the sender for its `stall_timeout`.
    pub unreachable: Vec<NodeId>,
    /// Whether the receiver checks itself first, instead of returning its last findings.
    pub checks_now: bool,
}

/// The status of a node. It comes from memory, so a hung disk does not delay it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub struct NodeStatusResponse {
    /// The exclusive end of the node's metadata.
    pub metadata_index: u64,
    /// Whether that metadata has the sender as a fenced broker, or not at all.
    pub is_sender_fenced: bool,
    /// From the active controller: whether the sender and another broker cannot reach each other.
    pub is_sender_cut: bool,
    /// From the active controller: whether the sender must ask to be fenced for that reason.
    pub is_sender_excluded: bool,
    /// The time on the node's system clock.
    pub system_time_ms: TimestampMs,
    /// Whether other clocks have agreed with it.
    pub is_time_confirmed: bool,
    /// The longest recent wait for its disk.
    pub disk_wait_ms: u64,
    /// How long ago its newest completed fsync began.
    pub synced_ago_ms: Option<u64>,
    /// Whether it has a `bucket_url`.
    pub has_bucket: bool,
    /// What the node has found about itself. These findings name no topic and no group.
    pub findings: Vec<HealthFinding>,
    /// How many brokers reach it, but not the sender.
    pub cut_from_sender: u64,
    /// `None`: it runs release 0.5.0.
    #[serde(default)]
    pub facts: Option<NodeFacts>,
    /// Whether it refuses records, because its disk is full.
    #[serde(default)]
    pub is_disk_full: bool,
    /// Whether it refuses those of coordinators too.
    #[serde(default)]
    pub is_reserve_full: bool,
}

/// The state of a node, from which another node derives the findings for one caller. The state can
/// name any topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFacts {
    /// The name and the detail of each reason why it is not ready.
    pub not_ready: Vec<(String, String)>,
    /// Its data directory, without the topics.
    pub disk: LogDirDescription,
    /// Its `controllers` setting.
    pub controllers: Vec<(NodeId, String)>,
    /// The copies of nodes that it has refused, one sentence for each.
    pub copies: Vec<String>,
    /// `None`: it has not checked itself recently.
    pub check: Option<NodeCheck>,
}

/// The outcome of a node's check of its partitions and its controller.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeCheck {
    pub damage: DescribeDamageResponse,
    /// Its `problems` are in `backup_problems` instead.
    pub backup: DescribeBucketResponse,
    pub backup_problems: Vec<BackupProblem>,
    pub mirror_problems: u64,
    /// `None`: it is not the active controller, or that has not responded.
    pub voters: Option<Vec<QuorumMember>>,
}

/// Why a node fails to back something up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupProblem {
    /// The topic that the message names.
    pub topic: Option<String>,
    pub message: String,
}

impl BackupProblem {
    /// The message for a caller who may describe only these topics.
    pub fn message_for(&self, may_describe: impl Fn(&str) -> bool) -> &str {
        if self.topic.as_deref().is_none_or(may_describe) {
            &self.message
        } else {
            "the backup of a topic that you may not describe has a problem"
        }
    }
}
