//! `tidemark group delete`: delete groups and their offsets.

use clap::Args;
use serde::Serialize;
use tidemark_client::Admin;
use tidemark_protocol::quantity::counted;

use crate::{
    confirm::{Consent, Question},
    exit::{CliError, Exit},
    format::output::{Page, Report, Rows},
    session::Session,
};

/// Permanently delete consumer groups and their committed offsets
///
/// A group with active members cannot be deleted: stop its consumers first. The same holds for a
/// share group whose workers hold records. HTTP and gRPC workers are a member until its session
/// times out.
#[derive(Debug, Args)]
#[command(
    visible_alias = "rm",
    after_help = "\
Examples:
  tidemark group delete billing
  tidemark group delete old-1 old-2 --yes"
)]
pub(crate) struct DeleteArgs {
    /// Names of the groups
    #[arg(required = true, value_name = "GROUP")]
    groups: Vec<String>,

    /// Ignore groups that do not exist
    #[arg(long)]
    if_exists: bool,

    #[command(flatten)]
    consent: Consent,
}

#[derive(Serialize)]
struct Deleted {
    dry_run: bool,
    groups: Vec<DeletedGroup>,
}

#[derive(Serialize)]
struct DeletedGroup {
    name: String,
    offsets: usize,
    deleted: bool,
    /// Whether it may have been deleted although no response has said so.
    is_unknown: bool,
}

impl Report for Deleted {
    const SCHEMA: &'static str = "tidemark/group.delete/1";

    fn page(&self, page: &mut Page) {
        let mut rows = Rows::new(&["GROUP", ">OFFSETS", "STATUS"]);
        for group in &self.groups {
            let status = match (group.deleted, self.dry_run) {
                (true, _) => "deleted",
                _ if group.is_unknown => "unknown; check with `tidemark group list`",
                (false, true) => "would be deleted",
                (false, false) => "not deleted",
            };
            rows.push(vec![group.name.clone(), group.offsets.to_string(), status.to_owned()]);
        }
        page.table(&rows);
    }

    fn names(&self) -> Vec<String> {
        self.groups.iter().filter(|group| group.deleted).map(|group| group.name.clone()).collect()
    }
}

pub(super) async fn run(session: &Session, args: DeleteArgs) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    let mut errors: Vec<CliError> = Vec::new();
    let mut report = Deleted { dry_run: args.consent.dry_run, groups: Vec::new() };
    for name in &args.groups {
        match admin.describe_group(name).await.map_err(CliError::from) {
            Ok(group) if args.consent.dry_run && !group.members.is_empty() => {
                let message = format!("group {name} would not be deleted, because it has members");
                let hint = format!("`tidemark group describe {name}` shows them; stop them first");
                errors.push(CliError::new(Exit::Conflict, message).with_hint(hint));
            }
            Ok(_) => {
                let offsets = admin.fetch_offsets(name, None).await?.len();
                report.groups.push(DeletedGroup {
                    name: name.clone(),
                    offsets,
                    deleted: false,
                    is_unknown: false,
                });
            }
            Err(error) if args.if_exists && error.exit == Exit::NotFound => {}
            Err(error) => errors.push(error),
        }
    }
    if report.groups.is_empty() {
        return crate::commands::topic::conclude(0, &errors);
    }
    if !args.consent.dry_run {
        let mut losses = Vec::new();
        for group in &report.groups {
            losses.push(loss(&admin, group).await);
        }
        let question = Question::new(session, &admin, "Delete?")
            .after("This permanently deletes:")
            .after_all(losses);
        args.consent.obtain(&question)?;
        for group in &mut report.groups {
            match admin.delete_group(&group.name).await {
                Ok(()) => group.deleted = true,
                Err(error) => {
                    group.is_unknown = error.is_indeterminate();
                    errors.push(error.into());
                }
            }
        }
    }
    session.output.print(&report)?;
    let done = report.groups.iter().filter(|group| group.deleted || report.dry_run).count();
    crate::commands::topic::conclude(done, &errors)
}

/// What is deleted with a group. A consumer group has no queue to describe.
async fn loss(admin: &Admin, group: &DeletedGroup) -> String {
    let line = format!("  {}: {}", group.name, counted(group.offsets as u64, "offset"));
    let Ok(queue) = admin.describe_queue(&group.name).await else { return line };
    match queue.partitions.iter().map(|one| one.records.kept).sum::<u64>() {
        0 => line,
        kept => format!("{line} and {}", counted(kept, "kept job")),
    }
}
