//! A value and its tombstone, on three replicas that compact independently until the topic is tiered.

use tidemark_protocol::Offset;
use tidemark_tiering::boundary::Parts;

use crate::{Violation, visit_all};

const VALUE: Offset = 0;
const TOMBSTONE: Offset = 2;
const LOG_END: Offset = 4;

/// Where readers change from the bucket to the disk.
type Rule = fn(Parts) -> Option<Offset>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct World {
    /// Whether each replica has dropped both records. The first leads.
    has_compacted: [bool; 3],
    local_start: Offset,
    manifest_end: Offset,
    bucket_has_value: bool,
    bucket_has_tombstone: bool,
}

impl World {
    fn junction(self, rule: Rule) -> Option<Offset> {
        let removals_end = if self.has_compacted[0] { TOMBSTONE + 1 } else { 0 };
        rule(Parts { local_start: self.local_start, removals_end, listed_end: self.manifest_end })
    }

    fn successors(self, rule: Rule) -> Vec<Self> {
        let (mut next, has_both) = (Vec::new(), !self.has_compacted[0]);
        for at in 0..3 {
            let (mut elected, mut compacted) = (self, self);
            elected.has_compacted.swap(0, at);
            compacted.has_compacted[at] |= self.local_start == 0;
            next.extend([elected, compacted]);
        }
        if self.local_start == 0 {
            // The backup of a log that is wholly on the disks can be replaced.
            let (bucket_has_value, bucket_has_tombstone) = (has_both, has_both);
            next.push(Self {
                manifest_end: LOG_END,
                bucket_has_value,
                bucket_has_tombstone,
                ..self
            });
        }
        if self.junction(rule).is_none() {
            return next;
        }
        next.push(Self { local_start: self.manifest_end.min(self.local_start + 1), ..self });
        let lacks_tombstone = !has_both && self.manifest_end <= TOMBSTONE;
        if self.local_start > 0 || !lacks_tombstone {
            next.push(Self {
                manifest_end: LOG_END.min(self.manifest_end + 1),
                bucket_has_value: self.bucket_has_value || has_both && self.manifest_end == VALUE,
                bucket_has_tombstone: self.bucket_has_tombstone
                    || has_both && self.manifest_end == TOMBSTONE,
                ..self
            });
        }
        next
    }

    /// Checks what a consumer gets from the log start, and what a restore gives.
    fn check(self, rule: Rule) -> Result<(), Violation> {
        let junction = if self.local_start == 0 { Some(0) } else { self.junction(rule) };
        let is_read = |offset, is_in_bucket| {
            junction
                .is_some_and(|at| if offset < at { is_in_bucket } else { !self.has_compacted[0] })
        };
        let is_served =
            is_read(VALUE, self.bucket_has_value) && !is_read(TOMBSTONE, self.bucket_has_tombstone);
        let is_restored =
            self.bucket_has_value && self.manifest_end > TOMBSTONE && !self.bucket_has_tombstone;
        if is_served || is_restored { Err(Violation::DeletedRecordReturns) } else { Ok(()) }
    }
}

fn explore(rule: Rule) -> Result<usize, (Violation, Box<World>)> {
    visit_all(World::default(), |it| it.successors(rule), |it| it.check(rule))
}

#[test]
fn no_deleted_key_returns_from_any_leader() {
    let states = explore(Parts::junction).unwrap();
    assert!(states > 100, "only {states} states");
}

#[test]
fn reading_the_disk_from_the_local_start_brings_a_deleted_key_back() {
    let rules: [Rule; 2] = [|it| Some(it.local_start), |it| it.junction().map(|_| it.local_start)];
    for rule in rules {
        assert_eq!(explore(rule).unwrap_err().0, Violation::DeletedRecordReturns);
    }
}
