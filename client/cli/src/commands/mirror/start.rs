//! `tidemark mirror check` and `tidemark mirror start`.

use clap::Args;
use serde::Serialize;
use tidemark_client::Admin;
use tidemark_protocol::messages::{MirrorAction, MirrorConfig};

use super::{explain, list};
use crate::{
    exit::{CliError, Exit},
    format::{
        output::{Page, Report, Rows, Tone},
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
    pub(super) mirror: Mirror,
}

/// Start a mirror, or replace the options of a running one
///
/// The brokers copy records, topic settings and group offsets, and follow new topics and partitions.
/// The copies are read-only until `tidemark mirror promote`.
///
/// Every broker needs the file NAME.toml in its `sources_dir`, with the source's address and
/// credentials.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark mirror start kafka --access
  tidemark mirror start shop --source kafka --topics 'orders*,payments' --throttle 50MiB")]
pub(crate) struct StartArgs {
    #[command(flatten)]
    pub(super) mirror: Mirror,
}

#[derive(Debug, Args)]
pub(super) struct Mirror {
    /// The mirror's name
    #[arg(value_name = "NAME")]
    name: String,

    /// The file in the brokers' `sources_dir`, without .toml [default: NAME]
    #[arg(long, value_name = "SOURCE")]
    source: Option<String>,

    /// Topics to copy; * matches anything [default: all]
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    topics: Vec<String>,

    /// Topics to leave out
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    exclude: Vec<String>,

    /// Most bytes per second that the whole cluster copies
    #[arg(long, value_name = "BYTES", value_parser = quantity::parse_bytes)]
    throttle: Option<u64>,

    /// Also copy ACLs and quotas
    #[arg(long)]
    access: bool,

    /// Make existing topics of the same names copies, as for a fail-back. Their records are kept; one
    /// that the source does not continue stops with a reason
    #[arg(long)]
    adopt: bool,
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
        list(page, "warning", &self.warnings, Tone::Plain);
        list(page, "blocker", &self.blockers, Tone::Bad);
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

pub(super) async fn run(
    session: &Session,
    admin: &Admin,
    mirror: Mirror,
    starts: bool,
) -> Result<Exit, CliError> {
    let Mirror { name, source, topics, exclude, throttle, access, adopt } = mirror;
    let mut config = MirrorConfig::default();
    config.source = source.unwrap_or_else(|| name.clone());
    (config.topics, config.exclude) = (topics, exclude);
    (config.throttle, config.copies_access) = (throttle.filter(|bytes| *bytes > 0), access);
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
    })?;
    Ok(if is_possible { Exit::Success } else { Exit::Conflict })
}
