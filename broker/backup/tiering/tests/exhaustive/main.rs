//! Visits every state of small models that make their decisions with this crate. Each model also shows that
//! a simpler rule fails.

#![expect(clippy::disallowed_types, reason = "the set of visited states is never iterated")]

mod starts;
mod tombstones;
mod trims;

use std::{collections::HashSet, hash::Hash};

#[derive(Debug, PartialEq, Eq)]
enum Violation {
    LiveRecordLost,
    DeletedRecordReturns,
    OperatorNeeded,
}

/// Returns the number of states, or the first violation with its state.
fn visit_all<W: Clone + Eq + Hash>(
    first: W,
    successors: impl Fn(&W) -> Vec<W>,
    check: impl Fn(&W) -> Result<(), Violation>,
) -> Result<usize, (Violation, Box<W>)> {
    let (mut seen, mut open) = (HashSet::from([first.clone()]), vec![first]);
    while let Some(world) = open.pop() {
        check(&world).map_err(|violation| (violation, Box::new(world.clone())))?;
        open.extend(successors(&world).into_iter().filter(|next| seen.insert(next.clone())));
    }
    Ok(seen.len())
}
