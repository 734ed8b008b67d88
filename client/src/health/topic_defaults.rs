//! Notes the configured topic defaults that are not in effect.

use std::time::Duration;

use tidemark_protocol::messages::MetadataResponse;

use crate::admin::Admin;

const TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn notes(admin: &Admin, metadata: &MetadataResponse) -> Vec<String> {
    if metadata.controller_id.is_none() {
        return Vec::new();
    }
    admin.begin_step(TIMEOUT).topic_defaults_warnings().await
}
