//! Checks that a delay has the effect that the user expects. Hidden groups are not checked.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use tidemark_client::Admin;
use tidemark_protocol::queue::setting;
use tokio::time::timeout;

use super::rules::{HIDDEN_RETENTION, revealing};
use crate::{
    exit::{CliError, Exit},
    format::{output, quantity},
};

/// The groups are checked for at most this long, and this many at a time.
const GROUPS_TIMEOUT: Duration = Duration::from_secs(2);
const GROUPS_AT_ONCE: usize = 16;

/// Checks the delay of `produce --delay`.
pub(super) async fn check(admin: &Admin, topic: &str, delay: Duration) -> Result<(), CliError> {
    if delay > HIDDEN_RETENTION && admin.describe_topic(topic).await?.settings.is_empty() {
        let message = format!(
            "the delay may be beyond the retention of {topic}, which this user may not see"
        );
        return Err(CliError::new(Exit::Conflict, message).with_hint(revealing(topic)));
    }
    require_retention(admin, topic, delay).await?;
    let _incomplete = timeout(GROUPS_TIMEOUT, warn_of_groups(admin, topic)).await;
    Ok(())
}

/// Refuses a delay during which retention can delete the records.
pub async fn require_retention(
    admin: &Admin,
    topic: &str,
    delay: Duration,
) -> Result<(), CliError> {
    let described = admin.describe_topic(topic).await.ok();
    let retention = described.and_then(|topic| super::retention(&topic.settings));
    let Some(retention) = retention.filter(|retention| delay >= *retention) else { return Ok(()) };
    let message = format!(
        "{topic} keeps records for only {}, so they would be deleted before they are due",
        quantity::period(retention),
    );
    let hint =
        format!("`tidemark topic alter {topic} --set retention_ms=DURATION` keeps them longer");
    Err(CliError::new(Exit::Conflict, message).with_hint(hint))
}

/// Names the share groups of a topic that ignore the delays of single records.
async fn warn_of_groups(admin: &Admin, topic: &str) -> Option<()> {
    let id = admin.describe_topic(topic).await.ok()?.topic.id;
    let check = async |group: String| {
        // It fails for a consumer group.
        let Ok(described) = admin.describe_queue(&group).await else { return };
        if described.partitions.iter().any(|queue| queue.partition.topic_id == id)
            && let Some(settings) = admin.visible_queue_settings(&group).await
            && settings.given.get(setting::DELAY_HEADER).is_none_or(|value| value != "true")
        {
            output::note(format_args!(
                "warning: group {group:?} ignores the delay\n  hint: `tidemark group alter GROUP \
                 --delay-header` has it wait"
            ));
        }
    };
    let groups = admin.list_groups().await.ok()?.groups.into_iter().filter(|it| !it.is_classic);
    stream::iter(groups).for_each_concurrent(GROUPS_AT_ONCE, |it| check(it.group)).await;
    Some(())
}
