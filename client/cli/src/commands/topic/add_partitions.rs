//! `tidemark topic add-partitions`: raise a topic's partition count.

use clap::Args;
use serde::Serialize;
use tidemark_formats::{
    consent::{self, TopicChange},
    topic_changes::{KEYS_MOVE, check_growth},
};

use super::effects::Effects;
use crate::{
    confirm::Consent,
    exit::{CliError, Exit},
    format::output::{self, Page, Report, Tone},
    session::Session,
};

/// Increase the partition count of a topic
///
/// Existing records stay in their partitions. New records with the same key may go to a different
/// partition, so per-key ordering is not preserved across the change.
///
/// In a compacted topic, the old record of such a key is then never replaced or deleted. So the
/// command asks for confirmation if that topic has records, and requires --yes without a terminal.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark topic add-partitions orders --total 8
  tidemark topic add-partitions orders --add 2")]
pub(crate) struct AddPartitionsArgs {
    /// Name of the topic
    #[arg(value_name = "TOPIC")]
    name: String,

    #[command(flatten)]
    goal: Goal,

    #[command(flatten)]
    consent: Consent,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct Goal {
    /// New number of partitions
    #[arg(short, long, value_name = "COUNT")]
    total: Option<u32>,

    /// Number of partitions to add
    #[arg(short, long, value_name = "COUNT")]
    add: Option<u32>,
}

#[derive(Serialize)]
struct Grown {
    topic: String,
    dry_run: bool,
    partitions_before: u32,
    partitions: u32,
    #[serde(flatten)]
    effects: Effects,
}

impl Report for Grown {
    const SCHEMA: &'static str = "tidemark/topic.add-partitions/1";

    fn page(&self, page: &mut Page) {
        let verb = if self.dry_run { "would have" } else { "has" };
        let line = format!(
            "{} {verb} {} partitions, up from {}",
            self.topic, self.partitions, self.partitions_before
        );
        page.line(&line, Tone::Plain);
        if self.dry_run {
            self.effects.preview(page);
        }
    }

    fn names(&self) -> Vec<String> {
        vec![self.topic.clone()]
    }
}

pub(super) async fn run(session: &Session, args: AddPartitionsArgs) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    let topic = super::described(&admin, &args.name).await?;
    let before = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
    let total = match (args.goal.total, args.goal.add) {
        (Some(total), _) => total,
        (None, more) => before.saturating_add(more.unwrap_or(0)),
    };
    check_growth(&args.name, before, total).map_err(|why| CliError::new(Exit::Conflict, why))?;
    let mut partitions = admin.add_partitions(&args.name, total, true).await?;
    let assessment = consent::assess(&admin, &topic.description, TopicChange::MorePartitions).await;
    let effects = Effects::from(assessment);
    if !args.consent.dry_run {
        let text = format!("Add partitions to {}?", args.name);
        effects.confirm(session, &admin, args.consent, &text)?;
        partitions = admin.add_partitions(&args.name, total, false).await?;
    }
    if topic.record_count() > 0 {
        output::note(format_args!("note: {KEYS_MOVE}"));
    }
    session.output.print(&Grown {
        topic: args.name,
        dry_run: args.consent.dry_run,
        partitions_before: before,
        partitions,
        effects,
    })?;
    Ok(Exit::Success)
}
