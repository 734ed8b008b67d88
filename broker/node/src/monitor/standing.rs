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
use tidemark_protocol::{BrokerId, NodeId};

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
    /// The active controller at that time.
    controller: Option<NodeId>,
    /// Since when the session has lasted without a gap.
    since_ms: u64,
    denial: Option<Denial>,
}

impl Lease {
    pub fn renew(
        &mut self,
        sent_ms: u64,
        is_fenced: bool,
        controller: Option<NodeId>,
        timing: Timing,
    ) {
        if !self.is_unfenced || sent_ms.saturating_sub(self.heard_ms) > timing.session_ms {
            self.since_ms = sent_ms;
        }
        self.heard_ms = sent_ms;
        self.is_unfenced = !is_fenced;
        self.controller = controller;
    }

    /// Whether the broker is known to have the metadata that was committed before its session began. The
    /// controller unfences a broker that returns from a cut without waiting for that.
    fn has_caught_up(&self, known: Knowledge<'_>) -> bool {
        let Some(controller) = self.controller else { return false };
        let session_age_ms = known.now_ms.saturating_sub(self.since_ms);
        let report = known.peers.report(controller, known.now_ms, session_age_ms);
        controller == known.me || report.is_some_and(|report| !known.is_ahead(report))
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
        if self.is_valid(known) && self.has_caught_up(known) {
            return Some(Standing::Connected);
        }
        let rivals = known.rivals(age_ms);
        let has_majority = 2 * rivals.len() < known.image.brokers().len();
        has_majority.then(|| known.isolated(rivals))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMING: Timing = Timing { stall_ms: 5_000, session_ms: 900 };
    const CONTROLLER: NodeId = 1;
    const APPLIED_INDEX: u64 = 11;

    fn report(peers: &mut PeerTable, asked_ms: u64, metadata_index: u64) {
        let mut report = Report { asked_ms, ..Report::default() };
        report.status.metadata_index = metadata_index;
        peers.answered(CONTROLLER, 0, Some(report));
    }

    fn may_delete(lease: &Lease, peers: &PeerTable, now_ms: u64) -> bool {
        let image = &Image::default();
        let known =
            Knowledge { me: 3, now_ms, timing: TIMING, image, applied_index: APPLIED_INDEX, peers };
        lease.for_deletions(known).is_some()
    }

    #[test]
    fn a_broker_that_returns_from_a_cut_deletes_nothing_before_it_has_compared_its_metadata() {
        let (mut lease, mut peers) = (Lease::default(), PeerTable::default());
        lease.renew(1_000, false, Some(CONTROLLER), TIMING);
        report(&mut peers, 1_100, APPLIED_INDEX);
        lease.renew(1_200, false, Some(CONTROLLER), TIMING);
        assert!(may_delete(&lease, &peers, 1_300));

        lease.renew(20_000, false, Some(CONTROLLER), TIMING);
        assert!(!may_delete(&lease, &peers, 20_100), "the retention may have been raised");
        report(&mut peers, 20_200, APPLIED_INDEX + 1);
        assert!(!may_delete(&lease, &peers, 20_300));
        report(&mut peers, 20_400, APPLIED_INDEX);
        assert!(may_delete(&lease, &peers, 20_500));
    }
}
