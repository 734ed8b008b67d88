//! `tidemark apply`: make a cluster what files define. [`export`] writes such a file.
//!
//! [`wanted`] reads the files, whose format is in [`mod@file`], and [`present`] reads the cluster. [`plan`] and [`schemas`] list the
//! [`change`]s between the two, [`review`] has the brokers validate them, and [`execute`] makes them.
//!
//! Invariant: nothing is changed before the whole plan has passed its review, and has the consent that it needs.

mod change;
mod execute;
pub(super) mod export;
mod file;
mod plan;
mod present;
mod review;
mod schemas;
mod wanted;

use std::path::PathBuf;

use clap::Args;
use serde::Serialize;
use tidemark_client::{Admin, DefaultsMode};

use self::{
    change::{Action, Description},
    execute::{Execution, read_secrets},
    file::Scope,
    plan::{Options, Plan, Stage},
    present::Present,
    review::{Risk, review},
    wanted::Wanted,
};
use crate::{
    commands::schema::Provenance,
    confirm::{Consent, Question},
    exit::{CliError, Exit},
    format::{
        output::{self, Page, Report, Tone},
        quantity,
    },
    session::Session,
};

const REQUESTS_IN_FLIGHT: usize = 32;

/// Make topics, users, ACLs, quotas, schemas and settings what YAML files define
///
/// It validates all changes before it makes any. If it is interrupted, run it again. A change that can delete
/// records, and the deletion of a topic, a schema or a user, need confirmation.
///
/// Objects that no file lists stay, except for the users, ACLs and quotas that --prune removes within the files'
/// `scope`. A topic or a subject is deleted only if it has `absent: true`.
///
/// With --dry-run it prints the plan, and exits with 8 if that has changes. `tidemark cluster export` prints a
/// file to start from.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark apply cluster.yaml --dry-run
  tidemark apply topics.yaml users.yaml --prune
  tidemark apply --json-schema > cluster.schema.json")]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub(crate) struct ApplyArgs {
    /// The files; `-` is standard input
    #[arg(value_name = "FILE", required_unless_present = "json_schema")]
    files: Vec<PathBuf>,

    /// Remove the users, ACLs and quotas in the files' scope that they do not list, except your own
    #[arg(long)]
    prune: bool,

    /// Let topics keep settings that the files omit, more partitions, and another replication factor
    #[arg(long)]
    merge_topics: bool,

    /// Also import schema ids that copied records may name, because these are their schemas or they name none
    #[arg(long)]
    allow_id_overlap: bool,

    /// Confirm exactly the changes for which --dry-run has printed these codes, joined by `+`
    #[arg(long, value_name = "CODES", value_delimiter = '+')]
    confirm: Vec<String>,

    /// Print the JSON Schema of the files, for editors
    #[arg(long, conflicts_with = "files")]
    json_schema: bool,

    #[command(flatten)]
    consent: Consent,
}

#[derive(Serialize)]
struct Applied {
    dry_run: bool,
    changes: Vec<Entry>,
    /// For `--confirm`: the codes of all changes that need consent.
    confirmation: String,
    /// Whether one of those codes was not given.
    needs_consent: bool,
    notes: Vec<String>,
}

#[derive(Serialize)]
struct Entry {
    #[serde(flatten)]
    description: Description,
    #[serde(flatten)]
    risk: Risk,
}

impl Entry {
    fn line(&self) -> String {
        let Description { action, kind, name, details } = &self.description;
        let sign = match action {
            Action::Create => '+',
            Action::Update => '~',
            Action::Delete => '-',
        };
        let subject = format!("{sign} {kind} {name}");
        let separator = if details.is_empty() { "" } else { ": " };
        format!("{}{separator}{}", subject.trim_end(), details.join(", "))
    }

    fn reasons(&self) -> impl Iterator<Item = String> {
        self.risk.reasons.iter().map(|reason| format!("    needs consent: {reason}"))
    }
}

impl Applied {
    fn new(plan: &Plan, risks: &[Risk], args: &ApplyArgs) -> Self {
        let codes: Vec<_> = risks.iter().filter_map(|risk| risk.code.clone()).collect();
        let steps = plan.steps.iter().zip(risks);
        Self {
            dry_run: args.consent.dry_run,
            changes: steps
                .map(|(step, risk)| Entry {
                    description: step.change.describe(),
                    risk: risk.clone(),
                })
                .collect(),
            confirmation: codes.join("+"),
            needs_consent: codes.iter().any(|code| !args.confirm.contains(code)),
            notes: plan.notes.clone(),
        }
    }

    fn count(&self) -> String {
        quantity::counted(self.changes.len() as u64, "change")
    }
}

impl Report for Applied {
    const SCHEMA: &'static str = "tidemark/apply/1";

    fn rows_field(&self) -> Option<&'static str> {
        Some("changes")
    }

    fn page(&self, page: &mut Page) {
        for entry in &self.changes {
            page.line(&entry.line(), Tone::Plain);
            if self.dry_run {
                entry.reasons().for_each(|line| page.line(&line, Tone::Bad));
            }
        }
        self.notes.iter().for_each(|note| page.line(&format!("note: {note}"), Tone::Plain));
        if self.changes.is_empty() {
            page.line("nothing to change", Tone::Good);
        } else if !self.dry_run {
            page.line(&format!("made {}", self.count()), Tone::Good);
        } else if self.needs_consent {
            page.line(
                &format!(
                    "would make {}; consent with --confirm {}",
                    self.count(),
                    self.confirmation
                ),
                Tone::Plain,
            );
        } else {
            page.line(&format!("would make {}", self.count()), Tone::Plain);
        }
    }

    fn names(&self) -> Vec<String> {
        self.changes.iter().map(Entry::line).collect()
    }
}

async fn reviewed_plan(
    session: &Session,
    admin: &Admin,
    wanted: &Wanted,
    args: &ApplyArgs,
) -> Result<(Plan, Vec<Risk>), CliError> {
    let present = Present::read(session, admin, wanted).await?;
    let options = Options { prunes: args.prune, merges_topics: args.merge_topics };
    let provenance =
        if args.allow_id_overlap { Provenance::Vouched } else { Provenance::of_cluster(None) };
    let schemas = schemas::plan(admin, wanted, &provenance).await?;
    let plan = Plan::new(wanted, &present, schemas, options)?;
    let risks = review(admin, &plan).await?;
    Ok((plan, risks))
}

pub(crate) async fn run(session: &Session, args: ApplyArgs) -> Result<Exit, CliError> {
    if args.json_schema {
        let schema = schemars::schema_for!(file::File).to_value();
        return output::print_bytes(format!("{schema:#}\n").as_bytes()).map(|()| Exit::Success);
    }
    let mut wanted = Wanted::read(&args.files)?;
    if args.prune && wanted.scope == Scope::default() {
        return Err(CliError::usage(
            "--prune removes only what is in the files' `scope`, and they have none",
        )
        .with_hint("add one, such as `scope: {users: [shop-*]}`"));
    }
    let admin = session.admin().await?;
    present::canonicalize(&admin, &mut wanted).await?;
    let planned @ (plan, risks) = &reviewed_plan(session, &admin, &wanted, &args).await?;
    let mut report = Applied::new(plan, risks, &args);
    let secrets = read_secrets(&plan.steps);
    if args.consent.dry_run {
        // A job that only looks for drift need not have the secrets.
        report
            .notes
            .extend(secrets.err().map(|error| format!("applying would fail here: {error}")));
        session.output.print(&report)?;
        return Ok(if plan.steps.is_empty() { Exit::Success } else { Exit::Drift });
    }
    let secrets = secrets?;
    if report.needs_consent && !args.consent.yes {
        let lines = report
            .changes
            .iter()
            .flat_map(|entry| [entry.line()].into_iter().chain(entry.reasons()));
        let question =
            Question::new(session, &admin, format!("Make {}?", report.count())).after_all(lines);
        let hint = format!(
            "add --confirm {} to consent to these changes, or --yes to any",
            report.confirmation
        );
        args.consent.obtain(&question).map_err(|error| error.with_hint(hint))?;
        if reviewed_plan(session, &admin, &wanted, &args).await? != *planned {
            return Err(CliError::new(
                Exit::Conflict,
                "the cluster has changed since the plan was shown; nothing was changed",
            )
            .with_hint("run the command again"));
        }
    }
    let mut risks = plan.steps.iter().zip(risks);
    let may_delete = args.consent.yes
        || risks.any(|(step, risk)| step.stage == Stage::Defaults && risk.code.is_some());
    // A topic may have been created since the review, so the controller checks again.
    let defaults_mode =
        if may_delete { DefaultsMode::AllowDeletion } else { DefaultsMode::KeepRecords };
    let mut execution = Execution { admin: &admin, secrets, defaults_mode, done: 0 };
    if let Err(error) = execution.run(&plan.steps).await {
        let done = execution.done;
        output::note(format_args!(
            "made at least {done} of {}; run the command again to complete it",
            report.count()
        ));
        return Err(CliError { exit: Exit::Partial, ..error });
    }
    report.needs_consent = false;
    session.output.print(&report)?;
    Ok(Exit::Success)
}
