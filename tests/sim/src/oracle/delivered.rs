//! S25, for the part of a batch that its CRC does not cover: each record delivered to a consumer
//! has the leader epoch with which it was committed at that offset. Consumers check the CRC
//! themselves.

use std::collections::BTreeMap;

use super::{Model, Verdict, require};
use crate::{
    history::{Action, History},
    sim::client::named,
};

/// `history` must not have polls of partitions that are allowed to lose data.
pub fn check(model: &Model, history: &History) -> Verdict {
    let committed_logs: BTreeMap<_, _> =
        model.committed_logs.iter().map(|(id, it)| (named(*id), it)).collect();
    for operation in &history.operations {
        let Action::Poll(poll) = &operation.action else { continue };
        for (partition, reads) in &poll.records {
            for read in reads {
                let committed = committed_logs
                    .get(partition)
                    .and_then(|committed_log| committed_log.mark(read.offset));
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
