//! Invented values: a value was read that no producer sent, or sent to another partition.

use super::{Findings, Kind, index::Index};

pub(super) fn find(index: &Index<'_>, findings: &mut Findings) {
    for (op, _, poll) in index.polls() {
        for (partition, reads) in &poll.records {
            for read in reads {
                let sent_to = index.writer(read.value).map(|(_, _, send)| &send.partition);
                if sent_to != Some(partition) {
                    findings.add(Kind::InventedValue, || {
                        let to = sent_to.map_or("nowhere".to_owned(), ToString::to_string);
                        let (value, offset) = (read.value, read.offset);
                        format!(
                            "{partition} at {offset}: operation {op} read {value}, sent to {to}"
                        )
                    });
                }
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
    fn a_value_that_was_never_sent_is_reported() {
        Scenario::default().ok(1, 10, 0).poll(2, &[(0, 10), (1, 99)]).finds(&[Kind::InventedValue]);
    }

    #[test]
    fn a_value_in_the_wrong_partition_is_reported() {
        let send = Send::durable(Partition::new("t", 1), 10, Retries::Never);
        let scenario = Scenario::default().did(1, Action::Send(send), Outcome::Info);
        scenario.poll(2, &[(0, 10)]).finds(&[Kind::InventedValue]);
    }

    #[test]
    fn a_value_may_be_read_before_it_is_acknowledged() {
        let mut scenario = Scenario::default();
        let op = scenario.history.invoke(1, 1, Action::Send(sent(10)));
        let mut scenario = scenario.poll(2, &[(0, 10)]);
        scenario.history.acknowledge(op, 1_000, 0, 1);
        scenario.is_clean();
    }
}
