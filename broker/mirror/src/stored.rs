//! The topics on the source's disks, which include those that its metadata hides.

use std::{collections::BTreeMap, time::Duration};

use tidemark_controller::names::quote;
use tidemark_mirror_core::{
    kafka::DescribeLogDirs,
    rights::Right,
    verdict::{Finding, Kind},
};
use tidemark_protocol::{PartitionIndex, messages::MirrorConfig};
use tokio::time::timeout;

use crate::{client::Client, some_of, topics};

/// How long the sizes are waited for. Some hosted services never respond.
const SIZES_TIMEOUT: Duration = Duration::from_secs(5);
/// Only the metadata marks these as internal.
const KAFKA_INTERNAL: &[&str] = &[
    "__consumer_offsets",
    "__transaction_state",
    "__share_group_state",
    "__cluster_metadata",
    "__remote_log_metadata",
];

/// The size of the largest replica of each partition, by topic.
type Sizes = BTreeMap<String, BTreeMap<PartitionIndex, u64>>;

pub(super) async fn sizes(client: &mut Client) -> Result<Sizes, String> {
    let mut sizes = Sizes::new();
    for broker in client.brokers() {
        let described = timeout(SIZES_TIMEOUT, client.call(broker, DescribeLogDirs)).await;
        let late = |_| format!("broker {broker} has not responded to DescribeLogDirs");
        for (topic, partitions) in described.map_err(late)?? {
            let known = sizes.entry(topic).or_default();
            for (partition, bytes) in partitions {
                known.entry(partition).and_modify(|it| *it = bytes.max(*it)).or_insert(bytes);
            }
        }
    }
    Ok(sizes)
}

/// A warning about the selected topics that the source's user may not describe.
pub(super) fn hidden(client: &mut Client, config: &MirrorConfig, sizes: &Sizes) -> Option<Finding> {
    let is_hidden = |name: &&String| {
        !client.cluster.topics.contains_key(name.as_str())
            && !KAFKA_INTERNAL.contains(&name.as_str())
            && topics::is_selected(config, name)
    };
    let names: Vec<_> = sizes.keys().filter(is_hidden).collect();
    for name in &names {
        client.missing_rights.add(Right::ReadTopic, name);
        client.missing_rights.add(Right::DescribeTopicConfigs, name);
    }
    (!names.is_empty()).then(|| {
        Kind::Caveat.of_mirror(format!(
            "{}: the source's user may not describe it, so it is not copied; grant the ACLs `Read` \
             and `DescribeConfigs` there, or exclude it",
            some_of(names.iter().map(|name| quote(name)))
        ))
    })
}
