//! `tidemark group history` and `undo`: list and undo changes that operators made to a group's
//! offsets.

use clap::Args;
use serde::Serialize;
use tidemark_protocol::TimestampMs;

use super::{Change, changes, or_dash, seek::OffsetsSet, table_of_changes, user};
use crate::{
    confirm::{Consent, Question},
    exit::{CliError, Exit},
    format::{
        output::{self, Page, Report, Rows},
        quantity,
    },
    session::{self, Session},
};

/// List a group's offset resets that can be undone
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark group history billing
  tidemark group history billing -o json")]
pub(crate) struct HistoryArgs {
    /// Name of the group
    #[arg(value_name = "GROUP")]
    group: String,
}

/// Undo an offset reset made by `group seek` or by Kafka's tools
///
/// The group must have no active members. An undo is recorded like any other reset, so it can be
/// undone too.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark group undo billing
  tidemark group undo billing 3 --yes")]
pub(crate) struct UndoArgs {
    /// Name of the group
    #[arg(value_name = "GROUP")]
    group: String,

    /// Number of the change, from `group history` [default: the last one]
    #[arg(value_name = "NUMBER")]
    number: Option<u64>,

    #[command(flatten)]
    consent: Consent,
}

#[derive(Serialize)]
struct History {
    group: String,
    /// Oldest first.
    changes: Vec<Entry>,
}

#[derive(Serialize)]
struct Entry {
    number: Option<u64>,
    at_ms: TimestampMs,
    by: String,
    undo_of: Option<u64>,
    partitions: Vec<Change>,
}

impl Report for History {
    const SCHEMA: &'static str = "tidemark/group.history/1";

    fn page(&self, page: &mut Page) {
        let now_ms = session::now_ms();
        let mut rows = Rows::new(&[">NUMBER", "WHEN", "BY", ">PARTITIONS", "WHAT"]);
        for entry in &self.changes {
            let what = entry
                .undo_of
                .map_or_else(|| "seek".to_owned(), |number| format!("undo of {number}"));
            rows.push(vec![
                or_dash(entry.number),
                quantity::ago(entry.at_ms, now_ms),
                entry.by.clone(),
                entry.partitions.len().to_string(),
                what,
            ]);
        }
        page.table(&rows);
    }

    fn names(&self) -> Vec<String> {
        self.changes.iter().filter_map(|entry| entry.number).map(|it| it.to_string()).collect()
    }
}

pub(super) async fn run(session: &Session, args: &HistoryArgs) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    let mut history = History { group: args.group.clone(), changes: Vec::new() };
    for seek in admin.seek_history(&args.group).await? {
        history.changes.push(Entry {
            number: seek.id,
            at_ms: seek.at_ms,
            partitions: changes(&admin, &seek).await?,
            by: seek.by,
            undo_of: seek.undo_of,
        });
    }
    session.output.print(&history)?;
    Ok(Exit::Success)
}

pub(super) async fn undo(session: &Session, args: UndoArgs) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    let planned = admin.undo_seek(&args.group, &user(), args.number, true).await?;
    let mut report = OffsetsSet {
        group: args.group.clone(),
        dry_run: args.consent.dry_run,
        undo_of: planned.undo_of,
        changes: changes(&admin, &planned).await?,
    };
    if !args.consent.dry_run {
        let table = output::plain_table(&table_of_changes(&report.changes));
        let question =
            Question::new(session, &admin, "Restore these offsets?").after(table.trim_end());
        args.consent.obtain(&question)?;
        // Undo the change that was shown, even if there is a newer one.
        let done = admin.undo_seek(&args.group, &user(), planned.undo_of, false).await?;
        report.changes = changes(&admin, &done).await?;
    }
    session.output.print(&report)?;
    Ok(Exit::Success)
}
