//! The decision table of a clean election. It gives each live replica the reason why it may lead, if
//! there is one. The replica with the best reason wins, and its rank decides among equal reasons.

use tidemark_protocol::BrokerId;

use super::replica::{Condition, DiskState, Replica, Standing};
use crate::settings::TopicDurability;

/// What the reports of all replicas show together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Evidence {
    /// Several logs have epochs above the partition's. One faulty disk does not explain that, but
    /// metadata that is older than the logs does, and then its candidates may be the wrong ones.
    OldMetadata,
    /// Too few candidates have reported for a comparison.
    TooFew,
    /// With `durability=memory`, every candidate may have lost records that it had not fsynced.
    Unflushed,
    /// A candidate is intact. With one faulty disk, it is complete, or else all others are.
    OneIntact,
    /// Every candidate that has reported is damaged, so a log is not complete just because it is
    /// another one.
    AllDamaged,
}

/// How a log compares with those of all other candidates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lead {
    /// None that has reported may be ahead of it, or there is none left to wait for.
    Settled,
    /// One may be ahead of it, and an absent one may have those records intact.
    Open,
}

/// Why a replica may lead, from the worst reason to the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reason {
    /// It is trusted, but can only serve fetches.
    TrustedReadOnly,
    /// It is trusted, and will be repaired when an intact replica returns.
    TrustedDamaged,
    /// Its log was compared with enough others.
    Compared,
    /// It is trusted, intact and writable.
    Trusted,
}

#[rustfmt::skip]
fn row(evidence: Evidence, replica: &Replica, lead: Lead) -> Option<Reason> {
    use Condition::{Corrupt, FutureEpoch, Intact, Repairable, Shortened, Silent};
    use DiskState::{ReadOnlyLast, Writable};
    use Evidence::{AllDamaged, OldMetadata, OneIntact, Unflushed};
    use Lead::Settled;
    use Standing::{Outsider, Trusted};

    // The first row that matches applies.
    match (evidence,             replica.standing, replica.condition,       replica.disk, lead) {
        (OldMetadata,            _,        _,                               _,            _      )
      | (_,                      Outsider, _,                               _,            _      )
      | (_,                      _,        FutureEpoch | Silent,            _,            _      ) => None,
        (_,                      Trusted,  Intact,                          Writable,     _      ) => Some(Reason::Trusted),
        (OneIntact,              _,        Intact | Repairable | Shortened, _,            _      )
      | (AllDamaged | Unflushed, _,        Intact | Repairable | Corrupt,   _,            Settled) => Some(Reason::Compared),
        (_,                      Trusted,  _,                               Writable,     _      ) => Some(Reason::TrustedDamaged),
        (_,                      Trusted,  _,                               ReadOnlyLast, _      ) => Some(Reason::TrustedReadOnly),
        _                                                                                          => None,
    }
}

/// The inputs of the table.
#[derive(Debug)]
pub(super) struct Table {
    /// The live replicas, in order of preference.
    pub replicas: Vec<Replica>,
    /// The candidates that are down, or have not described their logs.
    pub absent: Vec<BrokerId>,
    pub durability: TopicDurability,
}

impl Table {
    /// The candidates that have described their logs.
    pub(super) fn compared(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().filter(|it| it.is_compared())
    }

    pub(super) fn with_future_epoch(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().filter(|it| it.condition == Condition::FutureEpoch)
    }

    pub(super) fn evidence(&self) -> Evidence {
        let is_fsynced = self.durability == TopicDurability::Disk;
        // With one faulty disk, one of any two candidates is complete. Records that were never fsynced
        // may be missing from every candidate that has crashed.
        let are_enough = match self.compared().count() {
            0 => false,
            1 => self.absent.is_empty(),
            _ => self.absent.is_empty() || is_fsynced,
        };
        let durable = || self.compared().filter(|it| is_fsynced || it.log.is_clean);
        if self.with_future_epoch().count() > 1 {
            Evidence::OldMetadata
        } else if !are_enough {
            Evidence::TooFew
        } else if durable().any(Replica::is_intact) {
            Evidence::OneIntact
        } else if is_fsynced || durable().any(Replica::knows_its_end) {
            Evidence::AllDamaged
        } else {
            Evidence::Unflushed
        }
    }

    /// The replicas that may lead, unless they lack records that are known to be committed.
    pub(super) fn admitted(&self, evidence: Evidence) -> impl Iterator<Item = (Reason, &Replica)> {
        self.replicas.iter().filter_map(move |it| Some((row(evidence, it, self.lead(it))?, it)))
    }

    fn lead(&self, replica: &Replica) -> Lead {
        let may_be_ahead =
            |other: &Replica| other.position().is_none_or(|it| Some(it) > replica.position());
        if !self.absent.is_empty() && self.compared().any(may_be_ahead) {
            Lead::Open
        } else {
            Lead::Settled
        }
    }
}
