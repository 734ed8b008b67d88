//! `tidemark topic alter`: change a topic's settings atomically.

use clap::{ArgGroup, Args};
use serde::Serialize;
use tidemark_client::TopicChanges;
use tidemark_formats::topic_changes::{self, Change};

use crate::{
    exit::{CliError, Exit},
    format::output::{Page, Report, Rows},
    session::Session,
};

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
    let changes = topic_changes::checked(super::settings(args.set)?, args.unset);
    let changes = TopicChanges { validate_only: args.dry_run, ..changes.map_err(CliError::usage)? };
    let admin = session.admin().await?;
    let before = super::described(&admin, &args.name).await?.description.settings;
    let after = admin.alter_topic(&args.name, changes.clone()).await?.settings;
    super::warn_of_unknown_racks(&admin, &changes.set).await;
    let changes = topic_changes::compare(&changes, &before, &after);
    session.output.print(&Altered { topic: args.name, dry_run: args.dry_run, changes })?;
    Ok(Exit::Success)
}
