//! Notes on partitions that survive fewer failures than the cluster's brokers and racks would allow.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_protocol::{
    is_internal_topic,
    messages::{BrokerMetadata, PagedMetadataRequest},
};

use crate::{
    placement::{self, Partition},
    quantity,
};

/// With fewer replicas, the loss of a broker stops writes or leaves them on one disk.
const REPLICAS_MIN: usize = 3;

pub(super) fn notes(brokers: &[BrokerMetadata], partitions: &[Partition]) -> Vec<String> {
    let open = || brokers.iter().filter(|broker| !broker.fenced && !broker.draining);
    let has_enough_brokers = open().count() >= REPLICAS_MIN;
    // An internal topic with too few replicas is a problem, not a note.
    let lacks_replica = |it: &&Partition| {
        let topic = it.topic.trim_start_matches(PagedMetadataRequest::HIDDEN_PREFIX);
        has_enough_brokers && it.target().len() < REPLICAS_MIN && !is_internal_topic(topic)
    };
    let rack_of: BTreeMap<_, _> = brokers.iter().map(|it| (it.id, &it.rack)).collect();
    let open_racks: BTreeSet<_> = open().map(|broker| &broker.rack).collect();
    let lacks_rack = |it: &&Partition| {
        let replicas = it.target();
        let racks: BTreeSet<_> =
            replicas.iter().filter_map(|id| rack_of.get(id).copied()).collect();
        racks.len() < replicas.len() && !open_racks.is_subset(&racks)
    };
    let replicas = note(
        partitions.iter().filter(lacks_replica),
        &format!("with fewer than {REPLICAS_MIN} replicas"),
        &format!("`tidemark partition move TOPIC --replication-factor {REPLICAS_MIN}` adds them"),
    );
    let racks = note(
        partitions.iter().filter(lacks_rack),
        "in fewer racks than possible",
        "`tidemark partition balance` spreads the replicas",
    );
    replicas.into_iter().chain(racks).collect()
}

fn note<'a>(found: impl Iterator<Item = &'a Partition>, state: &str, cure: &str) -> Option<String> {
    let found: Vec<_> = found.collect();
    let counted = quantity::counted(found.len() as u64, "partition");
    (!found.is_empty()).then(|| format!("{counted} {state}: {}; {cure}", placement::named(&found)))
}
