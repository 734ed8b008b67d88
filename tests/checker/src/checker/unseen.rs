//! Unseen values: a value must exist, but the final read, after all faults had ended, did not find
//! it.
//!
//! If later values were read, the missing one counts as a lost write instead.

use super::{Findings, Kind, index::Index};

pub(super) fn find(index: &Index<'_>, findings: &mut Findings) {
    if index.history.healed_ns.is_none() {
        return;
    }
    for missing in index.missing() {
        let read_max = index.partitions[missing.partition].read_max;
        if missing.offset.is_none_or(|offset| read_max.is_none_or(|max| offset > max)) {
            findings.add(Kind::Unseen, || {
                let at = missing.offset.map_or("somewhere".to_owned(), |at| at.to_string());
                format!(
                    "{} at {at}: {} of operation {}",
                    missing.partition, missing.value, missing.op
                )
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::checker::{Kind, scenario::*};

    #[test]
    fn the_last_acknowledged_values_were_never_read() {
        let scenario = Scenario::default().ok(1, 10, 0).ok(1, 11, 1).healed();
        scenario.poll(2, &[(0, 10)]).finds(&[Kind::Unseen]);
    }

    #[test]
    fn unread_values_are_not_reported_without_a_final_read() {
        Scenario::default().ok(1, 10, 0).ok(1, 11, 1).poll(2, &[(0, 10)]).is_clean();
    }

    #[test]
    fn failed_and_unknown_sends_need_not_be_read() {
        let scenario = Scenario::default().ok(1, 10, 0).fail(1, 11).info(1, 12).healed();
        scenario.poll(2, &[(0, 10)]).is_clean();
    }
}
