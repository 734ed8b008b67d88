//! Skipped and repeated records: a consumer skips a record that must exist, or reads backwards,
//! within one poll or between polls.
//!
//! Gaps in offsets are common, so a record counts as skipped only if it was acknowledged or another
//! consumer saw it. Each assignment restarts the check at a known position.

use std::collections::BTreeMap;

use tidemark_protocol::Offset;

use super::{Findings, Kind, index::Index};
use crate::history::{Action, OpId, Outcome, Partition, Poll, ProcessId};

/// The next position of each consumer, by partition.
type Positions<'a> = BTreeMap<ProcessId, BTreeMap<&'a Partition, Offset>>;

pub(super) fn find(index: &Index<'_>, findings: &mut Findings) {
    let mut positions = Positions::new();
    for (op, operation) in index.history.operations.iter().enumerate() {
        let position = positions.entry(operation.process).or_default();
        match &operation.action {
            Action::Assign(assigned) if operation.outcome == Outcome::Ok => {
                *position = assigned.iter().map(|(partition, at)| (partition, *at)).collect();
            }
            Action::Poll(poll) => follow(index, (op, poll), position, findings),
            _ => {}
        }
    }
}

fn follow<'a>(
    index: &Index<'a>,
    (op, poll): (OpId, &'a Poll),
    positions: &mut BTreeMap<&'a Partition, Offset>,
    findings: &mut Findings,
) {
    for (partition, reads) in &poll.records {
        for read in reads {
            let at = read.offset;
            let next = positions.insert(partition, at + 1).unwrap_or(at);
            if at < next {
                findings.add(Kind::NonmonotonicPoll, || {
                    format!("{partition}: operation {op} read {at} again after reaching {next}")
                });
            } else if let Some(skipped) = index.partitions[partition].durable_between(next, at) {
                findings.add(Kind::PollSkip, || {
                    format!(
                        "{partition}: operation {op} went from {next} to {at}, skipping {skipped}"
                    )
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::checker::{Kind, scenario::*};

    #[test]
    fn a_poll_skips_what_another_consumer_read() {
        let scenario = Scenario::default().info(1, 10).info(1, 11).info(1, 12);
        let scenario = scenario.poll(2, &[(0, 10), (1, 11), (2, 12)]);
        scenario.poll(3, &[(0, 10), (2, 12)]).finds(&[Kind::PollSkip]);
    }

    #[test]
    fn a_skip_between_polls_or_after_an_assignment_is_reported() {
        let scenario = || {
            Scenario::default().ok(1, 10, 0).ok(1, 11, 1).ok(1, 12, 2).poll(2, &[(0, 10), (1, 11)])
        };
        scenario().poll(3, &[(0, 10)]).poll(3, &[(2, 12)]).finds(&[Kind::PollSkip]);
        scenario().assign(3, 1).poll(3, &[(2, 12)]).finds(&[Kind::PollSkip]);
    }

    #[test]
    fn offsets_without_a_known_record_may_be_skipped() {
        let scenario = Scenario::default().ok(1, 10, 0).ok(1, 12, 2);
        scenario.assign(2, 0).poll(2, &[(0, 10), (2, 12)]).is_clean();
    }

    #[test]
    fn a_consumer_reads_backwards() {
        let scenario = || Scenario::default().ok(1, 10, 0).ok(1, 11, 1);
        scenario()
            .poll(2, &[(0, 10), (1, 11)])
            .poll(2, &[(1, 11)])
            .finds(&[Kind::NonmonotonicPoll]);
        scenario().poll(2, &[(1, 11), (0, 10)]).finds(&[Kind::NonmonotonicPoll]);
    }

    #[test]
    fn a_seek_may_repeat_or_skip_records() {
        let scenario = Scenario::default().ok(1, 10, 0).ok(1, 11, 1).ok(1, 12, 2);
        let scenario = scenario.assign(2, 0).poll(2, &[(0, 10), (1, 11)]).assign(2, 0);
        scenario.poll(2, &[(0, 10)]).assign(2, 2).poll(2, &[(2, 12)]).is_clean();
    }
}
