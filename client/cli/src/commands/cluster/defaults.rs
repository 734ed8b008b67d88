//! `tidemark cluster defaults`: show and change the cluster-wide defaults of topic settings.

use std::collections::BTreeMap;

use clap::Args;
use serde::Serialize;
use tidemark_client::{AdminError, DefaultsMode};
use tidemark_formats::units;
use tidemark_protocol::{
    ErrorCode,
    messages::{TopicAtRisk, TopicDefault, TopicDefaultsResponse},
};

use crate::{
    confirm::{Consent, Question},
    exit::{CliError, Exit},
    format::parse_setting,
    format::{
        output::{self, Page, Report, Rows, Tone},
        quantity,
    },
    session::Session,
};

/// Show or change the defaults of topic settings
///
/// A default applies at once to all existing and new topics that do not set the value themselves,
/// except internal topics. It takes precedence over the brokers' `topic_defaults` setting.
///
/// If a change can delete records, the command lists the affected topics and asks for confirmation.
/// Without a terminal, such a change requires --yes. With `--dry-run -o name` it prints only those topics.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark cluster defaults --all
  tidemark cluster defaults --set max_batch_bytes=16MiB
  tidemark cluster defaults --set retention_ms=3d --dry-run
  tidemark cluster defaults --unset retention_ms")]
pub(crate) struct DefaultsArgs {
    /// Default to set, name=value, by Tidemark's or Kafka's name; may be repeated
    #[arg(short, long, value_name = "NAME=VALUE", value_parser = parse_setting)]
    set: Vec<(String, String)>,

    /// Default to remove; may be repeated
    #[arg(short, long, value_name = "NAME")]
    unset: Vec<String>,

    /// Also show the settings that have their built-in default
    #[arg(short, long)]
    all: bool,

    #[command(flatten)]
    consent: Consent,
}

#[derive(Serialize)]
struct Outcome {
    dry_run: bool,
    defaults: Vec<TopicDefault>,
    topics_changed: u32,
    topics_overriding: u32,
    topics_at_risk: u32,
    at_risk: Vec<TopicAtRisk>,
    warnings: Vec<String>,
}

impl Outcome {
    fn new(mut response: TopicDefaultsResponse, args: &DefaultsArgs) -> Self {
        response.defaults.retain(|it| args.all || it.source != "default" || it.previous.is_some());
        Self {
            dry_run: args.consent.dry_run,
            defaults: response.defaults,
            topics_changed: response.topics_changed,
            topics_overriding: response.topics_overriding,
            topics_at_risk: response.topics_at_risk,
            at_risk: response.at_risk,
            warnings: response.warnings,
        }
    }

    fn values_page(&self, page: &mut Page) {
        if self.defaults.is_empty() {
            page.line("Topics have the built-in defaults; --all shows them", Tone::Plain);
            return;
        }
        let mut rows = Rows::new(&["SETTING", "VALUE", "SOURCE", "OVERRIDES", "KAFKA NAME"]);
        for it in &self.defaults {
            let overrides =
                it.overrides.iter().map(|(source, value)| format!("{value} ({source})"));
            let overrides = overrides.collect::<Vec<_>>().join(", ");
            let row = [&it.name, &it.value, &it.source, &overrides, &it.kafka_name];
            rows.push(row.map(String::clone).to_vec());
        }
        page.table(&rows);
    }

    fn changes_page(&self, page: &mut Page) {
        let after = if self.dry_run { "WOULD BE" } else { "NOW" };
        let mut rows = Rows::new(&["SETTING", "BEFORE", after, "SOURCE"]);
        for it in &self.defaults {
            if let Some(previous) = &it.previous {
                let shown = |value| units::topic_setting(&it.name, value);
                rows.push(vec![
                    it.name.clone(),
                    shown(previous),
                    shown(&it.value),
                    it.source.clone(),
                ]);
            }
        }
        page.table(&rows);
        let verb = if self.dry_run { "would change" } else { "changed" };
        let changed = quantity::counted(self.topics_changed.into(), "topic");
        page.line(&format!("This {verb} the settings of {changed}."), Tone::Plain);
        if self.topics_overriding > 0 {
            let overriding = quantity::counted(self.topics_overriding.into(), "topic");
            page.line(&format!("Own values take precedence in {overriding}."), Tone::Plain);
        }
        if self.topics_at_risk > 0 {
            page.title("Topics that can lose records");
            page.table(&self.risk_rows());
        }
    }

    fn risk_rows(&self) -> Rows {
        let mut rows = Rows::new(&["TOPIC", "EFFECT"]);
        for topic in &self.at_risk {
            rows.push(vec![topic.name.clone(), topic.effects.join("; ")]);
        }
        if let Some(unlisted) = self.unlisted() {
            rows.push(vec![
                unlisted,
                "not listed: too many, or you may not describe them".to_owned(),
            ]);
        }
        rows
    }

    /// Stands for the topics at risk that the broker has not named.
    fn unlisted(&self) -> Option<String> {
        let count = u64::from(self.topics_at_risk).saturating_sub(self.at_risk.len() as u64);
        (count > 0).then(|| format!("({count} more)"))
    }

    fn is_change(&self) -> bool {
        self.defaults.iter().any(|it| it.previous.is_some())
    }
}

impl Report for Outcome {
    const SCHEMA: &'static str = "tidemark/cluster.defaults/1";

    fn page(&self, page: &mut Page) {
        if self.is_change() {
            self.changes_page(page);
        } else {
            self.values_page(page);
        }
        for warning in &self.warnings {
            page.line(&format!("warning: {warning}"), Tone::Bad);
        }
    }

    fn names(&self) -> Vec<String> {
        if !self.is_change() {
            return self.defaults.iter().map(|it| it.name.clone()).collect();
        }
        self.at_risk.iter().map(|it| it.name.clone()).chain(self.unlisted()).collect()
    }
}

pub(super) async fn run(session: &Session, args: &DefaultsArgs) -> Result<Exit, CliError> {
    let changes = changes(args)?;
    let admin = session.admin().await?;
    let alter = async |mode| {
        let response = admin.alter_topic_defaults(changes.clone(), mode).await.map_err(explain)?;
        Ok::<_, CliError>(Outcome::new(response, args))
    };
    let mut report = alter(DefaultsMode::Preview).await?;
    if !changes.is_empty() && !args.consent.dry_run {
        if report.topics_at_risk > 0 {
            let loss = format!(
                "This can permanently delete records of {}:\n{}",
                quantity::counted(report.topics_at_risk.into(), "topic"),
                output::plain_table(&report.risk_rows()).trim_end()
            );
            args.consent
                .obtain(&Question::new(session, &admin, "Change the defaults?").after(loss))?;
        }
        // A topic may be created after the preview, so the controller checks again.
        let has_consent = report.topics_at_risk > 0 || args.consent.yes;
        let mode =
            if has_consent { DefaultsMode::AllowDeletion } else { DefaultsMode::KeepRecords };
        // After a lost response, the retry finds nothing to change. So the effects are the preview's.
        report.warnings = alter(mode).await?.warnings;
    }
    session.output.print(&report)?;
    Ok(Exit::Success)
}

fn changes(args: &DefaultsArgs) -> Result<BTreeMap<String, Option<String>>, CliError> {
    let set = args.set.iter().map(|(name, value)| (name.clone(), Some(value.clone())));
    let unset = args.unset.iter().map(|name| (name.replace('.', "_"), None));
    let mut changes = BTreeMap::new();
    for (name, value) in set.chain(unset) {
        if changes.insert(name.clone(), value).is_some() {
            return Err(CliError::usage(format!("setting `{name}` is given twice")));
        }
    }
    Ok(changes)
}

/// The usual hints are about a topic's settings.
fn explain(error: AdminError) -> CliError {
    if error.code() != Some(ErrorCode::InvalidConfig) {
        return error.into();
    }
    CliError::from(error).with_hint("`tidemark cluster defaults --all` lists the defaults")
}
