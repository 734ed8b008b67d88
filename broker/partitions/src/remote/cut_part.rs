//! A leader's part in a consistent cut.
//!
//! Invariant: a position names a manifest only if that has the log as it was at the cut. So until the bucket
//! reaches the position's end, no compaction looks beyond what was decided then, and a gap abandons the part. So does a
//! repair, because a peer may have compacted further.

use std::{ops::Range, time::Instant};

use tidemark_protocol::{Offset, messages::CutPosition};

use super::Leadership;

#[derive(Debug)]
pub struct CutPart {
    pub id: u64,
    /// Its manifest is 0 until the bucket reaches its end.
    pub position: CutPosition,
    pub taken_at: Instant,
    /// Compaction waits no longer than this.
    pub expires_at: Instant,
}

impl CutPart {
    pub fn is_pending(&self) -> bool {
        self.position.manifest == 0
    }
}

impl Leadership {
    /// Returns whether this leader can take part.
    pub(crate) fn join_cut(&mut self, mut part: CutPart) -> bool {
        let Some(source) = self.source.as_ref().filter(|_| self.is_protected()) else {
            return false;
        };
        part.position.start = part.position.start.max(source.manifest.start).min(part.position.end);
        self.cut = Some(part);
        self.note_manifest();
        true
    }

    /// Call it after each change of the manifest.
    pub fn note_manifest(&mut self) {
        if let Some(part) = self.cut.as_mut().filter(|it| it.is_pending() && self.is_reconciled)
            && let Some(source) = &self.source
            && source.manifest.end >= part.position.end
        {
            part.position.manifest = source.manifest.number;
        }
    }

    /// Whether one more upload completes its part.
    pub fn is_cut_awaiting_upload(&self) -> bool {
        let pending = self.cut.as_ref().filter(|it| it.is_pending());
        pending.is_some_and(|it| it.position.end <= self.progress.decided_end())
    }

    /// The offset below which a compaction that begins now has to stay.
    pub(crate) fn compaction_end(&mut self, now: Instant) -> Option<Offset> {
        self.cut.take_if(|it| it.is_pending() && now >= it.expires_at);
        let CutPosition { end, open, .. } =
            &self.cut.as_ref().filter(|it| it.is_pending())?.position;
        // A restore may abort the open transactions, so their records must not replace others.
        Some(open.iter().map(|(_, first)| *first).fold(*end, Offset::min))
    }

    /// Abandons a cut that has one of these offsets, whose records were deleted before they were copied.
    pub fn note_gap(&mut self, gap: Range<Offset>) {
        let is_inside = |it: &CutPosition| it.start.max(gap.start) < it.end.min(gap.end);
        self.cut.take_if(|it| it.is_pending() && is_inside(&it.position));
    }

    pub(crate) fn abandon_pending_cut(&mut self) {
        self.cut.take_if(|it| it.is_pending());
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tidemark_protocol::messages::ProducerIdentity;

    use super::*;

    #[test]
    fn compaction_stays_below_all_that_a_restore_may_leave_out_until_the_part_expires() {
        let (taken_at, mut position) = (Instant::now(), CutPosition::default());
        let expires_at = taken_at + Duration::from_secs(1);
        (position.end, position.open) =
            (9, vec![(ProducerIdentity { producer_id: 1, epoch: 0 }, 4)]);
        let mut leadership = Leadership::new(1, false, false);
        leadership.cut = Some(CutPart { id: 1, position, taken_at, expires_at });
        assert_eq!(leadership.compaction_end(taken_at), Some(4));
        assert_eq!(leadership.compaction_end(expires_at), None);
        assert!(leadership.cut.is_none(), "the cut is abandoned");
    }

    #[test]
    fn only_a_gap_inside_a_pending_position_abandons_it() {
        let is_abandoned = |gap| {
            let (now, mut position) = (Instant::now(), CutPosition::default());
            (position.start, position.end) = (3, 6);
            let mut leadership = Leadership::new(1, false, false);
            leadership.cut = Some(CutPart { id: 1, position, taken_at: now, expires_at: now });
            leadership.note_gap(gap);
            leadership.cut.is_none()
        };
        assert_eq!([0..3, 0..4, 5..9, 6..9].map(is_abandoned), [false, true, true, false]);
    }
}
