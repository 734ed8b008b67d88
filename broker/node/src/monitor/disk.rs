//! Decides whether a broker withdraws because its disk has stalled.
//!
//! # Invariants
//!
//! 1. It withdraws only after an operation has waited for `stall_timeout` without progress of the disk.
//! 2. It withdraws only if most other brokers have completed an fsync during that wait, and are several
//!    times faster. So none withdraws when all are slow, and neither does the last one.
//! 3. It is withdrawn only while some partition can commit without it.
//! 4. Otherwise it does not return while its disk is stalled. After that it waits until its disk has been
//!    fast for a while, so that leaders do not flap.

use std::collections::VecDeque;

use super::{Timing, impact::Impact, peers::Report};

/// How many times faster the other disks must be.
const FASTER_FACTOR: u64 = 5;
/// A wait is recent for this many times `stall_timeout`.
const RECENT_STALLS: u64 = 3;

#[derive(Clone, Copy, Debug)]
struct Sample {
    at_ms: u64,
    wait_ms: u64,
}

#[derive(Debug, Default)]
pub struct DiskJudge {
    /// The recent samples that no later one reaches, so the first is the longest.
    recent: VecDeque<Sample>,
    is_withdrawn: bool,
}

impl DiskJudge {
    /// Takes the time for which the disk has made no progress, and the report of each other broker that
    /// may lead. Returns whether this broker is withdrawn.
    pub fn step(
        &mut self,
        now_ms: u64,
        wait_ms: u64,
        others: &[Option<&Report>],
        Timing { stall_ms, .. }: Timing,
        impact: impl FnOnce() -> Impact,
    ) -> bool {
        self.recent
            .retain(|it| it.wait_ms > wait_ms && now_ms - it.at_ms < RECENT_STALLS * stall_ms);
        self.recent.push_back(Sample { at_ms: now_ms, wait_ms });
        let are_faster = |own_ms: u64, synced_within_ms: u64| {
            let faster = others.iter().flatten().filter(|Report { status, asked_ms, .. }| {
                let age_ms = |ms: u64| ms.saturating_add(now_ms.saturating_sub(*asked_ms));
                status.disk_wait_ms <= own_ms / FASTER_FACTOR
                    && status.synced_ago_ms.is_some_and(|ms| age_ms(ms) <= synced_within_ms)
            });
            2 * faster.count() > others.len()
        };
        let (is_stalled, longest_ms) = (wait_ms >= stall_ms, self.longest_wait_ms());
        let is_slow = if self.is_withdrawn {
            is_stalled || (longest_ms >= stall_ms / 2 && are_faster(longest_ms, u64::MAX))
        } else {
            is_stalled && are_faster(wait_ms, wait_ms)
        };
        let is_withdrawn = is_slow && impact().spares;
        assert!(self.is_withdrawn || !is_withdrawn || !others.is_empty(), "the last one withdraws");
        self.is_withdrawn = is_withdrawn;
        is_withdrawn
    }

    pub fn wait_ms(&self) -> u64 {
        self.recent.back().map_or(0, |it| it.wait_ms)
    }

    pub fn longest_wait_ms(&self) -> u64 {
        self.recent.front().map_or(0, |it| it.wait_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMING: Timing = Timing { stall_ms: 5_000, session_ms: 900 };
    const SPARE: Impact =
        Impact { spares: true, hands_over: false, unblocks: false, blocks: false };

    fn peer(asked_ms: u64, disk_wait_ms: u64, synced_ago_ms: u64) -> Report {
        let mut report = Report { asked_ms, ..Report::default() };
        (report.status.disk_wait_ms, report.status.synced_ago_ms) =
            (disk_wait_ms, Some(synced_ago_ms));
        report
    }

    #[test]
    fn a_broker_withdraws_only_for_others_that_have_shown_to_be_faster() {
        let withdraws =
            |wait_ms, others: &[_]| DiskJudge::default().step(0, wait_ms, others, TIMING, || SPARE);
        let [fast, slow, idle] = [peer(0, 10, 100), peer(0, 3_000, 100), peer(0, 0, 6_000)];
        assert!(withdraws(5_000, &[Some(&fast), Some(&fast)]));
        assert!(!withdraws(4_999, &[Some(&fast), Some(&fast)]));
        for other in [Some(&slow), Some(&idle), None] {
            assert!(!withdraws(5_000, &[Some(&fast), other]), "{other:?}");
        }
        assert!(withdraws(15_000, &[Some(&slow), Some(&slow)]), "a hung disk among busy ones");
        assert!(!withdraws(u64::MAX, &[]));
    }

    #[test]
    fn a_broker_stays_out_only_while_that_lets_a_partition_commit() {
        let is_out_at = |impact: Impact| {
            let mut judge = DiskJudge::default();
            [(5_000, 5_000), (6_000, 0)].map(|(now_ms, wait_ms)| {
                judge.step(now_ms, wait_ms, &[Some(&peer(now_ms, 0, 0))], TIMING, || impact)
            })
        };
        assert_eq!(is_out_at(SPARE), [true, true]);
        assert_eq!(is_out_at(Impact { blocks: true, ..SPARE }), [true, true]);
        assert_eq!(is_out_at(Impact { spares: false, blocks: true, ..SPARE }), [false, false]);
    }

    #[test]
    fn a_very_slow_disk_does_not_return_between_two_operations() {
        let mut judge = DiskJudge::default();
        for now_ms in (0..100_000).step_by(500) {
            let wait_ms = if now_ms < 60_000 { now_ms % 6_000 } else { 0 };
            let is_withdrawn =
                judge.step(now_ms, wait_ms, &[Some(&peer(now_ms, 0, 0))], TIMING, || SPARE);
            assert_eq!(is_withdrawn, (5_000..74_500).contains(&now_ms), "at {now_ms} ms");
        }
    }
}
