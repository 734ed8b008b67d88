//! The cluster's features, from which tools infer the Kafka version.

use tidemark_protocol::{
    kafka::{
        ResponseError, StrBytes,
        messages::{
            ApiKey, UpdateFeaturesRequest, UpdateFeaturesResponse,
            api_versions_response::{FinalizedFeatureKey, SupportedFeatureKey},
            update_features_request::FeatureUpdateKey,
            update_features_response::UpdatableFeatureResult,
        },
    },
    messages::Operation,
};
use tidemark_security::access::CLUSTER;

use crate::{Context, reply::refused, transactions};

/// The features with their levels. There is one level of each, so that it is supported and in force.
const FEATURES: [(&str, i16); 5] = [
    // 4.0-IV3, the last of Kafka 4.0.
    ("metadata.version", 25),
    // Groups with server-side assignment (KIP-848).
    ("group.version", 1),
    // Share groups with dead letters (KIP-1191).
    ("share.version", 2),
    // Streams groups (KIP-1071).
    ("streams.version", 1),
    (transactions::FEATURE, transactions::VERSION),
];
/// The last version whose answer lists each updated feature.
const WITH_RESULTS: i16 = 1;

pub(crate) fn supported() -> Vec<SupportedFeatureKey> {
    let row = |(name, level)| {
        SupportedFeatureKey::default()
            .with_name(StrBytes::from_static_str(name))
            .with_min_version(level)
            .with_max_version(level)
    };
    FEATURES.into_iter().map(row).collect()
}

pub(crate) fn finalized() -> Vec<FinalizedFeatureKey> {
    let row = |(name, level)| {
        FinalizedFeatureKey::default()
            .with_name(StrBytes::from_static_str(name))
            .with_min_version_level(level)
            .with_max_version_level(level)
    };
    FEATURES.into_iter().map(row).collect()
}

/// An update to the level in force succeeds, any other is refused. A feature that is not here is at level 0.
pub(crate) async fn update(
    context: Context,
    request: UpdateFeaturesRequest,
) -> UpdateFeaturesResponse {
    if let Err(failure) = context.broker.require(Operation::Alter, CLUSTER) {
        return UpdateFeaturesResponse::default()
            .with_error_code(refused(&context, ApiKey::UpdateFeatures, &failure))
            .with_error_message(Some(StrBytes::from_string(failure.message)));
    }
    if let Some(reason) = request.feature_updates.iter().find_map(refusal) {
        return UpdateFeaturesResponse::default()
            .with_error_code(ResponseError::InvalidUpdateVersion.code())
            .with_error_message(Some(StrBytes::from_string(reason)));
    }
    let updated = request.feature_updates.into_iter().filter(|_| context.version <= WITH_RESULTS);
    let updated = updated.map(|one| {
        UpdatableFeatureResult::default().with_feature(one.feature).with_error_message(None)
    });
    UpdateFeaturesResponse::default().with_error_message(None).with_results(updated.collect())
}

fn refusal(update: &FeatureUpdateKey) -> Option<String> {
    let (name, wanted) = (update.feature.as_str(), update.max_version_level);
    match FEATURES.iter().find(|(known, _)| *known == name) {
        Some((_, level)) if *level == wanted => None,
        Some((_, level)) => {
            Some(format!("{name} is at level {level} and cannot be changed to {wanted}"))
        }
        None if wanted == 0 => None,
        None => Some(format!("unknown feature {name:?}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_feature_stays_at_its_level() {
        let refusal = |name: &'static str, level| {
            let name = StrBytes::from_static_str(name);
            refusal(&FeatureUpdateKey::default().with_feature(name).with_max_version_level(level))
        };
        assert_eq!(refusal("metadata.version", 25), None);
        assert!(refusal("metadata.version", 24).unwrap().contains("level 25"));
        assert!(refusal("kraft.version", 1).unwrap().contains("unknown feature"));
        assert_eq!(refusal("kraft.version", 0), None);
    }
}
