//! Asks other subsystems for the causes of problems, and for their advice, as the caller may see them.
//!
//! The problems themselves follow from the metadata and the nodes' reports. So a subsystem that does not
//! respond in time only leaves something unexplained.

use std::{sync::Arc, time::Duration};

use tidemark_health::ElectionObstacle;
use tidemark_node::elections;
use tidemark_protocol::{
    TopicPartition,
    messages::{
        BalancerRequest, DescribeMirrorsRequest, MirrorStatus, Operation, TopicDefaultsRequest,
    },
};
use tidemark_runtime::long_scan::long_scan;
use tidemark_security::access::CLUSTER;
use tokio::time::timeout;

use super::{MirrorHealth, trusted_image};
use crate::{
    Guarded,
    cluster::{balancing::balancer, topic_defaults},
};

/// A little longer than the subsystems wait for one node, so that they can say that it is silent.
const TIMEOUT_MS: u32 = 2_300;
const TIMEOUT: Duration = Duration::from_millis(TIMEOUT_MS as u64);
/// Most partitions whose logs are compared.
const COMPARED_MAX: usize = 50;

/// Compares the logs of partitions without a leader, as an election would.
pub(super) async fn obstacles(broker: &Guarded) -> Vec<ElectionObstacle> {
    let image = trusted_image(broker);
    let leaderless: Vec<_> = long_scan(image.partition_count() as usize, || {
        let all = image.topics().flat_map(|topic| {
            let found = (0..).zip(&topic.partitions).filter(|(_, state)| state.leader.is_none());
            found.map(|(partition, _)| TopicPartition { topic_id: topic.id, partition })
        });
        all.filter(|id| broker.may_see(&image, *id)).take(COMPARED_MAX).collect()
    });
    let plans = timeout(TIMEOUT, elections::plan(broker, &leaderless)).await.unwrap_or_default();
    let obstacles = leaderless.iter().zip(plans).filter_map(|(id, plan)| {
        Some(ElectionObstacle {
            topic: Arc::clone(&image.topic_by_id(id.topic_id)?.name),
            partition: id.partition,
            reason: plan.ok()?.clean.err()?.message,
        })
    });
    obstacles.collect()
}

pub(super) async fn mirrors(broker: &Guarded, mirrors: Arc<dyn MirrorHealth>) -> Vec<MirrorStatus> {
    // The handler would wait for a starting node's metadata.
    if broker.require_current().is_err() {
        return Vec::new();
    }
    let request = DescribeMirrorsRequest::new(TIMEOUT_MS);
    mirrors.describe(broker.clone(), request).await.unwrap_or_default().mirrors
}

/// A balancer that cannot do its work, and `leader_racks` that cannot be honoured.
pub(super) async fn balancing(broker: &Guarded) -> Vec<String> {
    let describing = balancer(broker.clone(), BalancerRequest::default(), true);
    let Ok(Ok(mut balancer)) = timeout(TIMEOUT, describing).await else { return Vec::new() };
    if matches!(balancer.state.as_str(), "paused" | "limited") {
        balancer.warnings.push(format!("the balancer is {}: {}", balancer.state, balancer.detail));
    }
    balancer.warnings
}

/// Why configured defaults are not in effect.
pub(super) async fn topic_defaults(broker: &Guarded) -> Vec<String> {
    // The handler would audit a denial.
    if !broker.may(&broker.image(), Operation::DescribeConfigs, CLUSTER) {
        return Vec::new();
    }
    let describing =
        topic_defaults::topic_defaults(broker.clone(), TopicDefaultsRequest::default());
    describing.await.unwrap_or_default().warnings
}
