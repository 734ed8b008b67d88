//! S19, verified transactions (KIP-890): a transactional batch is only in partitions that the
//! coordinator had added to the open transaction before.

use tidemark_protocol::{TopicPartition, batch::BatchHeader};

use super::{Verdict, require, scan::Coordinated};

pub(super) fn check(
    coordinated: &Coordinated,
    partition: TopicPartition,
    header: &BatchHeader,
) -> Verdict {
    let epoch = (header.producer_id, header.producer_epoch);
    require(coordinated.joined.contains(&(epoch, partition)), "S19", || {
        format!(
            "{partition}: {epoch:?} has written at {} without its coordinator's knowledge",
            header.base_offset
        )
    })
}
