//! Raises the cluster's feature level at an operator's request.

use tidemark_controller::{Feature, FeatureLevel};
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{Operation, RaiseLevelRequest, RaiseLevelResponse},
};
use tidemark_security::{access::CLUSTER, audit::Action};

use crate::{Guarded, audit::cluster::CLUSTER_NAME};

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
    let (lowest, latest) = (FeatureLevel::V3, FeatureLevel::LATEST);
    let level = FeatureLevel::new(request.level).filter(|it| (lowest..=latest).contains(it));
    let level = level.ok_or_else(|| {
        let message = format!(
            "node {} can raise the feature level to a value from {lowest} to {latest}, not to {}",
            broker.id, request.level
        );
        Failure::new(ErrorCode::InvalidRequest, message)
    })?;
    broker.require_feature(&Feature::new(level, "this upgrade"), request.timeout_ms).await?;
    Ok(RaiseLevelResponse::new(broker.image().feature_level().number()))
}
