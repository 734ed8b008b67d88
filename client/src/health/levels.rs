//! Notes the protections that an upgraded cluster lacks until its feature level is raised.

use std::time::Duration;

use tidemark_protocol::messages::MetadataResponse;

use crate::admin::Admin;

/// Each protection, with the feature level that it needs.
pub const PROTECTIONS: &[(u8, &str)] = &[
    (
        4,
        "followers refuse to truncate committed records unless the metadata records the loss as \
     accepted",
    ),
    (
        5,
        "running consumers skip no record after a mirror's promotion, and its findings survive restarts",
    ),
];

/// Time limit for the level: without a majority of controllers there is no response.
const LEVEL_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn notes(admin: &Admin, metadata: &MetadataResponse) -> Vec<String> {
    if metadata.controller_id.is_none() {
        return Vec::new();
    }
    // The check of the quorum reports controllers that do not respond.
    let levels = admin.begin_step(LEVEL_TIMEOUT).feature_levels().await.unwrap_or_default();
    levels.map_or_else(Vec::new, |levels| inactive_at(levels.cluster))
}

fn inactive_at(level: u8) -> Vec<String> {
    let note = |(needed, protection): &(u8, &str)| {
        format!(
            "inactive until `tidemark cluster upgrade` raises the feature level from {level} to \
             {needed}: {protection}"
        )
    };
    PROTECTIONS.iter().filter(|(needed, _)| *needed > level).map(note).collect()
}
