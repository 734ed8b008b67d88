//! Detects nodes that are half alive: a hung disk, a partial network cut, a wrong clock. See
//! `docs/design/health.md`.
//!
//! Nodes ask each other for their status, and [`peers`] keeps the responses. The other submodules
//! decide from them, without I/O or clocks. [`task`] drives them, and publishes the
//! decisions here.

pub(crate) mod clocks;
pub(crate) mod cuts;
pub(crate) mod disk;
pub(crate) mod impact;
pub(crate) mod peers;
mod stalls;
pub mod standing;
pub mod task;

use std::sync::{
    Mutex, MutexGuard, PoisonError,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use tidemark_controller::Partition;
use tidemark_protocol::{
    NodeId, Offset, TopicPartition,
    messages::{HealthFinding, NodeCheck, NodeStatusResponse},
    quantity::millis,
};
use tidemark_runtime::{config::NodeConfig, disk::waits::DiskWaits};
use tokio::sync::watch;

use self::{
    cuts::Cuts,
    disk::DiskJudge,
    peers::PeerTable,
    stalls::Stalls,
    standing::{Lease, Standing},
};

/// The longest interval between two status requests to a node.
const POLL_MS_MAX: u64 = 1_000;

/// The time limits of the decisions.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// `stall_timeout`.
    pub stall_ms: u64,
    /// `broker_session_timeout`.
    pub(crate) session_ms: u64,
}

impl Timing {
    pub(crate) fn poll_ms(self) -> u64 {
        (self.stall_ms / 4).min(POLL_MS_MAX)
    }

    /// A node that is silent for this long has missed a request.
    pub fn silence_ms(self) -> u64 {
        self.stall_ms / 2
    }
}

/// Why a running broker asks to be fenced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Withdrawal {
    Disk,
    Network,
}

impl Withdrawal {
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Disk => {
                "its disk has stalled for longer than stall_timeout, unlike those of other brokers; \
                 it returns by itself when the disk is fast again"
            }
            Self::Network => {
                "it and another broker cannot reach each other; it returns by itself when the \
                 network is repaired"
            }
        }
    }
}

/// What a node has found in its last check of itself.
#[derive(Clone, Debug)]
pub struct Checked {
    pub at_ms: u64,
    pub findings: Vec<HealthFinding>,
    pub facts: NodeCheck,
}

/// What a node knows about itself and the others.
#[derive(Debug, Default)]
pub struct Evidence {
    pub peers: PeerTable,
    pub disk: DiskJudge,
    pub lease: Lease,
    /// Empty unless this node is the active controller.
    pub cuts: Cuts,
    /// Why the last test write has failed.
    pub write_error: Option<String>,
    /// When a failed read was last noticed.
    pub read_failed_ms: Option<u64>,
    /// How many files of the data directory this process may not read and write.
    pub denied_files: u64,
    /// What other users of this machine can read.
    pub world_readable: Vec<task::world_readable::Exposed>,
    /// The partitions with uncommitted records, by their high watermarks.
    pub commits: Stalls<(TopicPartition, Offset)>,
    pub checked: Option<Checked>,
}

#[derive(Debug)]
pub struct Monitor {
    pub timing: Timing,
    pub disk_waits: DiskWaits,
    evidence: Mutex<Evidence>,
    standing: watch::Sender<Standing>,
    /// Whether `standing` is `Connected`, for the requests that check it.
    is_connected: AtomicBool,
    pub withdrawal: watch::Sender<Option<Withdrawal>>,
    /// A new round makes all other nodes check themselves at once.
    pub round: watch::Sender<u64>,
    /// Signals the end of each status request.
    pub polled: watch::Sender<()>,
    /// The partitions that the last pass of retention has left out.
    pub retention_paused: AtomicU64,
}

impl Monitor {
    pub fn new(config: &NodeConfig, disk_waits: DiskWaits) -> Self {
        Self {
            timing: Timing {
                stall_ms: millis(config.stall_timeout),
                session_ms: millis(config.broker_session_timeout),
            },
            disk_waits,
            evidence: Mutex::default(),
            standing: watch::Sender::new(Standing::Connected),
            is_connected: AtomicBool::new(true),
            withdrawal: watch::Sender::default(),
            round: watch::Sender::default(),
            polled: watch::Sender::default(),
            retention_paused: AtomicU64::new(0),
        }
    }

    pub fn evidence(&self) -> MutexGuard<'_, Evidence> {
        self.evidence.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The last status of a node, unless it is older than `stall_timeout`.
    pub(crate) fn status_of(&self, node: NodeId, now_ms: u64) -> Option<NodeStatusResponse> {
        let evidence = self.evidence();
        let report = evidence.peers.report(node, now_ms, self.timing.stall_ms)?;
        Some(report.status.clone())
    }

    /// Returns whether the standing has changed.
    pub(crate) fn set_standing(&self, standing: &Standing) -> bool {
        self.is_connected.store(*standing == Standing::Connected, Ordering::Relaxed);
        self.standing.send_if_modified(|it| std::mem::replace(it, standing.clone()) != *standing)
    }

    pub fn standings(&self) -> watch::Receiver<Standing> {
        self.standing.subscribe()
    }

    pub fn is_connected(&self) -> bool {
        self.is_connected.load(Ordering::Relaxed)
    }

    pub fn is_replaced(&self) -> bool {
        !self.is_connected() && *self.standing.borrow() == Standing::Replaced
    }

    /// See [`Standing::may_have_lost`].
    pub fn may_have_lost(&self, partition: &Partition) -> bool {
        !self.is_connected() && self.standing.borrow().may_have_lost(partition)
    }
}
