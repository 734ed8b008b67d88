//! Says why partitions have no leader.

use std::time::Duration;

use tidemark_protocol::messages::{ElectionPlan, MetadataResponse};

use crate::{
    admin::Admin,
    placement::{self, Partition},
};

/// Time limit for the comparison of logs.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Most partitions whose logs are compared.
const COMPARED_MAX: usize = 50;
/// Most reasons that are listed.
const REASONS_MAX: usize = 3;

/// The different reasons, each with one partition. They add to the problem that lists the partitions.
pub(super) async fn reasons(admin: &Admin, metadata: &MetadataResponse) -> Vec<String> {
    let mut offline = placement::partitions(&metadata.topics);
    offline.retain(Partition::is_leaderless);
    offline.truncate(COMPARED_MAX);
    let ids: Vec<_> = offline.iter().map(Partition::id).collect();
    let plans = admin.begin_step(TIMEOUT).plan_elections(&ids).await.unwrap_or_default();
    let mut reasons: Vec<(&Partition, String)> = Vec::new();
    for (partition, plan) in offline.iter().zip(plans) {
        if let Ok(ElectionPlan { clean: Err(failure), .. }) = plan
            && reasons.len() < REASONS_MAX
            && reasons.iter().all(|(_, known)| *known != failure.message)
        {
            reasons.push((partition, failure.message));
        }
    }
    let describe = |(partition, reason)| {
        format!(
            "no leader can be elected for {partition}: {reason}; start the missing brokers, or see \
             `tidemark partition elect {partition} --unclean --dry-run`"
        )
    };
    reasons.into_iter().map(describe).collect()
}
