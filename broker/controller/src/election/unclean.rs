//! Ranks replicas when none is known to have every committed record.

use std::cmp::Reverse;

use tidemark_protocol::{BrokerId, Offset};

use super::replica::{Condition, Position, Replica, Standing};

/// How likely a replica is to have the committed records. The first field that differs decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Likelihood {
    /// How far it has the records that are known to be committed.
    committed_end: Offset,
    /// Comes before the position, because an outsider may have a higher epoch and still lack committed
    /// records.
    is_whole_candidate: bool,
    /// Without corrupt records at the end.
    position: Position,
    is_intact: bool,
    is_last_leader: bool,
    preference: Reverse<usize>,
}

impl Likelihood {
    fn of(replica: &Replica, committed: Offset, last_leader: Option<BrokerId>) -> Option<Self> {
        let mut position = replica.position()?;
        let was_written = position.last_epoch.is_some() || position.end > 0;
        if let (Condition::CorruptEnd, Some((start, _))) = (replica.condition, replica.log.corrupt)
        {
            position.end = start;
        }
        Some(Self {
            committed_end: position.end.min(committed),
            is_whole_candidate: replica.standing != Standing::Outsider
                && was_written
                && replica.knows_its_end(),
            position,
            is_intact: replica.is_intact(),
            is_last_leader: last_leader == Some(replica.broker),
            preference: replica.preference,
        })
    }
}

/// The replica that is most likely to have every committed record, of those whose position is known.
pub(super) fn most_complete<'a>(
    replicas: &[&'a Replica],
    committed: Offset,
    last_leader: Option<BrokerId>,
) -> Option<&'a Replica> {
    let known = || replicas.iter().copied().filter(|it| it.position().is_some());
    let likely = known().max_by_key(|it| Likelihood::of(it, committed, last_leader))?;
    let longer = known().filter(|it| extends(it, likely));
    longer.max_by_key(|it| it.rank()).or(Some(likely))
}

/// Within one epoch, a longer log contains a shorter one.
fn extends(longer: &Replica, shorter: &Replica) -> bool {
    longer.log.last_epoch == shorter.log.last_epoch
        && longer.log.log_end_offset > shorter.log.log_end_offset
        && longer.condition != Condition::CorruptEnd
}
