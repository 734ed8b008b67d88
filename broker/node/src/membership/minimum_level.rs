//! Keeps a broker from serving below the minimum feature level.
//!
//! An active controller of this release raises the level by itself. One of 0.5.0 has to be asked. Only
//! a registered broker asks, because the others cannot agree on `topic_defaults` without it.
//!
//! Invariant: no prefix of the metadata log lets a dormant value of `topic_defaults` delete records. A
//! controller of 0.5.0 stores no override with the raise or before it. So the topics get the values in effect as
//! their own first, and lose them once the overrides are stored. That begins only when the raise can
//! succeed, because the wait for a node can take days, and operators change topics meanwhile.

use std::time::Duration;

use tidemark_controller::{FeatureLevel, Image, PinnedSettings};
use tidemark_protocol::{ErrorCode, Failure, messages::DescribeQuorumRequest};
use tidemark_runtime::health::Reason;
use tokio::time::sleep;

use super::topic_defaults::{alter_topics, overrides, withhold};
use crate::Node;

const ATTEMPT_TIMEOUT_MS: u32 = 5_000;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

pub(crate) fn is_reached(image: &Image) -> bool {
    image.feature_level() >= FeatureLevel::MINIMUM
}

/// Returns once this broker's metadata has the minimum level. Call it after the registration.
pub async fn reach(node: &Node) {
    repeat(node, || require_all_nodes(node)).await;
    let image = node.image();
    if is_reached(&image) {
        return;
    }
    let overrides = overrides(node, &image);
    let pinned = image.pinned_for_raise(&overrides);
    repeat(node, || alter_topics(node, &pinned, PinnedSettings::pin)).await;
    repeat(node, || raise(node)).await;
    repeat(node, || withhold(node, &overrides)).await;
    repeat(node, || alter_topics(node, &pinned, PinnedSettings::unpin)).await;
}

/// Fails while the active controller would refuse the raise.
async fn require_all_nodes(node: &Node) -> Result<(), Failure> {
    let leader = node.control.leader();
    if is_reached(&node.image()) || leader == Some(node.id) {
        return Ok(());
    }
    let not_ready = |message: String| Failure::new(ErrorCode::NotReady, message);
    let leader = leader.ok_or_else(|| not_ready("no controller is active".to_owned()))?;
    let request = DescribeQuorumRequest { include_levels: true };
    let wait = Duration::from_millis(ATTEMPT_TIMEOUT_MS.into());
    let (quorum, _) = node.control.peers().ask(leader, &request, wait).await?;
    let level = FeatureLevel::MINIMUM;
    let nodes = quorum.levels.map_or_default(|it| it.nodes);
    let Some(missing) = nodes.iter().find(|it| it.supported < Some(level.number())) else {
        return Ok(());
    };
    let problem = match missing.supported {
        Some(_) => "runs a release before 0.5.0; upgrade it to 0.5.0 first",
        None => "is down; start it, or remove it if it is permanently gone",
    };
    let id = missing.node;
    Err(not_ready(format!("cannot raise the feature level to {level}: node {id} {problem}")))
}

async fn raise(node: &Node) -> Result<(), Failure> {
    if is_reached(&node.image()) {
        return Ok(());
    }
    node.raise_level(FeatureLevel::MINIMUM, ATTEMPT_TIMEOUT_MS).await
}

/// Repeats a step until it succeeds. Health has the reason of the last failure.
async fn repeat<F: Future<Output = Result<(), Failure>>>(node: &Node, step: impl Fn() -> F) {
    let mut logged = String::new();
    while let Err(failure) = step().await {
        let reason = format!("this broker stays fenced: {}", failure.message);
        if reason != logged {
            tracing::warn!("{reason}");
            logged.clone_from(&reason);
        }
        node.health.raise(Reason::Joining, reason);
        sleep(RETRY_PAUSE).await;
    }
}
