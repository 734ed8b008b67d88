//! Notes a balancer that cannot do its work, and `leader_racks` that cannot be honoured.

use std::time::Duration;

use tidemark_protocol::messages::MetadataResponse;

use crate::admin::Admin;

const TIMEOUT: Duration = Duration::from_secs(3);

/// Empty with brokers of an earlier release.
pub(super) async fn notes(admin: &Admin, metadata: &MetadataResponse) -> Vec<String> {
    if metadata.controller_id.is_none() {
        return Vec::new();
    }
    let mut balancer = admin.begin_step(TIMEOUT).balancer().await.unwrap_or_default();
    if matches!(balancer.state.as_str(), "paused" | "limited") {
        balancer.warnings.push(format!("the balancer is {}: {}", balancer.state, balancer.detail));
    }
    balancer.warnings
}
