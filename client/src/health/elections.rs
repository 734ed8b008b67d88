//! Says why partitions have no leader.

use std::time::Duration;

use tidemark_protocol::{
    BrokerId,
    messages::{ElectionPlan, MetadataResponse},
};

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
    offline.retain(|it| it.is_leaderless() && !it.is_hidden());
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
    let is_serving = |id| metadata.brokers.iter().any(|it| it.id == id && !it.fenced);
    let describe = |(partition, reason): (&Partition, String)| {
        let replicas = partition.metadata.replicas.iter().copied();
        let missing: Vec<_> = replicas.filter(|id| !is_serving(*id)).collect();
        format!(
            "no leader can be elected for {partition}: {reason}; {}see `tidemark partition elect \
             {partition} --unclean --dry-run`",
            bring_back(&missing)
        )
    };
    reasons.into_iter().map(describe).collect()
}

/// The first advice, if replicas are on fenced brokers. Those may be running.
fn bring_back(missing: &[BrokerId]) -> String {
    let ids: Vec<_> = missing.iter().map(ToString::to_string).collect();
    match &ids[..] {
        [] => String::new(),
        [id] => format!("start broker {id} (if it is running, read its log), or "),
        _ => {
            format!("start brokers {} (if they are running, read their logs), or ", ids.join(", "))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_missing_brokers_are_to_be_started() {
        assert_eq!(bring_back(&[]), "");
        assert!(bring_back(&[3]).starts_with("start broker 3 ("));
        assert!(bring_back(&[1, 3]).starts_with("start brokers 1, 3 ("));
    }
}
