//! Reads and checks definitions in bulk. Brokers of release 0.5.0 respond with `UnsupportedApi`.

use std::collections::BTreeMap;

use tidemark_protocol::{
    Failure,
    messages::{
        CheckDefinitionsRequest, Definition, ListSettingsRequest, ResourceKind, TopicSettings,
    },
};

use super::{AccessChanges, Admin};
use crate::{cluster::Target, error::AdminError};

impl Admin {
    /// The settings that topics or groups set themselves, by name. It lacks those on which the caller does not have
    /// `describe-configs`, and groups without settings.
    pub async fn own_settings(
        &self,
        resource: ResourceKind,
    ) -> Result<BTreeMap<String, TopicSettings>, AdminError> {
        let mut all = BTreeMap::new();
        loop {
            let after = all.keys().next_back().cloned().unwrap_or_default();
            let page =
                self.read(&Target::Controller, &ListSettingsRequest { resource, after }).await?;
            all.extend(page.settings);
            if !page.has_more {
                return Ok(all);
            }
        }
    }

    /// Checks each definition by itself. A setting returns with the name and the value that would be stored.
    pub async fn check_definitions(
        &self,
        definitions: &[Definition],
    ) -> Result<Vec<Result<Definition, Failure>>, AdminError> {
        let mut checked = Vec::with_capacity(definitions.len());
        for some in definitions.chunks(AccessChanges::COUNT_MAX) {
            let request = CheckDefinitionsRequest { definitions: some.to_vec() };
            checked.extend(self.read(&Target::Controller, &request).await?.definitions);
        }
        Ok(checked)
    }
}
