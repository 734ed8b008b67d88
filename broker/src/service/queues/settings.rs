//! Reads and changes the settings of share groups.

use std::collections::BTreeMap;

use tidemark_controller::{ChangeGroupSettings, Image, Submission};
use tidemark_protocol::{
    Failure,
    messages::{Operation, QueueSettingsRequest, QueueSettingsResponse},
    queue::setting,
};
use tidemark_queue::settings::{SETTINGS, Setting, find};

use super::require_group;
use crate::{
    node::Node,
    queues::letters,
    service::{Guarded, timeout, topic},
};

/// The value of a setting that a group does not set.
pub(crate) fn default_of(node: &Node, setting: &Setting) -> String {
    match setting.name {
        setting::SESSION_TIMEOUT => node.config.group_session_timeout.as_millis().to_string(),
        setting::HEARTBEAT_INTERVAL => node.config.group_heartbeat_interval.as_millis().to_string(),
        _ => setting.default.to_owned(),
    }
}

/// Sets settings, or with `None` restores their defaults, and waits until this broker knows of it.
pub(crate) async fn alter(
    broker: &Guarded,
    group: &str,
    mut changes: BTreeMap<String, Option<String>>,
    (validate_only, timeout_ms): (bool, u32),
) -> Result<(), Failure> {
    let image = broker.image();
    require_group(broker, &image, Operation::AlterConfigs, group)?;
    for (name, value) in &mut changes {
        let setting = find(name)?;
        *value = value.as_ref().map(|value| setting.canonical(value)).transpose()?;
    }
    if let Some(Some(name)) = changes.get(setting::DEAD_LETTER_TOPIC)
        && !name.is_empty()
    {
        // Brokers will write to it for the caller.
        broker.require_by(&image, Operation::Write, topic(name))?;
        letters::topic(&image, name)?;
    }
    if validate_only {
        return Ok(());
    }
    let change = ChangeGroupSettings::new(group.to_owned(), changes);
    let submission = Submission::ChangeGroupSettings(change.clone());
    let is_done = (broker.images.clone(), |image: &Image| change.is_in(image));
    broker.control.submit_until(&submission, is_done, timeout(timeout_ms)).await
}

/// Serves [`QueueSettingsRequest`].
pub(crate) async fn queue_settings(
    broker: Guarded,
    request: QueueSettingsRequest,
) -> Result<QueueSettingsResponse, Failure> {
    let QueueSettingsRequest { group, changes, timeout_ms, .. } = request;
    if changes.is_empty() {
        require_group(&broker, &broker.image(), Operation::DescribeConfigs, &group)?;
    } else {
        alter(&broker, &group, changes, (false, timeout_ms)).await?;
    }
    let mut response = QueueSettingsResponse::default();
    response.given = broker.image().group_settings(&group).cloned().unwrap_or_default();
    response.defaults =
        SETTINGS.iter().map(|it| (it.name.to_owned(), default_of(&broker, it))).collect();
    Ok(response)
}
