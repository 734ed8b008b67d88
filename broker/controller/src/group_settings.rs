//! The settings of share groups and Streams groups. They are in the metadata because every partition leader needs them,
//! also before the group exists.
//!
//! The controller only bounds them: brokers know their names and values.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};
use tidemark_protocol::{ErrorCode, Failure, messages::TopicSettings};

use crate::{image::Image, record::Record};

/// Most groups with settings.
const GROUPS_MAX: usize = 10_000;
/// Most bytes of a group's name and all its settings.
const GROUP_BYTES_MAX: usize = 4_096;

/// Sets some settings of a group, and removes others. It can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeGroupSettings {
    pub group: String,
    /// `None` removes the setting.
    pub changes: BTreeMap<String, Option<String>>,
}

impl ChangeGroupSettings {
    pub fn new(group: String, changes: BTreeMap<String, Option<String>>) -> Self {
        Self { group, changes }
    }

    /// The group's settings in this metadata, with the changes.
    pub fn applied_to(&self, image: &Image) -> TopicSettings {
        let mut settings = image.group_settings(&self.group).cloned().unwrap_or_default();
        for (name, value) in &self.changes {
            match value {
                Some(value) => settings.insert(name.clone(), value.clone()),
                None => settings.remove(name),
            };
        }
        settings
    }

    /// Whether this metadata has the changes.
    pub fn is_in(&self, image: &Image) -> bool {
        let settings = image.group_settings(&self.group);
        self.changes
            .iter()
            .all(|(name, value)| settings.and_then(|it| it.get(name)) == value.as_ref())
    }
}

impl Image {
    /// `None` if the group has only defaults.
    pub fn group_settings(&self, group: &str) -> Option<&TopicSettings> {
        self.group_settings.get(group).map(AsRef::as_ref)
    }

    /// The groups that have settings, in the order of their names.
    pub fn configured_groups(&self) -> impl Iterator<Item = (&str, &TopicSettings)> {
        self.group_settings.iter().map(|(group, settings)| (&**group, &**settings))
    }

    pub(crate) fn set_group_settings(&mut self, group: &str, settings: TopicSettings) {
        if settings.is_empty() {
            self.group_settings.remove(group);
        } else {
            self.group_settings.insert(group.into(), Arc::new(settings));
        }
    }

    pub(crate) fn decide_group_settings(
        &self,
        change: &ChangeGroupSettings,
    ) -> Result<Vec<Record>, Failure> {
        if change.is_in(self) {
            return Ok(Vec::new());
        }
        let after = change.applied_to(self);
        let bytes: usize = after.iter().map(|(name, value)| name.len() + value.len()).sum();
        let is_new = self.group_settings(&change.group).is_none();
        if bytes + change.group.len() > GROUP_BYTES_MAX
            || (is_new && self.group_settings.len() >= GROUPS_MAX)
        {
            let message = format!(
                "{GROUPS_MAX} groups can have settings, of {GROUP_BYTES_MAX} bytes each; remove those \
                 of groups that are no longer used"
            );
            return Err(Failure::new(ErrorCode::InvalidConfig, message));
        }
        Ok(vec![Record::GroupSettingsChanged { group: change.group.clone(), settings: after }])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(image: &mut Image, name: &str, value: Option<&str>) -> usize {
        let changes = BTreeMap::from([(name.to_owned(), value.map(str::to_owned))]);
        let change = ChangeGroupSettings::new("jobs".to_owned(), changes);
        let records = image.decide_group_settings(&change).unwrap();
        image.apply(image.metadata_index(), &records).unwrap();
        assert!(change.is_in(image));
        assert_eq!(&Image::from_snapshot(&image.to_snapshot()).unwrap(), image);
        records.len()
    }

    #[test]
    fn settings_survive_a_snapshot() {
        let mut image = Image::default().raised_to_minimum();
        assert_eq!(change(&mut image, "a", None), 0);
        assert_eq!(change(&mut image, "feature_level", Some("9")), 1);
        assert_eq!(change(&mut image, "feature_level", Some("9")), 0);
        assert_eq!(change(&mut image, "feature_level", None), 1);
        assert_eq!(image.configured_groups().count(), 0);
    }
}
