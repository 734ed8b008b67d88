//! The last stable offset of `read_committed` readers, and the aborted transactions that they skip.

use std::{collections::VecDeque, ops::Range};

use tidemark_protocol::Offset;

use super::{AbortedTransaction, Producer, ProducerStates};
use crate::ProducerId;

impl ProducerStates {
    /// The first offset whose transaction is open or whose marker may still be lost; at most the
    /// high watermark. The caller reads the watermark once for the whole computation (KAFKA-9807).
    pub fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        let open = self.log.open.keys().next().copied();
        let mut ended = self.log.ended.iter();
        let undecided =
            ended.find(|(_, marker)| **marker >= high_watermark).map(|(first, _)| *first);
        [open, undecided].into_iter().flatten().fold(high_watermark, Offset::min)
    }

    /// Forgets ended transactions whose marker is committed. Call it from time to time.
    pub fn high_watermark_reached(&mut self, high_watermark: Offset) {
        self.log.ended.retain(|_, marker| *marker >= high_watermark);
    }

    /// The aborted transactions with offsets in the range, in the order of their markers.
    pub fn aborted(&self, offsets: Range<Offset>) -> Vec<AbortedTransaction> {
        let aborted = &self.log.aborted;
        let first = aborted.partition_point(|one| one.last_offset < offsets.start);
        let mut found = Vec::new();
        for one in aborted.iter().skip(first) {
            if one.first_offset < offsets.end {
                found.push(*one);
            }
            // Later entries begin at or after this offset.
            if one.last_stable_offset >= offsets.end {
                break;
            }
        }
        found
    }

    /// All aborted transactions, in the order of their markers.
    pub fn all_aborted(&self) -> &VecDeque<AbortedTransaction> {
        &self.log.aborted
    }

    /// Forgets the aborted transactions for which `is_needed` returns `false`, because compaction
    /// has removed their records.
    pub fn retain_aborted(&mut self, is_needed: impl FnMut(&AbortedTransaction) -> bool) {
        self.log.aborted.retain(is_needed);
        self.log.aborted.shrink_to(2 * self.log.aborted.len());
    }

    /// Forgets transactions below a new log start.
    pub fn log_start_reached(&mut self, log_start_offset: Offset) {
        while self.log.aborted.front().is_some_and(|one| one.last_offset < log_start_offset) {
            self.log.aborted.pop_front();
        }
        self.log.ended.retain(|_, marker| *marker >= log_start_offset);
    }

    /// The producers with an open transaction, in the order of its first offset.
    pub fn open_transactions(&self) -> impl Iterator<Item = (ProducerId, &Producer)> {
        self.log.open.values().map(|id| (*id, &self.log.producers[id]))
    }
}
