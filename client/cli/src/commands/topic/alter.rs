//! `tidemark topic alter`: change a topic's settings atomically.

use clap::{ArgGroup, Args};
use serde::Serialize;
use tidemark_client::TopicChanges;
use tidemark_protocol::messages::{SettingValue, TopicSettings};

use crate::{
    exit::{CliError, Exit},
    format::output::{Page, Report, Rows},
    session::Session,
};

/// Stands for a value that the broker does not report: it lists some settings only once they are set.
const NO_VALUE: &str = "-";

/// Change a topic's settings
///
/// For example, `retention_ms` sets how long records are kept, `min_insync_replicas` the minimum ISR
/// size, and `durability` whether a write is acknowledged only after fsync.
#[derive(Debug, Args)]
#[command(
    group(ArgGroup::new("changes").required(true).multiple(true).args(["set", "unset"])),
    after_help = "\
Examples:
  tidemark topic alter orders --set retention_ms=7d
  tidemark topic alter orders --unset retention_ms --dry-run

`tidemark topic describe TOPIC --all` lists every setting with its default and meaning."
)]
pub(crate) struct AlterArgs {
    /// Name of the topic
    #[arg(value_name = "TOPIC")]
    name: String,

    /// Setting to change, name=value; may be repeated
    #[arg(short, long, alias = "config", value_name = "NAME=VALUE")]
    #[arg(value_parser = super::parse_setting)]
    set: Vec<(String, String)>,

    /// Setting to reset to its default; may be repeated
    #[arg(short, long, value_name = "NAME")]
    unset: Vec<String>,

    /// Validate the request without changing anything
    #[arg(long)]
    dry_run: bool,
}

#[derive(Serialize)]
struct Altered {
    topic: String,
    dry_run: bool,
    changes: Vec<Change>,
}

#[derive(Serialize)]
struct Change {
    setting: String,
    before: String,
    after: String,
}

impl Report for Altered {
    const SCHEMA: &'static str = "tidemark/topic.alter/1";

    fn page(&self, page: &mut Page) {
        let mut rows =
            Rows::new(&["SETTING", "BEFORE", if self.dry_run { "WOULD BE" } else { "NOW" }]);
        for change in &self.changes {
            rows.push(vec![change.setting.clone(), change.before.clone(), change.after.clone()]);
        }
        page.table(&rows);
    }

    fn names(&self) -> Vec<String> {
        vec![self.topic.clone()]
    }
}

pub(super) async fn run(session: &Session, args: AlterArgs) -> Result<Exit, CliError> {
    let set = super::settings(args.set)?;
    if let Some(both) = args.unset.iter().find(|name| set.contains_key(*name)) {
        return Err(CliError::usage(format!("setting `{both}` is both set and unset")));
    }
    let admin = session.admin().await?;
    let before = super::described(&admin, &args.name).await?.description.settings;
    let changes = TopicChanges { set, unset: args.unset, validate_only: args.dry_run };
    let after = admin.alter_topic(&args.name, changes.clone()).await?.settings;
    super::warn_of_unknown_racks(&admin, &changes.set).await;
    let changes = compare(&changes, &before, &after);
    session.output.print(&Altered { topic: args.name, dry_run: args.dry_run, changes })?;
    Ok(Exit::Success)
}

/// The values of the settings that the command line names, and of those that it has changed under
/// Kafka's name for them.
fn compare(asked: &TopicChanges, before: &[SettingValue], after: &TopicSettings) -> Vec<Change> {
    let is_same = |one: &str, other: &str| one.replace('.', "_") == other.replace('.', "_");
    let change = |setting: &String| {
        let old = before.iter().find(|it| is_same(&it.name, setting));
        let new = after.iter().find(|(name, _)| is_same(name, setting)).map(|(_, value)| value);
        let new = new.or(old.map(|it| &it.default)).or(asked.set.get(setting));
        Change {
            setting: setting.clone(),
            before: old.map_or(NO_VALUE, |it| &it.value).to_owned(),
            after: new.map_or(NO_VALUE, String::as_str).to_owned(),
        }
    };
    let named = || asked.set.keys().chain(&asked.unset);
    let others = before.iter().filter(|it| !named().any(|name| is_same(name, &it.name)));
    let others = others.map(|it| change(&it.name)).filter(|it| it.before != it.after);
    named().map(change).chain(others).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_found_however_their_names_are_written() {
        let map = |pairs: &[(&str, &str)]| -> TopicSettings {
            pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
        };
        let before = [("local.retention.ms", "5", "-2"), ("max_batch_bytes", "1", "1")];
        let before = before.map(|(name, value, default)| SettingValue {
            name: name.to_owned(),
            value: value.to_owned(),
            default: default.to_owned(),
            source: String::new(),
            doc: String::new(),
        });
        let asked = TopicChanges {
            set: map(&[("max_message_bytes", "2"), ("remote_storage_enable", "true")]),
            unset: vec!["local_retention_ms".to_owned()],
            validate_only: false,
        };
        let after = map(&[("max_batch_bytes", "2"), ("remote.storage.enable", "true")]);
        let changes = compare(&asked, &before, &after).into_iter();
        let rows: Vec<_> = changes.map(|it| [it.setting, it.before, it.after].join(" ")).collect();
        let expected = [
            "max_message_bytes - 2",
            "remote_storage_enable - true",
            "local_retention_ms 5 -2",
            "max_batch_bytes 1 2",
        ];
        assert_eq!(rows, expected);
    }
}
