//! Commits the leaders that [comparisons of logs](crate::election) have chosen.

use std::collections::BTreeSet;

use tidemark_protocol::Failure;

use super::{Changes, change::Change, check_request_partitions};
use crate::{election::ElectCompared, image::Image, record::Record};

pub(crate) fn decide(image: &Image, command: &ElectCompared) -> Result<Vec<Record>, Failure> {
    check_request_partitions(command.elections.len())?;
    let (mut seen, mut changes) = (BTreeSet::new(), Changes::default());
    for choice in &command.elections {
        let id = choice.partition;
        if choice.applies_to(image) && seen.insert(id) {
            let (topic, partition) = image.require_partition(id)?;
            let change = Change::of(image, &topic.config, partition);
            let elected = change.elect_compared(choice.leader, choice.is_unclean);
            changes.add(id.topic_id, id.partition, elected.force().build());
        }
    }
    Ok(changes.into_records().collect())
}
