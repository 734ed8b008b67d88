//! The exemption of B15 for bug M13: a leader dates its manifests by its last heartbeat that found it
//! unfenced, although it may have been replaced by then.

use tidemark_protocol::{LeaderEpoch, TopicPartition};

use crate::oracle::Model;

/// Whether the leader of `epoch` has been replaced, and a controller may have told it since that it is not
/// fenced: because that was true, or because its own node had been the active controller.
pub(super) fn may_date_late(model: &Model, id: TopicPartition, epoch: LeaderEpoch) -> bool {
    let images = &model.metadata.images;
    let last_of_epoch = images.iter().rev().find_map(|(index, image)| {
        let partition = image.partition(id).filter(|it| it.leader_epoch == epoch)?;
        Some((*index, partition.leader?))
    });
    let Some((index, leader)) = last_of_epoch else { return false };
    // The entry with this index, if there is one, has ended the epoch.
    let Some(term) = model.metadata.term(index) else { return false };
    let mut later = images.range(index + 1..).filter_map(|(_, image)| image.broker(leader));
    later.any(|broker| !broker.fenced) || model.raft.leader_before(term) == Some(leader)
}
