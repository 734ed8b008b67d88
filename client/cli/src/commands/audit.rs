//! `tidemark audit`: searches the audit log.

use clap::Args;
use serde::Serialize;
use tidemark_client::AuditResult;
use tidemark_protocol::{
    TimestampMs,
    messages::{AuditChange, AuditEvent, AuditOutcome, AuditQuery},
};

use crate::{
    exit::{CliError, Exit},
    format::{
        output::{self, Page, Report, Rows},
        quantity,
    },
    position,
    session::{self, Session},
};

/// Most changes of one event in the table.
const CHANGES_SHOWN_MAX: usize = 6;

/// Search the audit log: administrative changes, failed logins and denials
///
/// Lists the matching events, oldest first. It needs the ACL `alter cluster`. If events may be
/// missing, for example because a node is down or has crashed, it says why and exits with 7.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark audit --since 1d
  tidemark audit --since 30d --action topic.delete --resource 'orders*'
  tidemark audit --user alice --outcome denied
  tidemark audit --since 2026-02-14 --until 2026-02-15 -o json")]
pub(crate) struct AuditArgs {
    /// Start of the period: a duration before now, such as 90m, or a date and time (UTC by default)
    #[arg(long, value_name = "TIME", default_value = "1d", allow_hyphen_values = true)]
    since: String,
    /// End of the period, in the same forms
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    until: Option<String>,
    /// Only this user; `*` matches any text
    #[arg(long, value_name = "PATTERN")]
    user: Option<String>,
    /// Only this action, such as topic.delete, or this kind of action, such as topic
    #[arg(long, value_name = "PATTERN")]
    action: Option<String>,
    /// Only the topic, group, user or other resource of this name; `*` matches any text
    #[arg(long, value_name = "PATTERN")]
    resource: Option<String>,
    /// Only events with this outcome
    #[arg(long, value_name = "OUTCOME", value_parser = ["success", "failure", "denied", "unknown"])]
    outcome: Option<String>,
    /// Show only this many of the newest matches
    #[arg(long, value_name = "COUNT", default_value = "10000")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

#[derive(Serialize)]
struct Found {
    complete: bool,
    #[serde(flatten)]
    result: AuditResult,
}

impl Report for Found {
    const SCHEMA: &'static str = "tidemark/audit/1";

    fn rows_field(&self) -> Option<&'static str> {
        Some("events")
    }

    fn page(&self, page: &mut Page) {
        let mut rows = Rows::new(&[
            "TIME",
            "USER",
            "?ADDRESS",
            "??PROTOCOL",
            "ACTION",
            "RESOURCE",
            "OUTCOME",
            "DETAILS",
        ]);
        for event in &self.result.events {
            let cells: [&str; 8] = [
                &quantity::timestamp(event.time_ms),
                &user(event),
                event.actor.address.as_deref().unwrap_or_default(),
                &event.actor.protocol,
                &event.action,
                &event.resource,
                event.outcome.name(),
                &details(event),
            ];
            rows.push(cells.into_iter().map(cell).collect());
        }
        page.table(&rows);
    }

    fn names(&self) -> Vec<String> {
        self.result.events.iter().map(|event| cell(&event.resource)).collect()
    }
}

pub(crate) async fn run(session: &Session, args: AuditArgs) -> Result<Exit, CliError> {
    let now_ms = session::now_ms();
    let mut query = AuditQuery::default();
    query.since_ms = time("--since", &args.since, now_ms)?;
    query.until_ms = args.until.map(|text| time("--until", &text, now_ms)).transpose()?;
    if query.since_ms > now_ms || query.until_ms.is_some_and(|end_ms| end_ms <= query.since_ms) {
        return Err(CliError::usage("--since must be in the past, and before --until"));
    }
    (query.user, query.action, query.resource) = (args.user, args.action, args.resource);
    query.outcome = args.outcome.as_deref().and_then(AuditOutcome::from_name);
    query.limit = args.limit;

    let result = session.admin().await?.search_audit(&query).await?;
    let found = Found { complete: result.is_complete(), result };
    session.output.print(&found)?;
    for gap in &found.result.gaps {
        output::note(format_args!("incomplete: {}", cell(gap)));
    }
    if found.result.omitted > 0 {
        let omitted = quantity::counted(found.result.omitted, "older event");
        output::note(format_args!("incomplete: {omitted} not shown; raise --limit"));
    }
    Ok(if found.complete { Exit::Success } else { Exit::Partial })
}

/// A short number is refused: `--since 7` is unlikely to mean milliseconds.
fn time(flag: &str, text: &str, now_ms: TimestampMs) -> Result<TimestampMs, CliError> {
    let is_short_number = text.len() < 10 && text.bytes().all(|byte| byte.is_ascii_digit());
    let before_now = position::timestamp(&format!("-{text}"), now_ms);
    let time = before_now.or_else(|| position::timestamp(text, now_ms));
    time.filter(|_| !is_short_number).ok_or_else(|| {
        CliError::usage(format!("{flag} takes a duration or a time, not {text:?}"))
            .with_hint("examples are 90m, 7d, 2026-02-14 and 2026-02-14T10:30:00+01:00")
    })
}

/// Names that no user has chosen are in parentheses, and a user's name in parentheses is quoted.
fn user(event: &AuditEvent) -> String {
    let name = &event.actor.user;
    match event.actor.user_type.as_str() {
        "administrator" => "(administrator)".to_owned(),
        "node" => format!("(node {name})"),
        _ if name.starts_with(['(', '"']) => format!("\"{name}\""),
        _ => name.clone(),
    }
}

fn details(event: &AuditEvent) -> String {
    let mut parts: Vec<_> = event.changes.iter().take(CHANGES_SHOWN_MAX).map(change).collect();
    if event.changes.len() > CHANGES_SHOWN_MAX {
        parts.push(format!("{} more with -o json", event.changes.len() - CHANGES_SHOWN_MAX));
    }
    parts.extend(event.reason.clone());
    if event.count > 1 {
        parts.push(format!("{} times until {}", event.count, quantity::timestamp(event.last_ms)));
    }
    parts.join("; ")
}

fn change(AuditChange { name, old, new, .. }: &AuditChange) -> String {
    match (old, new) {
        (Some(old), Some(new)) => format!("{name}: {old} -> {new}"),
        (Some(old), None) => format!("{name}: was {old}"),
        (None, Some(new)) => format!("{name}: {new}"),
        (None, None) => name.clone(),
    }
}

/// Escapes control and invisible characters, also in a pipe: its output often ends on a terminal.
fn cell(text: &str) -> String {
    let mut cell = String::new();
    for character in text.chars() {
        match character {
            '"' | '\'' | '\\' => cell.push(character),
            _ => cell.extend(character.escape_debug()),
        }
    }
    if cell.is_empty() { "-".to_owned() } else { cell }
}
