//! Offset regressions: a partition's readable end moves backwards, or a consumer is told that an
//! offset does not exist although another consumer had reached it.
//!
//! Records that are readable under one leader are committed, so later leaders have them. An end
//! offset reported in a later epoch is therefore at or past every end offset and acknowledgement of
//! an earlier epoch, regardless of when they were reported. Within one epoch, the end offset is
//! monotonic in real time. A stale end offset from a deposed leader that does not know it yet is
//! not an anomaly.

use std::collections::BTreeMap;

use tidemark_protocol::{LeaderEpoch, Offset};

use super::{Findings, Kind, index::Index};
use crate::history::{Action, OpId, Outcome, Partition, TimeNs};

/// A lower bound on a partition's end offset that some operation has reported.
struct ReportedEnd {
    op: OpId,
    epoch: LeaderEpoch,
    /// The offset after the last record.
    end: Offset,
    invoked_ns: TimeNs,
    completed_ns: TimeNs,
    /// Whether this is the exact end.
    exact: bool,
}

pub(super) fn find(index: &Index<'_>, findings: &mut Findings) {
    for (partition, mut told) in ends(index) {
        told.sort_by_key(|told| (told.epoch, told.completed_ns));
        let mut furthest_before: Option<(Offset, OpId)> = None;
        for epoch in told.chunk_by(|a, b| a.epoch == b.epoch) {
            for told in epoch.iter().filter(|told| told.exact) {
                if let Some((end, op)) = furthest_before.filter(|(end, _)| *end > told.end) {
                    report(partition, (op, end), told, findings);
                }
            }
            within_epoch(partition, epoch, findings);
            let furthest = epoch.iter().map(|told| (told.end, told.op)).max();
            furthest_before = furthest_before.max(furthest);
        }
    }
    out_of_range(index, findings);
}

fn ends<'a>(index: &Index<'a>) -> BTreeMap<&'a Partition, Vec<ReportedEnd>> {
    let mut ends: BTreeMap<&Partition, Vec<ReportedEnd>> = BTreeMap::new();
    for (op, operation) in index.history.operations.iter().enumerate() {
        let (partition, end, epoch, exact) = match &operation.action {
            Action::ReadEnd { partition, end: Some((end, epoch)) } => {
                (partition, *end, *epoch, true)
            }
            Action::Send(send) if send.survives && send.awaits_commit => match send.acknowledged {
                Some((base, epoch)) => {
                    (&send.partition, base + send.values.len() as u64, epoch, false)
                }
                None => continue,
            },
            _ => continue,
        };
        if operation.outcome == Outcome::Ok
            && let Some(completed_ns) = operation.completed_ns
        {
            let invoked_ns = operation.invoked_ns;
            let told = ReportedEnd { op, epoch, end, invoked_ns, completed_ns, exact };
            ends.entry(partition).or_default().push(told);
        }
    }
    ends
}

/// Checks the reports of one leader epoch, which must be sorted by their time of completion.
fn within_epoch(partition: &Partition, epoch: &[ReportedEnd], findings: &mut Findings) {
    let mut by_invocation: Vec<_> = epoch.iter().collect();
    by_invocation.sort_by_key(|told| told.invoked_ns);
    let mut over = epoch.iter().peekable();
    let mut furthest: Option<&ReportedEnd> = None;
    for told in by_invocation {
        while let Some(done) = over.next_if(|done| done.completed_ns < told.invoked_ns) {
            furthest = furthest.filter(|furthest| furthest.end >= done.end).or(Some(done));
        }
        if let Some(before) = furthest.filter(|before| told.exact && before.end > told.end) {
            report(partition, (before.op, before.end), told, findings);
        }
    }
}

fn report(
    partition: &Partition,
    (op, end): (OpId, Offset),
    told: &ReportedEnd,
    findings: &mut Findings,
) {
    findings.add(Kind::OffsetRegression, || {
        format!(
            "{partition}: operation {op} saw an end offset of at least {end}, but operation {} saw {} (epoch {})",
            told.op, told.end, told.epoch,
        )
    });
}

fn out_of_range(index: &Index<'_>, findings: &mut Findings) {
    // The furthest read position of each partition at this point of the history.
    let mut reached: BTreeMap<&Partition, Offset> = BTreeMap::new();
    for (op, operation) in index.history.operations.iter().enumerate() {
        match &operation.action {
            Action::Poll(poll) => {
                for (partition, reads) in &poll.records {
                    for read in reads {
                        let end = reached.entry(partition).or_default();
                        *end = (*end).max(read.offset + 1);
                    }
                }
            }
            Action::OutOfRange { partition, position } => {
                let start = index.partitions.get(partition).map_or(0, |known| known.log_start);
                let end = reached.get(partition).copied().unwrap_or(0);
                if (start..=end).contains(position) {
                    findings.add(Kind::OffsetRegression, || {
                        format!("{partition}: operation {op} was told that {position} does not exist; it had been read up to {end}")
                    });
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        checker::{Kind, scenario::*},
        history::{Action, Outcome},
    };

    fn end(offset: u64, epoch: u32) -> Action {
        Action::ReadEnd { partition: partition(), end: Some((offset, epoch)) }
    }

    #[test]
    fn the_end_goes_back_under_one_leader() {
        let scenario =
            Scenario::default().did(2, end(5, 1), Outcome::Ok).did(3, end(4, 1), Outcome::Ok);
        scenario.finds(&[Kind::OffsetRegression]);
    }

    #[test]
    fn a_lower_end_offset_in_a_later_epoch_is_a_regression() {
        let scenario =
            Scenario::default().did(2, end(4, 2), Outcome::Ok).did(3, end(5, 1), Outcome::Ok);
        scenario.finds(&[Kind::OffsetRegression]);
    }

    #[test]
    fn the_end_is_before_what_was_acknowledged() {
        let scenario = Scenario::default().ok(1, 10, 4);
        scenario.did(2, end(4, 1), Outcome::Ok).finds(&[Kind::OffsetRegression]);
    }

    #[test]
    fn a_replaced_leader_may_report_its_old_end_offset() {
        let scenario =
            Scenario::default().did(2, end(5, 2), Outcome::Ok).did(3, end(4, 1), Outcome::Ok);
        scenario.is_clean();
    }

    #[test]
    fn concurrent_end_offset_queries_may_complete_in_any_order() {
        let mut scenario = Scenario::default();
        let ops = [end(5, 1), end(4, 1)].map(|action| scenario.history.invoke(2, 1, action));
        for op in ops {
            scenario.history.complete(op, 9, Outcome::Ok);
        }
        scenario.is_clean();
    }

    #[test]
    fn a_position_that_was_reached_is_out_of_range() {
        let scenario = |position| {
            let out = Action::OutOfRange { partition: partition(), position };
            Scenario::default().ok(1, 10, 0).poll(2, &[(0, 10)]).did(3, out, Outcome::Ok)
        };
        scenario(1).finds(&[Kind::OffsetRegression]);
        scenario(7).is_clean();
    }
}
