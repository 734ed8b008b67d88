//! `tidemark topic alter`: change a topic's settings atomically.

use clap::{ArgGroup, Args};
use serde::Serialize;
use tidemark_client::TopicChanges;
use tidemark_formats::{
    consent::{self, TopicChange},
    topic_changes::{self, Change},
    units,
};

use super::effects::Effects;
use crate::{
    confirm::Consent,
    exit::{CliError, Exit},
    format::output::{Page, Report, Rows, Tone},
    session::Session,
};

/// Change a topic's settings
///
/// For example, `retention_ms` sets how long records are kept, `min_insync_replicas` the minimum ISR
/// size, and `durability` whether a write is acknowledged only after fsync.
///
/// If the change can delete records that the topic has now, the command asks for confirmation.
/// Without a terminal, such a change requires --yes.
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

    #[command(flatten)]
    consent: Consent,
}

#[derive(Serialize)]
struct Altered {
    topic: String,
    dry_run: bool,
    changes: Vec<Change>,
    #[serde(flatten)]
    effects: Effects,
}

impl Report for Altered {
    const SCHEMA: &'static str = "tidemark/topic.alter/1";

    fn page(&self, page: &mut Page) {
        if self.changes.is_empty() {
            return page.line(&format!("the values of {} stay the same", self.topic), Tone::Plain);
        }
        let mut rows =
            Rows::new(&["SETTING", "BEFORE", if self.dry_run { "WOULD BE" } else { "NOW" }]);
        for change in &self.changes {
            let shown = |value| units::topic_setting(&change.setting, value);
            rows.push(vec![change.setting.clone(), shown(&change.before), shown(&change.after)]);
        }
        page.table(&rows);
        if self.dry_run {
            self.effects.preview(page);
        }
    }

    fn names(&self) -> Vec<String> {
        vec![self.topic.clone()]
    }
}

pub(super) async fn run(session: &Session, args: AlterArgs) -> Result<Exit, CliError> {
    let asked = topic_changes::checked(super::settings(args.set)?, args.unset);
    let asked = asked.map_err(CliError::usage)?;
    let admin = session.admin().await?;
    let topic = super::description(&admin, &args.name).await?;
    let preview = TopicChanges { validate_only: true, ..asked.clone() };
    let mut after = admin.alter_topic(&args.name, preview).await?.settings;
    let effects =
        Effects::from(consent::assess(&admin, &topic, TopicChange::Settings(&after)).await);
    let dry_run = args.consent.dry_run;
    if !dry_run {
        effects.confirm(session, &admin, args.consent, &format!("Change {}?", args.name))?;
        after = admin.alter_topic(&args.name, asked.clone()).await?.settings;
    }
    super::warn_of_unknown_racks(&admin, &asked.set).await;
    let changes = topic_changes::compare(&asked, &topic.settings, &after);
    session.output.print(&Altered { topic: args.name, dry_run, changes, effects })?;
    Ok(Exit::Success)
}
