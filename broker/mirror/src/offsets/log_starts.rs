//! Raises copied offsets to the log start during a promotion.
//!
//! A copy follows a trim at once, and the commit before it seconds later. A consumer whose offset is below
//! the log start is reset, by default to the end, and would skip every record in between.
//!
//! Invariant: offsets are raised after the barrier, when no trim begins any more, and before clients may write.

use std::{collections::BTreeMap, sync::atomic::Ordering, time::Duration};

use tidemark_controller::names::quote;
use tidemark_mirror_core::verdict::{Finding, Kind};
use tidemark_protocol::{
    ErrorCode, Failure, LeaderEpoch, Offset, TopicId, TopicPartition,
    messages::{CopyProgress, MirrorOffsetsRequest, OffsetToCommit},
};
use tokio::time::timeout;

use super::{listing, send};
use crate::{Mirrors, first_of};

/// How long a forced promotion waits for the names of the groups.
const LISTING_TIMEOUT: Duration = Duration::from_secs(3);
const NAMED_MAX: usize = 50;

type Starts = BTreeMap<TopicPartition, Offset>;

/// The log starts of the chosen topics that an offset can be below.
pub(crate) fn of(
    progress: &BTreeMap<TopicPartition, CopyProgress>,
    is_chosen: impl Fn(TopicId) -> bool,
) -> Starts {
    let starts = progress.iter().filter_map(|(id, it)| Some((*id, it.log_start?)));
    starts.filter(|(id, start)| *start > 0 && is_chosen(id.topic_id)).collect()
}

/// Names the groups that a promotion would move.
pub(crate) async fn inspect(mirrors: &Mirrors, name: &str, starts: &Starts) -> Option<Finding> {
    let text = match timeout(LISTING_TIMEOUT, listing::below(mirrors, name, starts)).await {
        Ok(Ok(offsets)) if offsets.is_empty() => return None,
        Ok(Ok(offsets)) => format!(
            "these groups have offsets below the log start, which the promotion raises to it: {}",
            first_of(NAMED_MAX, offsets.keys().map(|group| quote(group)))
        ),
        Ok(Err(_)) | Err(_) => {
            "not all coordinators have told whether groups are below the log start; \
                                compare `tidemark group lag` with it before you start the consumers"
                .to_owned()
        }
    };
    Some(Kind::Caveat.of_mirror(text))
}

pub(crate) async fn raise(
    mirrors: &Mirrors,
    name: &str,
    epoch: LeaderEpoch,
    starts: &Starts,
) -> Result<(), Failure> {
    let offsets = match listing::below(mirrors, name, starts).await {
        // A promotion must not wait for the end of a rolling upgrade.
        Err(failure) if failure.code == ErrorCode::UnsupportedApi => return Ok(()),
        offsets => offsets?,
    };
    let at_start = |partition| {
        let offset = *starts.get(&partition)?;
        Some(OffsetToCommit { partition, offset, leader_epoch: None, metadata: String::new() })
    };
    let commits = offsets
        .into_iter()
        .map(|(group, ids)| (group, ids.into_iter().filter_map(at_start).collect()));
    let sequence = (epoch, mirrors.readings.fetch_add(1, Ordering::Relaxed));
    let index = mirrors.node.image().metadata_index();
    let mut empty = MirrorOffsetsRequest::new(name.to_owned(), sequence, index, Vec::new());
    empty.is_promoting = true;
    send(mirrors, &empty, commits.collect(), Vec::new()).await.map(drop)
}
