//! Completes the [moves](crate::moves) whose remaining replicas have been verified.

use std::collections::BTreeSet;

use tidemark_protocol::Failure;

use super::{Changes, change::Change, check_request_partitions};
use crate::{image::Image, moves::CompleteMoves, record::Record};

pub(crate) fn decide(image: &Image, command: &CompleteMoves) -> Result<Vec<Record>, Failure> {
    check_request_partitions(command.moves.len())?;
    let (mut seen, mut changes) = (BTreeSet::new(), Changes::default());
    for reduction in &command.moves {
        let id = reduction.partition;
        if reduction.applies_to(image) && seen.insert(id) {
            let (topic, partition) = image.require_partition(id)?;
            let change = Change::of(image, &topic.config, partition).verified();
            changes.add(id.topic_id, id.partition, change.build());
        }
    }
    Ok(changes.into_records().collect())
}
