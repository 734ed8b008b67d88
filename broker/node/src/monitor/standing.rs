//! Decides whether a broker may have been replaced as a leader without knowing it.
//!
//! # Invariants
//!
//! 1. A broker that the active controller has recently confirmed is not in doubt.
//! 2. Neither is a leader whose possible successors all confirm it, so leaders serve while only the
//!    controllers are down.
//! 3. Silence never makes a broker `Replaced`, because it may be the last survivor.

use std::collections::BTreeSet;

use tidemark_controller::{Image, Partition};
use tidemark_protocol::BrokerId;

use super::{
    Timing,
    peers::{PeerTable, Report},
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It hears from the active controller, or has not waited long for it.
    Connected,
    /// It reaches no active controller.
    Isolated {
        /// The brokers that do not confirm it, and so may lead in its place.
        rivals: BTreeSet<BrokerId>,
        /// Whether any of them was serving clients.
        has_live_rival: bool,
    },
    /// It is fenced in metadata that it fails to receive or to apply.
    Replaced,
}

impl Standing {
    /// Whether another broker may lead this partition, whatever the local metadata says.
    pub fn may_have_lost(&self, partition: &Partition) -> bool {
        match self {
            Self::Connected => false,
            Self::Isolated { rivals, .. } => {
                partition.isr.iter().chain(&partition.elr).any(|id| rivals.contains(id))
            }
            Self::Replaced => true,
        }
    }

    /// Whether clients that get nothing here should try other brokers.
    pub fn sends_clients_away(&self) -> bool {
        matches!(self, Self::Replaced | Self::Isolated { has_live_rival: true, .. })
    }
}

/// What a broker knows at one moment.
#[derive(Clone, Copy)]
pub struct Knowledge<'a> {
    pub me: BrokerId,
    pub now_ms: u64,
    pub timing: Timing,
    pub image: &'a Image,
    /// The exclusive end of the metadata that its partitions match.
    pub(crate) applied_index: u64,
    pub peers: &'a PeerTable,
}

impl Knowledge<'_> {
    fn is_ahead(&self, report: &Report) -> bool {
        report.status.metadata_index > self.applied_index
    }

    fn denies(&self, report: &Report) -> bool {
        self.is_ahead(report) && report.status.is_sender_fenced
    }

    /// The other brokers that have not confirmed this one within `age_ms`.
    fn rivals(&self, age_ms: u64) -> BTreeSet<BrokerId> {
        let is_rival =
            |id| self.peers.report(id, self.now_ms, age_ms).is_none_or(|it| self.denies(it));
        self.image.brokers().map(|it| it.id).filter(|id| *id != self.me && is_rival(*id)).collect()
    }

    fn isolated(&self, rivals: BTreeSet<BrokerId>) -> Standing {
        let has_live_rival = rivals.iter().any(|id| self.image.is_readable(*id));
        Standing::Isolated { rivals, has_live_rival }
    }
}

/// Metadata of a peer in which this broker is fenced.
#[derive(Clone, Copy, Debug)]
struct Denial {
    index: u64,
    since_ms: u64,
}

/// A broker's contact with the active controller.
#[derive(Debug, Default)]
pub struct Lease {
    /// When the last heartbeat that got a response was sent.
    heard_ms: u64,
    is_unfenced: bool,
    denial: Option<Denial>,
}

impl Lease {
    pub fn renew(&mut self, sent_ms: u64, is_fenced: bool) {
        (self.heard_ms, self.is_unfenced) = (sent_ms, !is_fenced);
    }

    /// Whether the broker's session cannot have expired.
    fn is_valid(&self, known: Knowledge<'_>) -> bool {
        self.is_unfenced && known.now_ms.saturating_sub(self.heard_ms) <= known.timing.session_ms
    }

    /// The standing towards clients. It changes only after a delay, so that an election of a
    /// controller does not disturb them.
    pub fn step(&mut self, known: Knowledge<'_>) -> Standing {
        let Knowledge { now_ms, timing, .. } = known;
        let is_valid = self.is_valid(known);
        let reports = known.peers.reports(now_ms, timing.stall_ms).map(|(_, report)| report);
        let denying = reports.filter(|it| !is_valid && known.denies(it));
        let pending = self.denial.filter(|it| it.index > known.applied_index);
        let index = denying.map(|it| it.status.metadata_index).min();
        self.denial = index.map(|index| pending.unwrap_or(Denial { index, since_ms: now_ms }));
        let standing = if self.denial.is_some_and(|it| now_ms - it.since_ms >= timing.poll_ms()) {
            Standing::Replaced
        } else if now_ms.saturating_sub(self.heard_ms) > timing.stall_ms.max(timing.session_ms) {
            known.isolated(known.rivals(timing.stall_ms))
        } else {
            Standing::Connected
        };
        assert!(!is_valid || standing == Standing::Connected, "{standing:?} within the session");
        standing
    }

    /// The standing for deletions, which allows no delay. `None`: the settings of any topic may have
    /// changed, because a peer has newer metadata, or no majority of the brokers confirms this one.
    pub(crate) fn for_deletions(&self, known: Knowledge<'_>) -> Option<Standing> {
        let age_ms = 2 * known.timing.poll_ms();
        if known.peers.reports(known.now_ms, age_ms).any(|(_, it)| known.is_ahead(it)) {
            return None;
        }
        if self.is_valid(known) {
            return Some(Standing::Connected);
        }
        let rivals = known.rivals(age_ms);
        let has_majority = 2 * rivals.len() < known.image.brokers().len();
        has_majority.then(|| known.isolated(rivals))
    }
}
