//! Finds where a leader epoch ended in the log, so that a consumer of an older leader notices
//! truncation (KIP-320).

use tidemark_controller::Image;
use tidemark_partitions::{shard::Command, view::PartitionView};
use tidemark_protocol::{Failure, LeaderEpoch, TopicPartition, messages::Operation};
use tidemark_storage::EpochEnd;

use crate::Guarded;

/// The end of `epoch`, or of the latest epoch before it. `None`: the log does not reach back that
/// far, or does not know the epoch.
pub async fn offset_for_epoch(
    broker: &Guarded,
    partition: TopicPartition,
    believed: Option<LeaderEpoch>,
    epoch: LeaderEpoch,
) -> Result<Option<EpochEnd>, Failure> {
    let image = broker.image();
    let view = broker.find_partition(&image, Operation::Describe, partition)?;
    view.leader_epoch(believed)?;
    end_for_clients(&image, &view, epoch).await
}

/// A client may bring an epoch of a mirror's source along, and the stored epochs are local. So to
/// clients, every epoch before a promotion ends where that began.
pub async fn end_for_clients(
    image: &Image,
    view: &PartitionView,
    epoch: LeaderEpoch,
) -> Result<Option<EpochEnd>, Failure> {
    let partition = view.id;
    let in_log = |epoch| view.shard.ask(move |reply| Command::EpochEnd { partition, epoch, reply });
    let Some(promoted) = image.promoted_at(partition).filter(|it| epoch < it.epoch) else {
        return in_log(epoch).await;
    };
    // An unclean election may have truncated the log since.
    let kept_to = in_log(promoted.epoch - 1).await?.map_or(promoted.offset, |it| it.end_offset);
    Ok(Some(EpochEnd { epoch, end_offset: promoted.offset.min(kept_to) }))
}
