//! Trims that overlap with commits of the manifest, and with the first offload.

use tidemark_protocol::Offset;
use tidemark_tiering::deletions::{Deletion, Deletions};

use crate::{Violation, visit_all};

const LOG_END: Offset = 3;

/// Whether the leader may ask for a floor.
type Rule = fn(&mut World) -> bool;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct World {
    deletions: Deletions,
    log_start: Offset,
    /// A trim that is applied, and has not chosen whether it waits.
    applied: Option<Offset>,
    /// A trim that waits for the manifest.
    for_manifest: Option<Offset>,
    acknowledged: Offset,
    /// The start of a manifest that is being written.
    committing: Option<Offset>,
    manifest_start: Offset,
    is_floor_requested: bool,
    is_remote: bool,
}

impl World {
    fn delete(&mut self, is_trim: bool) {
        self.log_start = LOG_END.min(self.log_start + 1);
        let deletion = Deletion { start: self.log_start, at_ms: 0, is_trim };
        self.deletions.note(deletion, self.manifest_start);
    }

    fn choose_record(&mut self) {
        let Some(start) = self.applied.take() else { return };
        if self.deletions.needs_manifest(self.is_remote) {
            self.deletions.await_manifest(start);
            self.for_manifest = Some(start);
        } else {
            self.acknowledged = self.acknowledged.max(start);
        }
    }

    fn commit(&mut self) {
        if let Some(start) = self.committing.take() {
            self.manifest_start = start;
            self.deletions.committed(start);
        } else {
            let last = self.deletions.pending().last();
            self.committing = Some(last.map_or(self.manifest_start, |it| it.start));
        }
    }

    fn successors(&self, rule: Rule) -> Vec<Self> {
        let steps: [&dyn Fn(&mut Self); 9] = [
            &|it| it.delete(false),
            &|it| {
                it.delete(true);
                it.applied = Some(it.log_start);
            },
            // It is repeated, or retention was first.
            &|it| it.applied = Some(it.log_start),
            &Self::choose_record,
            &Self::commit,
            &|it| it.deletions.confirm(Some(it.manifest_start)),
            &|it| {
                let start = it.for_manifest.take_if(|start| it.deletions.is_confirmed(*start));
                it.acknowledged = it.acknowledged.max(start.unwrap_or(0));
            },
            &|it| it.is_floor_requested |= rule(it),
            &|it| it.is_remote |= it.is_floor_requested,
        ];
        let after = |step: &dyn Fn(&mut Self)| {
            let mut next = self.clone();
            step(&mut next);
            next
        };
        steps.map(after).into()
    }

    fn check(&self) -> Result<(), Violation> {
        if self.is_remote && self.acknowledged > self.manifest_start {
            Err(Violation::DeletedRecordReturns)
        } else {
            Ok(())
        }
    }
}

fn explore(rule: Rule) -> Result<usize, (Violation, Box<World>)> {
    visit_all(World::default(), |it| it.successors(rule), World::check)
}

#[test]
fn the_manifest_of_offloaded_records_has_every_acknowledged_trim() {
    let states = explore(|it| it.deletions.prepare_offload()).unwrap();
    assert!(states > 10_000, "only {states} states");
}

#[test]
fn an_offload_that_only_waits_for_earlier_trims_brings_a_later_one_back() {
    let outcome = explore(|it| it.deletions.pending().is_empty());
    assert_eq!(outcome.unwrap_err().0, Violation::DeletedRecordReturns);
}
