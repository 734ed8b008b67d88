//! `tidemark mirror check` and `tidemark mirror start`.

use std::{
    io::{self, IsTerminal},
    path::PathBuf,
};

use clap::Args;
use serde::Serialize;
use tidemark_client::Admin;
use tidemark_protocol::messages::{MirrorAction, MirrorConfig, MirrorWaiver, OlderRecords};

use super::{
    IdOverlap, explain,
    older::{self, Saved},
    verdict::Verdict,
};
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
/// Changes nothing in either cluster. Exits with 4 if `tidemark mirror start --yes` would refuse.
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
/// use `tidemark mirror alter`; this command drops the others only with --yes or after a question.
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
    /// not continue stops with a reason. Unlike `failback`, it does not check which cluster is in use
    #[arg(long)]
    adopt: bool,

    /// Before adopting topics, save their older records that the source has deleted in this directory
    #[arg(long, value_name = "DIR", requires = "adopt")]
    export_dir: Option<PathBuf>,

    /// Drop options of a running mirror, and on a terminal adopt topics, without a question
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

    /// Copy a secured source although this cluster enforces no ACLs, so that everybody can read the copies
    #[arg(long)]
    allow_open: bool,

    #[command(flatten)]
    overlap: IdOverlap,
}

#[derive(Serialize)]
pub(super) struct Checked {
    mirror: String,
    source_cluster_id: String,
    started: bool,
    topics: Vec<Topic>,
    groups: u32,
    #[serde(flatten)]
    verdict: Verdict,
    /// Commands that grant the source's user the rights that it lacks.
    grants: Vec<String>,
    saved: Vec<Saved>,
    #[serde(skip)]
    older_records: Vec<OlderRecords>,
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
        self.verdict.page(page);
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
        match (!self.verdict.is_blocked(), self.started) {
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

    pub(super) fn waivers(&self) -> Vec<MirrorWaiver> {
        let open = self.allow_open.then_some(MirrorWaiver::OpenCluster);
        open.into_iter().chain(self.overlap.waiver()).collect()
    }
}

pub(super) async fn check(
    session: &Session,
    admin: &Admin,
    CheckArgs { mirror, adopt }: CheckArgs,
) -> Result<Exit, CliError> {
    let waivers = [&mirror.waivers()[..], &[MirrorWaiver::DroppedOptions]].concat();
    let action = MirrorAction::Check { config: mirror.config(), adopt };
    Checked::ask(admin, &mirror.name, action, &waivers).await?.print(session)
}

pub(super) async fn start(
    session: &Session,
    admin: &Admin,
    StartArgs { mirror, adopt, export_dir, yes }: StartArgs,
) -> Result<Exit, CliError> {
    let config = mirror.config();
    let mut waivers = mirror.waivers();
    let mut may_drop = yes;
    if !yes && io::stdin().is_terminal() {
        let mirrors = admin.describe_mirrors().await.map_err(explain)?;
        let known = mirrors.iter().find(|it| it.name == mirror.name);
        let dropped = known.map_or_default(|it| it.config.dropped_by(&config));
        let consent = Consent { yes, dry_run: false };
        if !dropped.is_empty() {
            output::note("`tidemark mirror alter` changes only the options that are given");
            let text = format!("Drop {} of the running mirror?", dropped.join(" "));
            consent.obtain(&Question::new(session, admin, text))?;
            may_drop = true;
        }
        if adopt {
            let source = &config.source;
            let text = format!("Make the topics that {source} also has read-only here?");
            consent.obtain(&Question::new(session, admin, text))?;
        }
    }
    waivers.extend(may_drop.then_some(MirrorWaiver::DroppedOptions));
    let mut saved = Vec::new();
    if let Some(dir) = &export_dir {
        waivers.push(MirrorWaiver::OlderRecords);
        let action = MirrorAction::Check { config: config.clone(), adopt };
        let checked = Checked::ask(admin, &mirror.name, action, &waivers).await?;
        if checked.verdict.is_blocked() {
            return checked.print(session);
        }
        saved = older::save(session, admin, &checked.older_records, dir).await?;
    }
    let action = MirrorAction::Start { config, adopt };
    Checked { saved, ..Checked::ask(admin, &mirror.name, action, &waivers).await? }.print(session)
}

impl Checked {
    /// Has the brokers check a configuration, and perhaps start the mirror with it.
    pub(super) async fn ask(
        admin: &Admin,
        name: &str,
        action: MirrorAction,
        waivers: &[MirrorWaiver],
    ) -> Result<Self, CliError> {
        let starts = matches!(action, MirrorAction::Start { .. });
        let mut response = admin.change_mirror(name, action, waivers).await.map_err(explain)?;
        let verdict = Verdict::take_from(&mut response);
        let topics = response.topics.into_iter().map(|topic| Topic {
            name: topic.name,
            partitions: topic.partitions,
            records: topic.lag_records,
            size_bytes: topic.size_bytes,
        });
        Ok(Self {
            mirror: name.to_owned(),
            source_cluster_id: response.cluster_id,
            started: starts && !verdict.is_blocked(),
            topics: topics.collect(),
            groups: response.groups,
            verdict,
            grants: response.grants,
            saved: Vec::new(),
            older_records: response.older_records,
        })
    }

    pub(super) fn print(&self, session: &Session) -> Result<Exit, CliError> {
        session.output.print(self)?;
        Ok(if self.verdict.is_blocked() { Exit::Conflict } else { Exit::Success })
    }
}
