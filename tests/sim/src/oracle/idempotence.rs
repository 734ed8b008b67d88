//! S16, idempotence: in each partition, the committed sequence numbers of a producer epoch have no
//! gaps or duplicates, and acknowledged batches are at the offsets given in their responses.
//!
//! An unknown producer may start at any sequence number. With acks=1, its earlier batches may be
//! lost with the leader; with acks=all they must exist, which is checked at acknowledgement time. A
//! producer is also unknown to a replica that was added after retention deleted all of its batches.

use tidemark_protocol::{TopicPartition, batch::BatchHeader};

use super::{
    Verdict, require,
    scan::{Committed, Scan},
};
use crate::sim::client::Written;

pub(super) fn check(
    committed: &Committed,
    partition: TopicPartition,
    header: &BatchHeader,
) -> Verdict {
    let known = if header.is_transactional() {
        committed.known(header.producer_id)
    } else {
        committed.known_idempotent(header.producer_id)
    };
    let next = known.map_or(header.base_sequence, |producer| {
        let same_epoch = producer.epoch == header.producer_epoch;
        producer.next_sequence.filter(|_| same_epoch).unwrap_or(0)
    });
    require(header.base_sequence == next, "S16", || {
        format!(
            "{partition}: producer {} in epoch {} has sequence {} at {}, but {next} was expected",
            header.producer_id, header.producer_epoch, header.base_sequence, header.base_offset
        )
    })
}

pub(super) fn check_acknowledged(scan: &Scan, written: &Written) -> Verdict {
    let Written { partition, number, offset } = *written;
    let epoch = (number.producer.producer_id, number.producer.epoch);
    let committed = scan.partitions.get(&partition);
    let at = committed.and_then(|it| it.numbers.get(&(epoch, number.sequence)));
    require(at == Some(&offset), "S16", || {
        format!("{partition}: {number:?} is acknowledged at {offset}; it is committed at {at:?}")
    })?;
    let has_first = |it: &Committed| it.numbers.contains_key(&(epoch, 0));
    require(committed.is_some_and(has_first), "S16", || {
        format!("{partition}: {number:?} has overtaken the first batch of its producer epoch")
    })
}
