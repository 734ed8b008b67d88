//! `tidemark mirror check` and `tidemark mirror start`.

use std::io::{self, IsTerminal};

use clap::Args;
use serde::Serialize;
use tidemark_client::Admin;
use tidemark_protocol::messages::{MirrorAction, MirrorConfig};

use super::{explain, list, list_warnings};
use crate::{
    confirm::{Consent, Question},
    exit::{CliError, Exit},
    format::{
        output::{self, Page, Report, Rows, Tone},
        quantity,
    },
    session::Session,
};

/// Report what a mirror would copy, and what it could not
///
/// Changes nothing in either cluster. Exits with 4 if `tidemark mirror start` would refuse.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark mirror check kafka
  tidemark mirror check kafka --topics 'orders*' --access")]
pub(crate) struct CheckArgs {
    #[command(flatten)]
    mirror: Mirror,

    /// Check for `start --adopt`
    #[arg(long)]
    adopt: bool,
}

/// Start a mirror, or replace the options of a running one
///
/// The brokers copy records, topic settings and group offsets, and follow new topics and partitions.
/// The copies are read-only until `tidemark mirror promote`. To change one option and keep the others,
/// use `tidemark mirror alter`.
///
/// Every broker needs NAME.properties or NAME.toml in its `sources_dir`, with the source's address and
/// credentials.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark mirror start kafka --access
  tidemark mirror start shop --source kafka --topics 'orders*,payments' --throttle 50MiB")]
pub(crate) struct StartArgs {
    #[command(flatten)]
    mirror: Mirror,

    /// Make existing topics of the same names copies. Their records are kept; one that the source does
    /// not continue stops with a reason
    #[arg(long)]
    adopt: bool,

    /// On a terminal, do not ask before adopting topics or dropping options of a running mirror
    #[arg(short = 'y', long)]
    yes: bool,
}

#[derive(Debug, Args)]
pub(super) struct Mirror {
    /// The mirror's name
    #[arg(value_name = "NAME")]
    pub(super) name: String,

    /// The file in the brokers' `sources_dir`, without its extension [default: NAME]
    #[arg(long, value_name = "SOURCE")]
    source: Option<String>,

    /// Topics to copy; * matches anything [default: all]
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    topics: Vec<String>,

    /// Topics to leave out
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    exclude: Vec<String>,

    /// Groups to copy; * matches anything [default: all]
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    groups: Vec<String>,

    /// Groups to leave out
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    exclude_groups: Vec<String>,

    /// Most bytes per second that the whole cluster copies
    #[arg(long, value_name = "BYTES", value_parser = quantity::parse_bytes)]
    throttle: Option<u64>,

    /// Also copy ACLs and quotas
    #[arg(long)]
    access: bool,
}

#[derive(Serialize)]
struct Checked {
    mirror: String,
    source_cluster_id: String,
    started: bool,
    topics: Vec<Topic>,
    groups: u32,
    blockers: Vec<String>,
    warnings: Vec<String>,
    /// Those of the warnings that need no action.
    notes: Vec<String>,
    /// Commands that grant the source's user the rights that it lacks.
    grants: Vec<String>,
}

#[derive(Serialize)]
struct Topic {
    name: String,
    partitions: u32,
    /// Counted by offsets.
    records: Option<u64>,
    size_bytes: Option<u64>,
}

impl Report for Checked {
    const SCHEMA: &'static str = "tidemark/mirror.check/1";

    fn page(&self, page: &mut Page) {
        let mut rows = Rows::new(&["TOPIC", ">PARTITIONS", ">RECORDS", ">SIZE"]);
        for topic in &self.topics {
            rows.push(vec![
                topic.name.clone(),
                topic.partitions.to_string(),
                topic.records.map_or("-".to_owned(), quantity::count),
                topic.size_bytes.map_or("-".to_owned(), quantity::bytes),
            ]);
        }
        if !self.topics.is_empty() {
            page.table(&rows);
        }
        list_warnings(page, &self.warnings, &self.notes);
        list(page, "blocker", &self.blockers, Tone::Bad);
        if !self.grants.is_empty() {
            page.line("these commands grant the rights that the source's user lacks:", Tone::Plain);
            self.grants.iter().for_each(|command| page.line(&format!("  {command}"), Tone::Plain));
        }
        let copied = format!(
            "{} and the offsets of {} from cluster {}",
            quantity::counted(self.topics.len() as u64, "topic"),
            quantity::counted(self.groups.into(), "group"),
            self.source_cluster_id,
        );
        match (self.blockers.is_empty(), self.started) {
            (false, _) => page.line("nothing was changed", Tone::Bad),
            (true, false) => page.line(&format!("ready to copy {copied}"), Tone::Good),
            (true, true) => {
                page.line(&format!("mirror {} copies {copied}", self.mirror), Tone::Good);
            }
        }
    }

    fn names(&self) -> Vec<String> {
        self.topics.iter().map(|topic| topic.name.clone()).collect()
    }
}

impl Mirror {
    pub(super) fn config(&self) -> MirrorConfig {
        let mut config = MirrorConfig::default();
        config.source.clone_from(self.source.as_ref().unwrap_or(&self.name));
        (config.topics, config.exclude) = (self.topics.clone(), self.exclude.clone());
        config.groups.include.clone_from(&self.groups);
        config.groups.exclude.clone_from(&self.exclude_groups);
        config.throttle = self.throttle.filter(|bytes| *bytes > 0);
        config.copies_access = self.access;
        config
    }
}

pub(super) async fn check(
    session: &Session,
    admin: &Admin,
    CheckArgs { mirror, adopt }: CheckArgs,
) -> Result<Exit, CliError> {
    let config = mirror.config();
    submit(session, admin, mirror.name, config, adopt, false).await
}

pub(super) async fn start(
    session: &Session,
    admin: &Admin,
    StartArgs { mirror, adopt, yes }: StartArgs,
) -> Result<Exit, CliError> {
    let config = mirror.config();
    // Scripts get the broker's warnings instead: they have never had to confirm this command.
    if !yes && io::stdin().is_terminal() {
        let mirrors = admin.describe_mirrors().await.map_err(explain)?;
        let known = mirrors.iter().find(|it| it.name == mirror.name);
        let dropped = known.map_or_default(|it| it.config.dropped_by(&config));
        let consent = Consent { yes, dry_run: false };
        if !dropped.is_empty() {
            output::note("`tidemark mirror alter` changes only the options that are given");
            let text = format!("Drop {} of the running mirror?", dropped.join(" "));
            consent.obtain(&Question::new(session, admin, text))?;
        }
        if adopt {
            let source = &config.source;
            let text = format!("Make the topics that {source} also has read-only here?");
            consent.obtain(&Question::new(session, admin, text))?;
        }
    }
    submit(session, admin, mirror.name, config, adopt, true).await
}

/// Checks a configuration, perhaps starts the mirror with it, and prints the findings.
pub(super) async fn submit(
    session: &Session,
    admin: &Admin,
    name: String,
    config: MirrorConfig,
    adopt: bool,
    starts: bool,
) -> Result<Exit, CliError> {
    let action = if starts {
        MirrorAction::Start { config, adopt }
    } else {
        MirrorAction::Check { config, adopt }
    };
    let response = admin.change_mirror(&name, action).await.map_err(explain)?;
    let topics = response.topics.into_iter().map(|topic| Topic {
        name: topic.name,
        partitions: topic.partitions,
        records: topic.lag_records,
        size_bytes: topic.size_bytes,
    });
    let is_possible = response.blockers.is_empty();
    session.output.print(&Checked {
        mirror: name,
        source_cluster_id: response.cluster_id,
        started: starts && is_possible,
        topics: topics.collect(),
        groups: response.groups,
        blockers: response.blockers,
        warnings: response.warnings,
        notes: response.notes,
        grants: response.grants,
    })?;
    Ok(if is_possible { Exit::Success } else { Exit::Conflict })
}
