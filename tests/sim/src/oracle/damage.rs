//! Tracks damaged replicas: which copies of a record are intact, and when a replica has been
//! repaired.

use std::ops::Range;

use tidemark_protocol::Offset;

use super::{Model, Recovered, ReplicaKey, marks::Held};

impl Model {
    /// Records that a replica's disk is corrupt at these offsets, so that it no longer counts as a
    /// copy of them.
    pub fn mark_corrupt(&mut self, key: ReplicaKey, offsets: Range<Offset>) {
        self.damaged.insert(key);
        self.loss.lost_replica(key.0, key.1);
        let known = self.corrupt_ranges.entry(key).or_insert(offsets.clone());
        *known = known.start.min(offsets.start)..known.end.max(offsets.end);
    }

    /// Forgets a replica's damage, because the replica was repaired or is no longer assigned to its
    /// node.
    pub fn forget_damage(&mut self, key: ReplicaKey) {
        self.damaged.remove(&key);
        self.corrupt_ranges.remove(&key);
        self.loss.clear_loss(key.0, key.1);
    }

    /// Forgets a replica's damage if `stored`, which was read from the disk without the page cache,
    /// has every record. Returns whether it has.
    pub fn note_repair(&mut self, key: ReplicaKey, stored: Recovered) -> bool {
        let Recovered { offsets, batches, .. } = stored;
        let Some(replica) = self.replicas.get(&key) else { return false };
        let mut held = Held::read(batches, (offsets.start, offsets.end));
        self.trust(key, offsets.start, &mut held);
        let stored_mark = |offset: Offset| {
            let mark =
                (*held.marks.get(usize::try_from(offset.checked_sub(offsets.start)?).ok()?)?)?;
            let committed = self
                .committed_logs
                .get(&key.1)
                .and_then(|committed_log| committed_log.mark(offset));
            let expected = replica.mark(offset).or(committed);
            (expected.is_none_or(|it| it == mark) || self.may_have_lost_data(key.1))
                .then_some(Some(mark))
        };
        let Some(marks) = (replica.start..replica.end()).map(stored_mark).collect() else {
            return false;
        };
        let replica = self.replicas.get_mut(&key).expect("it was inserted or found above");
        (replica.marks, replica.damaged) = (marks, 0);
        self.forget_damage(key);
        true
    }
}
