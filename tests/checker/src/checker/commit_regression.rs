//! Commit regressions: a group's committed offset is not the latest one committed.
//!
//! A fetched offset must come from a commit that was not definitely superseded by a later
//! acknowledged commit. Commits with an unknown outcome may take effect at any time after they were
//! sent.

use std::{collections::BTreeMap, sync::Arc};

use tidemark_protocol::Offset;

use super::{Findings, Kind, index::Index};
use crate::history::{Action, OpId, Operation, Outcome, Partition};

/// The offset commits and offset fetches of one group and partition.
#[derive(Default)]
struct Register<'a> {
    commits: Vec<(&'a Operation, Offset)>,
    fetches: Vec<(OpId, &'a Operation, Option<Offset>)>,
}

pub(super) fn find(index: &Index<'_>, findings: &mut Findings) {
    let mut registers: BTreeMap<(&Arc<str>, &Partition), Register<'_>> = BTreeMap::new();
    for (op, operation) in index.history.operations.iter().enumerate() {
        match &operation.action {
            Action::CommitOffset { group, partition, offset }
                if operation.outcome != Outcome::Fail =>
            {
                registers.entry((group, partition)).or_default().commits.push((operation, *offset));
            }
            Action::FetchOffset { group, partition, offset }
                if operation.outcome == Outcome::Ok =>
            {
                let register = registers.entry((group, partition)).or_default();
                register.fetches.push((op, operation, *offset));
            }
            _ => {}
        }
    }
    for ((group, partition), register) in registers {
        for (op, operation, result) in &register.fetches {
            if !register.allows(operation, *result) {
                findings.add(Kind::CommitRegression, || {
                    format!("group {group}, {partition}: operation {op} was told {result:?}")
                });
            }
        }
    }
}

impl Register<'_> {
    fn allows(&self, asked: &Operation, result: Option<Offset>) -> bool {
        // Find the latest start of a commit that had certainly completed. Commits that ended before
        // that start were superseded.
        let over = self.commits.iter().filter(|(commit, _)| {
            commit.outcome == Outcome::Ok
                && commit.completed_ns.is_some_and(|at| at < asked.invoked_ns)
        });
        let replaced_before = over.map(|(commit, _)| commit.invoked_ns).max();
        let Some(result) = result else { return replaced_before.is_none() };
        self.commits.iter().any(|(commit, offset)| {
            let ended_ns = commit.completed_ns.filter(|_| commit.outcome == Outcome::Ok);
            let replaced = ended_ns.zip(replaced_before).is_some_and(|(end, begin)| end < begin);
            let begun = asked.completed_ns.is_none_or(|at| commit.invoked_ns < at);
            *offset == result && begun && !replaced
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        checker::{Kind, scenario::*},
        history::{Action, Outcome},
    };

    fn commit(offset: u64) -> Action {
        Action::CommitOffset { group: "g".into(), partition: partition(), offset }
    }

    fn fetch(offset: Option<u64>) -> Action {
        Action::FetchOffset { group: "g".into(), partition: partition(), offset }
    }

    fn after(last: Outcome, result: Option<u64>) -> Scenario {
        let scenario = Scenario::default().did(1, commit(5), Outcome::Ok).did(1, commit(9), last);
        scenario.did(2, fetch(result), Outcome::Ok)
    }

    #[test]
    fn a_lost_acknowledged_commit_is_a_regression() {
        after(Outcome::Ok, Some(5)).finds(&[Kind::CommitRegression]);
        after(Outcome::Ok, None).finds(&[Kind::CommitRegression]);
    }

    #[test]
    fn a_fetched_offset_that_was_never_committed_is_a_regression() {
        after(Outcome::Ok, Some(6)).finds(&[Kind::CommitRegression]);
        after(Outcome::Fail, Some(9)).finds(&[Kind::CommitRegression]);
    }

    #[test]
    fn a_commit_with_an_unknown_outcome_may_or_may_not_take_effect() {
        after(Outcome::Ok, Some(9)).is_clean();
        after(Outcome::Info, Some(9)).is_clean();
        after(Outcome::Info, Some(5)).is_clean();
    }

    #[test]
    fn committing_a_lower_offset_is_not_a_regression() {
        let scenario =
            Scenario::default().did(1, commit(9), Outcome::Ok).did(1, commit(5), Outcome::Ok);
        scenario.did(2, fetch(Some(5)), Outcome::Ok).is_clean();
    }
}
