//! Duplicates: a value is at more than one offset. Producers that retry without idempotence must
//! expect that.

use std::collections::HashMap;

use super::{Findings, Kind, index::Index};
use crate::history::Retries;

pub(super) fn find(index: &Index<'_>, findings: &mut Findings) {
    // This map is never iterated, so its order cannot affect the result.
    let mut places = HashMap::new();
    for (partition, versions) in &index.partitions {
        for observation in &versions.observations {
            let (value, offset) = (observation.read.value, observation.read.offset);
            let first = *places.entry(value).or_insert((partition, offset));
            let may_repeat = index
                .writer(value)
                .is_some_and(|(_, _, send)| send.retries == Retries::NonIdempotent);
            if first != (partition, offset) && !may_repeat {
                findings.add(Kind::Duplicate, || {
                    format!("{value} at {partition} {offset} and at {} {}", first.0, first.1)
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        checker::{Kind, scenario::*},
        history::{Retries, Send},
    };

    #[test]
    fn a_value_was_read_at_two_offsets() {
        let scenario = Scenario::default().info(1, 10).ok(1, 11, 1);
        scenario.poll(2, &[(0, 10), (1, 11), (2, 10)]).finds(&[Kind::Duplicate]);
    }

    #[test]
    fn a_value_was_read_elsewhere_than_acknowledged() {
        let scenario = Scenario::default().ok(1, 10, 0);
        scenario.poll(2, &[(1, 10)]).finds(&[Kind::Duplicate]);
    }

    #[test]
    fn two_reads_of_one_record_are_not_a_duplicate() {
        Scenario::default().ok(1, 10, 0).poll(2, &[(0, 10)]).poll(3, &[(0, 10)]).is_clean();
    }

    #[test]
    fn a_retry_without_idempotence_may_write_twice() {
        let blind = Send { retries: Retries::NonIdempotent, ..sent(10) };
        let scenario = Scenario::default().acknowledged(1, blind, 1);
        scenario.poll(2, &[(0, 10), (1, 10)]).is_clean();
    }
}
