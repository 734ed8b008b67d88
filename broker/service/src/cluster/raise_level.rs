//! Raises or pins the cluster's feature level at an operator's request, and says when it rises by itself.

use tidemark_controller::{FeatureLevel, Image, UpgradeSchedule};
use tidemark_protocol::{
    ErrorCode, Failure, TimestampMs,
    messages::{
        Operation, PinLevelRequest, PinLevelResponse, RaiseLevelRequest, RaiseLevelResponse,
    },
};
use tidemark_security::{access::CLUSTER, audit::Action};

use crate::{Guarded, audit::cluster::CLUSTER_NAME, cluster::topic_defaults::latest_image};

pub async fn raise_level(
    broker: &Guarded,
    request: RaiseLevelRequest,
) -> Result<RaiseLevelResponse, Failure> {
    let attempt = broker.audit(Action::ClusterUpgrade, CLUSTER_NAME);
    let before = broker.image().feature_level();
    let attempt =
        attempt.with("feature_level", Some(before), Some(request.level.max(before.number())));
    attempt.run(|broker| async move { raise(&broker, request).await }).await
}

async fn raise(
    broker: &Guarded,
    request: RaiseLevelRequest,
) -> Result<RaiseLevelResponse, Failure> {
    broker.require_rules(&broker.caller().identity)?;
    broker.require(Operation::Alter, CLUSTER)?;
    let latest = FeatureLevel::LATEST;
    let level = FeatureLevel::new(request.level).filter(|level| *level <= latest);
    let level = level.ok_or_else(|| {
        let message = format!(
            "node {} can raise the feature level to a value up to {latest}, not to {}",
            broker.id, request.level
        );
        Failure::new(ErrorCode::InvalidRequest, message)
    })?;
    broker.raise_level(level, request.timeout_ms).await?;
    Ok(RaiseLevelResponse::new(broker.image().feature_level().number()))
}

pub async fn pin_level(
    broker: &Guarded,
    request: PinLevelRequest,
) -> Result<PinLevelResponse, Failure> {
    let was_pinned = broker.image().upgrade_schedule() == UpgradeSchedule::Pinned;
    let attempt = broker.audit(Action::ClusterUpgrade, CLUSTER_NAME);
    let attempt = attempt.with("pinned", Some(was_pinned), Some(request.is_pinned));
    attempt.run(|broker| async move { pin(&broker, request).await }).await
}

async fn pin(broker: &Guarded, request: PinLevelRequest) -> Result<PinLevelResponse, Failure> {
    broker.require_rules(&broker.caller().identity)?;
    broker.require(Operation::Alter, CLUSTER)?;
    // In older metadata, a pin that was removed could seem to be in place.
    latest_image(broker, request.timeout_ms).await?;
    broker.pin_level(request.is_pinned, request.timeout_ms).await?;
    Ok(PinLevelResponse::new(broker.image().feature_level().number()))
}

/// About when the level rises by itself, if that is scheduled.
pub(crate) fn rises_at_ms(image: &Image, now_ms: TimestampMs) -> Option<TimestampMs> {
    Some(now_ms.saturating_add_unsigned(image.upgrade_schedule().countdown()?.remaining_ms))
}

/// What `cluster health` says about a raise that is scheduled or prevented.
pub(crate) fn schedule_note(image: &Image, now_ms: TimestampMs) -> Option<String> {
    let level = image.feature_level();
    let countdown = match image.upgrade_schedule() {
        UpgradeSchedule::Counting(countdown) => countdown,
        UpgradeSchedule::Pinned if level < FeatureLevel::LATEST => {
            return Some(format!(
                "the feature level is pinned at {level}; `tidemark cluster upgrade --unpin` lets it \
                 rise again"
            ));
        }
        UpgradeSchedule::Pinned | UpgradeSchedule::Idle => return None,
    };
    let when = if countdown.remaining_ms == 0 {
        "as soon as every node is up".to_owned()
    } else {
        let at = jiff::Timestamp::from_millisecond(rises_at_ms(image, now_ms)?).ok()?;
        format!("on {} (UTC)", at.to_zoned_datetime(jiff::tz::TimeZone::UTC).date())
    };
    Some(format!(
        "the feature level rises from {level} to {} {when}, which ends the possibility of a \
         rollback; `tidemark cluster upgrade` raises it now, and `tidemark cluster upgrade --pin` \
         keeps it",
        countdown.level
    ))
}
