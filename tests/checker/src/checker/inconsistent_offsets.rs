//! Inconsistent offsets: acknowledgements or reads show two values for one offset of a partition.
//!
//! A committed record was replaced, which is the worst failure of a log.

use super::{Findings, Kind, index::Index};

pub(super) fn find(index: &Index<'_>, findings: &mut Findings) {
    for (partition, versions) in &index.partitions {
        for same in versions.observations.chunk_by(|a, b| a.read.offset == b.read.offset) {
            let first = same[0];
            if let Some(other) = same.iter().find(|other| other.read.value != first.read.value) {
                findings.add(Kind::InconsistentOffsets, || {
                    let word = |acknowledged| if acknowledged { "acknowledged" } else { "read" };
                    format!(
                        "{partition} at {}: {} {} in operation {}, {} {} in operation {}",
                        first.read.offset,
                        first.read.value,
                        word(first.acknowledged),
                        first.by,
                        other.read.value,
                        word(other.acknowledged),
                        other.by,
                    )
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        checker::{Kind, scenario::*},
        history::{Action, Outcome, Partition, Retries, Send},
    };

    #[test]
    fn two_values_were_read_at_one_offset() {
        let scenario = Scenario::default().info(1, 10).info(1, 11).poll(2, &[(0, 10)]);
        scenario.poll(3, &[(0, 11)]).finds(&[Kind::InconsistentOffsets]);
    }

    #[test]
    fn another_value_was_read_than_was_acknowledged() {
        let scenario = Scenario::default().info(1, 11).ok(1, 10, 0);
        scenario.poll(2, &[(0, 11)]).finds_among_others(Kind::InconsistentOffsets);
    }

    #[test]
    fn equal_offsets_in_different_partitions_do_not_conflict() {
        let mut send = Send::durable(Partition::new("t", 1), 11, Retries::Never);
        send.acknowledged = Some((0, 1));
        let scenario = Scenario::default().ok(1, 10, 0).did(1, Action::Send(send), Outcome::Ok);
        scenario.poll(2, &[(0, 10)]).is_clean();
    }

    #[test]
    fn a_value_without_a_durable_acknowledgement_may_be_replaced() {
        let weak = Send { survives: false, ..sent(10) };
        let scenario = Scenario::default().acknowledged(1, weak, 0).ok(1, 11, 0);
        scenario.poll(2, &[(0, 11)]).is_clean();
    }
}
