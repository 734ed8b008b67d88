//! S25, for the part of a batch that its CRC does not cover: each record delivered to a consumer
//! has the leader epoch with which it was committed at that offset. Consumers check the CRC
//! themselves.

use std::collections::BTreeMap;

use super::{Ghost, Verdict, require};
use crate::{
    history::{Action, History},
    sim::client::named,
};

/// `history` must not have polls of partitions that are beyond their promise.
pub fn check(ghost: &Ghost, history: &History) -> Verdict {
    let truths: BTreeMap<_, _> = ghost.truths.iter().map(|(id, it)| (named(*id), it)).collect();
    for operation in &history.operations {
        let Action::Poll(poll) = &operation.action else { continue };
        for (partition, reads) in &poll.records {
            for read in reads {
                let committed = truths.get(partition).and_then(|truth| truth.mark(read.offset));
                require(committed.is_none_or(|mark| mark.epoch == read.epoch), "S25", || {
                    format!(
                        "{partition}: a consumer received {read:?}; {committed:?} was committed"
                    )
                })?;
            }
        }
    }
    Ok(())
}
