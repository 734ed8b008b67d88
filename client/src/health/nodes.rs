//! Advice about nodes that have lost their disks.

use tidemark_protocol::messages::MetadataResponse;

use crate::{
    placement::{self, Partition},
    quantity,
};

/// Partitions whose only replica is on a running broker that cannot lead them.
pub(super) fn lost_only_replicas(metadata: &MetadataResponse) -> Option<String> {
    let is_running = |id| metadata.brokers.iter().any(|it| it.id == id && !it.fenced);
    let is_lost = |it: &&Partition| {
        let has_candidate = !it.metadata.isr.is_empty() || !it.metadata.elr.is_empty();
        let is_alone = matches!(it.metadata.replicas[..], [only] if is_running(only));
        it.is_leaderless() && !has_candidate && is_alone
    };
    let partitions = placement::partitions(&metadata.topics);
    let lost: Vec<_> = partitions.iter().filter(is_lost).collect();
    (!lost.is_empty()).then(|| {
        format!(
            "{} lost the only replica with its data directory: {}; `tidemark partition elect \
             --unclean` continues with the records that the broker has now",
            quantity::counted(lost.len() as u64, "partition"),
            placement::named(&lost)
        )
    })
}
