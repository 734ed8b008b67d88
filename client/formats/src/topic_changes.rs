//! The checks and warnings of changes to topics, for the command line and the console. The brokers
//! validate names and values.

use std::{collections::BTreeSet, time::Duration};

use serde::{Deserialize, Serialize};
use tidemark_client::{Admin, TopicChanges};
use tidemark_protocol::{
    messages::{SettingValue, TopicMetadata, TopicSettings},
    quantity::{DurationError, counted, parse_duration_ms},
};

use crate::durations::period;

/// Stands for a value that the broker does not report: it lists some settings only once they are set.
pub const NO_VALUE: &str = "-";
/// The warning for more partitions in a topic that has records.
pub const KEYS_MOVE: &str = "keyed records may go to a different partition than before, so the \
                             order of a key's records is not preserved across the change";

pub const LEADER_RACKS: &str = "leader_racks";
/// It is not the same unset as with its default, `false`.
const REMOTE_STORAGE: &str = "remote.storage.enable";
/// Time limit for the leaders to describe a topic's backup.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// A setting's value before and after a request.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    pub setting: String,
    pub before: String,
    pub after: String,
}

/// Parses `name=value`. Names may have dots, as Kafka writes them.
pub fn parse_setting(text: &str) -> Result<(String, String), String> {
    let Some((name, value)) = text.split_once('=').filter(|(name, _)| !name.is_empty()) else {
        return Err(format!(
            "`{text}` is not a setting; expected name=value, such as retention_ms=7d"
        ));
    };
    let name = name.replace('.', "_");
    match parse_duration_ms(value) {
        // A broker of 0.5.0 would take it for minutes.
        Err(cure @ DurationError::AmbiguousUnit) if name.ends_with("_ms") => {
            Err(format!("{name} cannot be {value:?}; {cure}"))
        }
        _ => Ok((name, value.to_owned())),
    }
}

/// Collects settings. Each may appear once.
pub fn settings(pairs: Vec<(String, String)>) -> Result<TopicSettings, String> {
    let mut settings = TopicSettings::new();
    for (name, value) in pairs {
        if settings.insert(name.clone(), value).is_some() {
            return Err(format!("setting `{name}` is given twice"));
        }
    }
    Ok(settings)
}

/// The changes, unless they contradict each other.
pub fn checked(set: TopicSettings, unset: Vec<String>) -> Result<TopicChanges, String> {
    if let Some(both) = unset.iter().find(|name| set.contains_key(*name)) {
        return Err(format!("setting `{both}` is both set and unset"));
    }
    Ok(TopicChanges { set, unset, validate_only: false })
}

/// Refuses a partition count that is not higher than the present one.
pub fn check_growth(topic: &str, present: u32, total: u32) -> Result<(), String> {
    if total > present {
        return Ok(());
    }
    let present = counted(present.into(), "partition");
    Err(format!("{topic} already has {present}, and partitions cannot be removed"))
}

/// Warns of names in `leader_racks` that no broker has. They are accepted, because brokers may follow.
pub async fn unknown_racks(admin: &Admin, settings: &TopicSettings) -> Vec<String> {
    let Some(racks) = settings.get(LEADER_RACKS).filter(|it| it.trim() != "none") else {
        return Vec::new();
    };
    // The change may have been made already, so a failure here must not fail it.
    let Ok(metadata) = admin.metadata(Some(Vec::new())).await else { return Vec::new() };
    let known: BTreeSet<_> = metadata.brokers.iter().filter_map(|it| it.rack.as_deref()).collect();
    let unknown =
        racks.split(',').map(str::trim).filter(|it| !it.is_empty() && !known.contains(it));
    unknown.map(|rack| format!("no broker has the rack {rack:?}; theirs are {known:?}")).collect()
}

/// Warns before a deletion, which waits only briefly for the backup.
pub async fn late_backup(admin: &Admin, topic: &TopicMetadata) -> Option<String> {
    let backup = admin.clone().with_timeout(BACKUP_TIMEOUT).describe_topic_backup(topic).await;
    let state = match backup {
        Ok(backup) if backup.unprotected == 0 && backup.lag <= backup.target_lag => return None,
        Ok(backup) if backup.unprotected == 0 => format!("is {} behind", period(backup.lag)),
        Ok(_) | Err(_) => "is not known to have caught up".to_owned(),
    };
    Some(format!(
        "the backup of {} {state}, so the upload before its deletion may fail; \
         `tidemark bucket status --sync` waits until the bucket has them",
        topic.name
    ))
}

/// The values that a request changes, first those that it names. If the user may not see the
/// topic's settings, these are all values that it sets.
pub fn compare(
    asked: &TopicChanges,
    before: &[SettingValue],
    after: &TopicSettings,
) -> Vec<Change> {
    let is_same = |one: &str, other: &str| one.replace('.', "_") == other.replace('.', "_");
    let change = |setting: &String| {
        let old = before.iter().find(|it| is_same(&it.name, setting));
        let new = after.iter().find(|(name, _)| is_same(name, setting)).map(|(_, value)| value);
        let default = old.filter(|it| it.name != REMOTE_STORAGE).map(|it| &it.default);
        let new = new.or(default).or(asked.set.get(setting).filter(|_| before.is_empty()));
        Change {
            setting: setting.clone(),
            before: old.map_or(NO_VALUE, |it| &it.value).to_owned(),
            after: new.map_or(NO_VALUE, String::as_str).to_owned(),
        }
    };
    let named = || asked.set.keys().chain(&asked.unset);
    let others = before.iter().filter(|it| !named().any(|name| is_same(name, &it.name)));
    let all = named().chain(others.map(|it| &it.name)).map(change);
    all.filter(|it| it.before != it.after || before.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_values_are_listed_however_their_names_are_written() {
        let map = |pairs: &[(&str, &str)]| -> TopicSettings {
            pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
        };
        let before = [
            ("local.retention.ms", "5", "-2"),
            ("max_batch_bytes", "1", "1"),
            ("segment_ms", "7", "7"),
        ];
        let before = before.map(|(name, value, default)| SettingValue {
            name: name.to_owned(),
            value: value.to_owned(),
            default: default.to_owned(),
            source: String::new(),
            doc: String::new(),
        });
        let asked = TopicChanges {
            set: map(&[
                ("max_message_bytes", "2"),
                ("remote_storage_enable", "true"),
                ("segment_ms", "7ms"),
            ]),
            unset: vec!["local_retention_ms".to_owned()],
            validate_only: false,
        };
        let after = map(&[("max_batch_bytes", "2"), ("remote.storage.enable", "true")]);
        let changes = compare(&asked, &before, &after).into_iter();
        let rows: Vec<_> = changes.map(|it| [it.setting, it.before, it.after].join(" ")).collect();
        let expected =
            ["remote_storage_enable - true", "local_retention_ms 5 -2", "max_batch_bytes 1 2"];
        assert_eq!(rows, expected);
    }
}
