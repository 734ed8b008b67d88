//! `truncations`: how often a log was truncated, and to which offsets.
//!
//! If a log has less than its checkpoint says, it is corrupt, unless it was truncated after the
//! checkpoint. To tell the two apart, this file counts truncations and stores, for every earlier
//! count, the lowest offset to which the log was truncated since. It also marks a truncation in
//! progress (`pending`), so that the next open completes an interrupted one before it reads
//! anything.

use serde::{Deserialize, Serialize};
use tidemark_protocol::Offset;

pub(crate) const TRUNCATIONS_BYTES_MAX: usize = 64 << 10;
/// More steps than this are merged into coarser ones, which only makes recovery read more.
const STEPS_MAX: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Truncations {
    count: u64,
    /// The offset of the last truncation, as long as it may be incomplete.
    pub pending: Option<Offset>,
    /// `(count after it, offset)`, both strictly increasing: a truncation replaces earlier ones to
    /// higher offsets. An offset may be lower than the truncation was.
    steps: Vec<(u64, Offset)>,
    /// The restart in progress, as long as it may be incomplete.
    #[serde(default)]
    pub restart: Option<Restart>,
}

/// A restart of the log at another offset: everything on the disk belongs to an earlier
/// incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Restart {
    pub offset: Offset,
    /// The new incarnation.
    pub incarnation: u64,
}

impl Truncations {
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// Adds a truncation to `offset` that is about to be carried out. Earlier checkpoints are valid
    /// up to `known_end` only, which is not above `offset`.
    pub(crate) fn begin(&mut self, offset: Offset, known_end: Offset) {
        self.count += 1;
        self.steps.retain(|&(_, step)| step < known_end);
        self.steps.push((self.count, known_end));
        if self.steps.len() > STEPS_MAX {
            // The lower offset now also counts for the later truncation. That is at most too low,
            // which is safe.
            let (_, lowest) = self.steps.remove(0);
            self.steps[0].1 = lowest;
        }
        self.pending = Some(offset);
    }

    /// Adds a restart that is about to be carried out.
    pub(crate) fn begin_restart(&mut self, restart: Restart) {
        self.begin(0, 0);
        self.pending = None;
        self.restart = Some(restart);
    }

    /// Makes up for a lost history: nothing that was recorded at a count below `count` is valid.
    pub(crate) fn invalidate_before(&mut self, count: u64) {
        self.count = count;
        self.steps = if count == 0 { Vec::new() } else { vec![(count, 0)] };
    }

    /// The lowest offset to which the log was truncated since there were `count` truncations.
    /// `None`: it was not truncated since.
    pub(crate) fn lowest_since(&self, count: u64) -> Option<Offset> {
        self.steps.iter().find(|&&(step, _)| step > count).map(|&(_, offset)| offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_offset_since_any_count() {
        let mut log = Truncations::default();
        for offset in [100, 50, 70, 60, 90] {
            log.begin(offset, offset);
        }
        assert_eq!(log.count(), 5);
        assert_eq!(log.lowest_since(0), Some(50));
        assert_eq!(log.lowest_since(1), Some(50));
        assert_eq!(log.lowest_since(2), Some(60));
        assert_eq!(log.lowest_since(4), Some(90));
        assert_eq!(log.lowest_since(5), None);
    }

    #[test]
    fn many_truncations_are_merged_to_lower_offsets() {
        let mut log = Truncations::default();
        for offset in 0..1000 {
            log.begin(offset, offset);
        }
        assert!(log.steps.len() <= STEPS_MAX);
        for count in 0..1000 {
            assert!(log.lowest_since(count).unwrap() <= count, "count {count}");
        }
    }
}
