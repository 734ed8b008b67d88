//! What the oracles know of damaged replicas: which copies of a record are intact, and when a
//! replica has been repaired.

use std::ops::Range;

use tidemark_protocol::Offset;

use super::{Ghost, Recovered, ReplicaKey, marks::Held};

impl Ghost {
    /// A replica no longer counts as a copy of these offsets.
    pub fn spoil(&mut self, key: ReplicaKey, offsets: Range<Offset>) {
        self.damaged.insert(key);
        self.loss.lost_replica(key.0, key.1);
        let known = self.spoiled.entry(key).or_insert(offsets.clone());
        *known = known.start.min(offsets.start)..known.end.max(offsets.end);
    }

    /// Forgets the damage of a replica that its node no longer has to keep.
    pub fn forget_damage(&mut self, key: ReplicaKey) {
        self.damaged.remove(&key);
        self.spoiled.remove(&key);
        self.loss.forgive(key.0, key.1);
    }

    /// Forgets the damage of a replica if its disk, read past the page cache, has every record.
    pub fn note_repair(&mut self, key: ReplicaKey, stored: Recovered) -> bool {
        let Recovered { offsets, batches, .. } = stored;
        let Some(shadow) = self.replicas.get(&key) else { return false };
        let mut held = Held::read(batches, (offsets.start, offsets.end));
        self.trust(key, offsets.start, &mut held);
        let stored_mark = |offset: Offset| {
            let mark =
                (*held.marks.get(usize::try_from(offset.checked_sub(offsets.start)?).ok()?)?)?;
            let committed = self.truths.get(&key.1).and_then(|truth| truth.mark(offset));
            let expected = shadow.mark(offset).or(committed);
            (expected.is_none_or(|it| it == mark) || self.is_beyond_promise(key.1))
                .then_some(Some(mark))
        };
        let Some(marks) = (shadow.start..shadow.end()).map(stored_mark).collect() else {
            return false;
        };
        let shadow = self.replicas.get_mut(&key).expect("it was just looked at");
        (shadow.marks, shadow.damaged) = (marks, 0);
        self.forget_damage(key);
        true
    }
}
