//! Follows the log: takes in new records, and lets go of compacted ones.

use std::ops::Range;

use tidemark_protocol::Offset;

use super::{Queue, RESERVE_RECORDS};
use crate::{
    Now,
    keys::Keys,
    scan::{Found, Scan, ScanRequest},
    unfinished::State,
};

/// Most entries of one scan. They are taken in at once.
const SCAN_ENTRIES_MAX: usize = 8_192;
/// Bounds on what is kept ready for fetches. A scan reads the batches, so large records count more.
const LOOKAHEAD_RECORDS_MAX: u64 = 4_096;
const LOOKAHEAD_BYTES: u64 = 4 << 20;

impl Queue {
    /// The scan that the queue needs now, in a log that is readable up to `end`. Only one may run at a
    /// time.
    ///
    /// It looks beyond many blocked records only while `is_starved`: a fetch is waiting.
    pub fn wanted_scan(&self, now: Now, end: Offset, is_starved: bool) -> Option<ScanRequest> {
        let mut request = ScanRequest::offsets_from(self.frontier);
        request.reads_keys = self.keys.is_some();
        request.entries_max =
            if self.is_short_of_memory { RESERVE_RECORDS } else { SCAN_ENTRIES_MAX };
        let counts = self.unfinished.counts();
        let is_hungry = counts.available == 0 && is_starved;
        if let Some(from) = self.keys.as_ref().and_then(Keys::first_unread) {
            let request = ScanRequest { from, is_repeated: true, ..request };
            return (!self.lacks_memory_for_keys()).then_some(request);
        }
        let is_wanted = is_hungry || counts.available + counts.blocked < self.lookahead;
        let is_paused = self.resumes_at_ms.is_some_and(|at_ms| at_ms > now.wall_ms);
        let has_room = !self.is_full() && !self.is_out_of_memory() && !self.is_backlogged();
        request.reads_due_times = self.settings.honours_delay_header;
        (request.delay_ms, request.asked_ms) = (self.settings.delay_ms, now.wall_ms);
        let is_readable = (self.log_start_offset..end).contains(&self.frontier);
        (is_readable && is_wanted && !is_paused && has_room).then_some(request)
    }

    /// Whether more records wait than the group allows.
    pub(super) fn is_full(&self) -> bool {
        let counts = self.unfinished.counts();
        counts.outstanding() - counts.available - counts.acquired > self.settings.waiting_max
    }

    pub(super) fn is_out_of_memory(&self) -> bool {
        let size =
            self.unfinished.outstanding_span_count() + self.keys.as_ref().map_or(0, Keys::len);
        self.is_short_of_memory && size >= RESERVE_RECORDS
    }

    /// Whether keys that were lost in a failover cannot be read until others have finished.
    pub(super) fn lacks_memory_for_keys(&self) -> bool {
        let is_over =
            |keys: &Keys| keys.first_unread().is_some() && keys.known() >= RESERVE_RECORDS;
        self.is_short_of_memory && self.keys.as_ref().is_some_and(is_over)
    }

    /// Takes the result of [`Self::wanted_scan`].
    pub fn scanned(&mut self, request: &ScanRequest, scan: &Scan) {
        if request.is_repeated {
            return self.learn_keys(scan);
        }
        self.counters.malformed_headers += scan.malformed_headers;
        // The delay may have changed meanwhile.
        self.resumes_at_ms =
            scan.resumes_at_ms.filter(|_| request.delay_ms == self.settings.delay_ms);
        let offsets = scan.covered.end - scan.covered.start;
        if let Some(records) =
            (LOOKAHEAD_BYTES.saturating_mul(offsets)).checked_div(scan.bytes as u64)
        {
            self.lookahead = records.clamp(1, LOOKAHEAD_RECORDS_MAX);
        }
        for Found { offsets, key, due_ms } in &scan.found {
            // The frontier may have passed a gap meanwhile.
            let offsets = offsets.start.max(self.frontier)..offsets.end;
            if offsets.is_empty() {
                continue;
            }
            self.pass(offsets.start);
            self.frontier = offsets.end;
            if let (Some(keys), Some(key)) = (&mut self.keys, key) {
                keys.learn(offsets.start, *key);
            }
            match *due_ms {
                Some(due_ms) => self.store(offsets, State::Delayed { due_ms }, 0),
                None => self.offer(offsets, 0),
            }
        }
        self.pass(scan.covered.end);
    }

    /// Moves the frontier over offsets that have nothing to deliver.
    pub(super) fn pass(&mut self, end: Offset) {
        if self.frontier < end {
            self.touch(&(self.frontier..end));
            self.frontier = end;
        }
    }

    fn learn_keys(&mut self, scan: &Scan) {
        let Some(keys) = &mut self.keys else { return };
        for Range { start: mut at, end } in keys.take_unread(&scan.covered) {
            let first = scan.found.partition_point(|found| found.offsets.end <= at);
            for found in scan.found[first..].iter().take_while(|found| found.offsets.start < end) {
                let offsets = found.offsets.start.max(at)..found.offsets.end.min(end);
                self.drop_waiting(at..offsets.start);
                at = offsets.end;
                if let (Some(keys), Some(key)) = (&mut self.keys, found.key) {
                    if self.unfinished.is_outstanding(offsets.start) {
                        keys.learn(offsets.start, key);
                    } else if self.committed < self.latest {
                        // It was skipped meanwhile, and its successors wait until that is committed.
                        keys.learn(offsets.start, key);
                        keys.finish(&offsets, self.latest);
                    }
                }
                offsets.for_each(|offset| self.unblock(offset));
            }
            self.drop_waiting(at..end);
        }
    }

    /// Finishes records that compaction has removed. A worker may still finish one that it holds, and one
    /// that is archiving still gets its dead letter.
    fn drop_waiting(&mut self, offsets: Range<Offset>) {
        for (offsets, entry) in self.unfinished.within(offsets).collect::<Vec<_>>() {
            if entry.state.awaits_delivery() || entry.state.is_set_aside() {
                self.expire(offsets);
            }
        }
    }
}
