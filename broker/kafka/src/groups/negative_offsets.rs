//! Commits of negative offsets in a cluster that may include nodes of an earlier release.
//!
//! The `KafkaJS` admin client resets a group by committing -2 for the log start or -1 for the log
//! end, and later replaces these with real offsets. Earlier releases would misread the stored form
//! as a huge offset.

use tidemark_controller::{Feature, FeatureLevel};
use tidemark_coordinator::groups::{NO_OFFSET, signed_offset};
use tidemark_node::lag::measure_committed;
use tidemark_protocol::messages::{OffsetToCommit, Operation};
use tidemark_service::Guarded;

const NEGATIVE_OFFSETS: Feature = Feature::new(FeatureLevel::V3, "negative committed offsets");
/// Longest wait for the controller to raise the feature level.
const TIMEOUT_MS: u32 = 2_000;
const EARLIEST: u64 = signed_offset::encode(-2);

/// Raises the feature level if the commit has a negative offset. If that is not possible, replaces
/// those offsets by the nearest that every release reads: -2 by the present log start offset, and the
/// others by no offset, which clients read as -1.
pub(crate) async fn make_storable(broker: &Guarded, group: &str, commits: &mut [OffsetToCommit]) {
    let image = broker.image();
    let may_commit = |one: &OffsetToCommit| {
        let topic = image.topic_by_id(one.partition.topic_id);
        topic.is_some_and(|topic| {
            broker.may(&image, Operation::Read, tidemark_service::topic(&topic.name))
        })
    };
    let negative = commits.iter_mut().filter(|one| signed_offset::position(one.offset).is_none());
    let mut negative: Vec<_> = negative.collect();
    if negative.is_empty() {
        return;
    }
    // A commit that is going to be denied must not raise the level.
    let is_allowed = broker.may(&image, Operation::Read, tidemark_service::group(group))
        && negative.iter().any(|one| may_commit(one));
    if is_allowed && broker.require_feature(&NEGATIVE_OFFSETS, TIMEOUT_MS).await.is_ok() {
        return;
    }
    let mut earliest = Vec::new();
    for one in &mut negative {
        if is_allowed && one.offset == EARLIEST {
            earliest.push(one);
        } else {
            one.offset = NO_OFFSET;
        }
    }
    let partitions: Vec<_> = earliest.iter().map(|one| (one.partition, None)).collect();
    let logs = measure_committed(broker, partitions.into_iter()).await;
    for (one, log) in earliest.into_iter().zip(logs) {
        one.offset = log.map_or(0, |log| log.log_start_offset);
    }
}
