//! The defaults of share groups in a cluster of `tidemarkd --dev`.

use std::collections::BTreeMap;

use super::ENVIRONMENT_PREFIX;

/// Values for the share groups that do not set their own, by the name of the group's setting and in
/// canonical form. Production has no such setting, because the brokers could disagree on it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShareDefaults(pub BTreeMap<String, String>);

impl ShareDefaults {
    /// The supervisor passes them to the nodes like a setting of this name.
    const NAME: &str = "DEV_SHARE_DEFAULTS";

    pub fn as_settings(&self) -> Option<(String, String)> {
        let json = serde_json::to_string(&self.0).expect("the keys are strings");
        (!self.0.is_empty()).then(|| (Self::NAME.to_owned(), json))
    }

    pub fn take_from(environment: &mut Vec<(String, String)>) -> Self {
        let variable = format!("{ENVIRONMENT_PREFIX}{}", Self::NAME);
        let taken = environment.extract_if(.., |(name, _)| *name == variable).next();
        Self(taken.and_then(|(_, json)| serde_json::from_str(&json).ok()).unwrap_or_default())
    }
}
