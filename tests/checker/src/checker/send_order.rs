//! Out-of-order sends: a process's values appear in a different order than it sent them, or a value
//! appears after one that was sent only after its acknowledgement.
//!
//! Acknowledged values are checked at their acknowledged offset. Unacknowledged values without a
//! sequence number may arrive late, because the broker may still read bytes from an abandoned
//! connection.

use std::collections::BTreeMap;

use tidemark_protocol::Offset;

use super::{Findings, Kind, index::Index};
use crate::history::{OpId, Operation, Outcome, Partition, ProcessId, Retries, Send};

/// A send with a known offset.
struct Landed {
    op: OpId,
    process: ProcessId,
    invoked_ns: u64,
    /// Set only if the send was acknowledged.
    completed_ns: Option<u64>,
    first: Offset,
    last: Offset,
    /// Whether later sends must come after it.
    ordered: bool,
}

pub(super) fn find(index: &Index<'_>, findings: &mut Findings) {
    let mut by_partition: BTreeMap<&Partition, Vec<Landed>> = BTreeMap::new();
    for (op, operation, send) in index.sends() {
        if let Some(landed) = landed(index, op, operation, send) {
            by_partition.entry(&send.partition).or_default().push(landed);
        }
    }
    for (partition, landed) in by_partition {
        within_processes(partition, &landed, findings);
        across_processes(partition, &landed, findings);
    }
}

fn landed(index: &Index<'_>, op: OpId, operation: &Operation, send: &Send) -> Option<Landed> {
    let acknowledged = operation.outcome == Outcome::Ok;
    if acknowledged && !send.survives || operation.outcome == Outcome::Fail {
        return None;
    }
    let first = index.base_of(send)?;
    Some(Landed {
        op,
        process: operation.process,
        invoked_ns: operation.invoked_ns,
        completed_ns: operation.completed_ns.filter(|_| acknowledged),
        first,
        last: first + (send.values.len() as u64).saturating_sub(1),
        ordered: acknowledged || send.retries == Retries::Idempotent,
    })
}

/// Checks that each process's values are in the order in which it sent them, even if the sends
/// overlapped.
fn within_processes(partition: &Partition, landed: &[Landed], findings: &mut Findings) {
    let mut furthest: BTreeMap<ProcessId, &Landed> = BTreeMap::new();
    for send in landed {
        let before = furthest.get(&send.process).copied();
        if let Some(before) = before.filter(|before| before.last >= send.first) {
            report(partition, before, send, findings);
        }
        if send.ordered && before.is_none_or(|before| before.last < send.last) {
            furthest.insert(send.process, send);
        }
    }
}

/// Checks the order of sends that did not overlap in time, across all processes.
fn across_processes(partition: &Partition, landed: &[Landed], findings: &mut Findings) {
    let mut acknowledged: Vec<_> =
        landed.iter().filter_map(|send| Some((send.completed_ns?, send))).collect();
    acknowledged.sort_by_key(|(completed_ns, _)| *completed_ns);
    let mut by_invocation: Vec<_> = landed.iter().collect();
    by_invocation.sort_by_key(|send| send.invoked_ns);
    let mut over = acknowledged.into_iter().peekable();
    let mut furthest: Option<&Landed> = None;
    for send in by_invocation {
        while let Some((_, done)) =
            over.next_if(|(completed_ns, _)| *completed_ns < send.invoked_ns)
        {
            if furthest.is_none_or(|furthest| furthest.last < done.last) {
                furthest = Some(done);
            }
        }
        if let Some(before) =
            furthest.filter(|before| before.last >= send.first && before.process != send.process)
        {
            report(partition, before, send, findings);
        }
    }
}

fn report(partition: &Partition, before: &Landed, after: &Landed, findings: &mut Findings) {
    findings.add(Kind::NonmonotonicSend, || {
        format!(
            "{partition}: operation {} of process {} landed at {}, operation {} of process {}, later, at {}",
            before.op, before.process, before.last, after.op, after.process, after.first,
        )
    });
}

#[cfg(test)]
mod tests {
    use crate::{
        checker::{Kind, scenario::*},
        history::{Action, Outcome, Retries, Send},
    };

    #[test]
    fn reordered_sends_of_one_process_are_reported() {
        Scenario::default().ok(1, 10, 1).ok(1, 11, 0).finds(&[Kind::NonmonotonicSend]);
    }

    #[test]
    fn sends_that_overlap_are_ordered_too_if_one_process_sent_them() {
        let mut scenario = Scenario::default();
        let ops =
            [10, 11].map(|value| scenario.history.invoke(1, value, Action::Send(sent(value))));
        scenario.history.acknowledge(ops[0], 20, 1, 1);
        scenario.history.acknowledge(ops[1], 20, 0, 1);
        scenario.finds(&[Kind::NonmonotonicSend]);
    }

    #[test]
    fn sends_of_two_processes_are_ordered_only_if_they_do_not_overlap() {
        let mut scenario = Scenario::default();
        let ops = [10, 11].map(|value| {
            let process = u32::try_from(value).unwrap();
            scenario.history.invoke(process, value, Action::Send(sent(value)))
        });
        scenario.history.acknowledge(ops[0], 20, 1, 1);
        scenario.history.acknowledge(ops[1], 20, 0, 1);
        scenario.is_clean();
        Scenario::default().ok(1, 10, 1).ok(2, 11, 0).finds(&[Kind::NonmonotonicSend]);
    }

    #[test]
    fn an_unacknowledged_send_may_be_written_late_unless_it_is_idempotent() {
        let scenario = |retries| {
            let late = Send { retries, ..sent(10) };
            let scenario = Scenario::default().did(1, Action::Send(late), Outcome::Info);
            scenario.ok(1, 11, 0).poll(2, &[(0, 11), (1, 10)])
        };
        scenario(Retries::Never).is_clean();
        scenario(Retries::Idempotent).finds(&[Kind::NonmonotonicSend]);
    }

    #[test]
    fn an_unacknowledged_send_may_not_precede_an_earlier_acknowledged_one() {
        let scenario = Scenario::default().ok(1, 10, 1).info(1, 11);
        scenario.poll(2, &[(0, 11), (1, 10)]).finds(&[Kind::NonmonotonicSend]);
    }
}
