//! Messages with which `tidemark apply` compares a file with the cluster, in a few requests for any number of objects.

use serde::{Deserialize, Serialize};

use super::{Quota, QuotaEntity, ResourceKind, Rule, TopicSettings};
use crate::Failure;

/// Asks for a page of the settings that topics or groups set themselves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListSettingsRequest {
    /// `Topic` or `Group`.
    pub resource: ResourceKind,
    /// The last name of the previous page, or empty.
    pub after: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListSettingsResponse {
    /// Sorted by name. It has each topic, and each group with settings, on which the caller has `describe-configs`.
    pub settings: Vec<(String, TopicSettings)>,
    pub has_more: bool,
}

/// Something that a file defines.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Definition {
    /// The name and the value of a setting.
    TopicSetting(String, String),
    /// The name and the value of a setting.
    GroupSetting(String, String),
    /// The name of a user.
    User(String),
    Rule(Rule),
    Quota(QuotaEntity, Quota),
}

/// Asks whether definitions are valid, each by itself. It reads and changes no state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckDefinitionsRequest {
    /// At most 1,000.
    pub definitions: Vec<Definition>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckDefinitionsResponse {
    /// In the order of the request. A setting has the name and the value that would be stored.
    pub definitions: Vec<Result<Definition, Failure>>,
}
