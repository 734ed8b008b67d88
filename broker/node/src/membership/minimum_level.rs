//! Keeps a broker from serving below the minimum feature level.
//!
//! An active controller of this release raises the level by itself. One of 0.5.0 has to be asked. Only
//! a registered broker asks, because the others cannot agree on `topic_defaults` without it.

use std::time::Duration;

use futures_util::FutureExt as _;
use tidemark_controller::{FeatureLevel, Image};
use tidemark_runtime::health::Reason;
use tokio::time::timeout;

use crate::Node;

const ATTEMPT_TIMEOUT_MS: u32 = 5_000;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

pub(crate) fn is_reached(image: &Image) -> bool {
    image.feature_level() >= FeatureLevel::MINIMUM
}

/// Returns once this broker's metadata has the minimum level. Call it after the registration.
pub async fn reach(node: &Node) {
    let mut logged = String::new();
    while let Err(failure) = node.raise_level(FeatureLevel::MINIMUM, ATTEMPT_TIMEOUT_MS).await {
        let reason = format!("this broker stays fenced: {}", failure.message);
        if reason != logged {
            tracing::warn!("{reason}");
            logged.clone_from(&reason);
        }
        node.health.raise(Reason::Joining, reason);
        let mut images = node.images.clone();
        if let Ok(Err(_closed)) =
            timeout(RETRY_PAUSE, images.wait_for(|it| is_reached(it)).map(|it| it.map(drop))).await
        {
            return;
        }
    }
}
