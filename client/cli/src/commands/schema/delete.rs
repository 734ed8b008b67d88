//! `tidemark schema delete`.

use clap::Args;
use serde::Serialize;
use tidemark_client::Admin;
use tidemark_protocol::messages::{RegistryCall, VersionFilter, Versions};

use crate::{
    confirm::{Consent, Question},
    exit::{CliError, Exit},
    format::output::{Page, Report, Tone},
    session::Session,
};

/// Delete a subject or one of its versions
///
/// A soft delete hides versions from lists and compatibility checks, and their records stay readable.
/// A permanent one needs a soft delete first, and makes their records undecodable.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark schema delete orders-value --version 3
  tidemark schema delete orders-value --version 3 --permanent")]
pub(crate) struct DeleteArgs {
    /// The subject
    subject: String,

    /// Only this version [default: all]
    #[arg(long, value_name = "NUMBER")]
    version: Option<u32>,

    /// Remove what is soft-deleted, so that its ids no longer resolve
    #[arg(long)]
    permanent: bool,

    #[command(flatten)]
    consent: Consent,
}

#[derive(Serialize)]
struct Deleted {
    dry_run: bool,
    subject: String,
    versions: Vec<u32>,
    permanent: bool,
}

impl Report for Deleted {
    const SCHEMA: &'static str = "tidemark/schema.delete/1";

    fn page(&self, page: &mut Page) {
        let verb = match (self.dry_run, self.permanent) {
            (true, true) => "would permanently delete",
            (true, false) => "would soft-delete",
            (false, true) => "permanently deleted",
            (false, false) => "soft-deleted",
        };
        let versions =
            if self.versions.is_empty() { "none".to_owned() } else { self.names().join(", ") };
        page.line(&format!("{verb} these versions of {}: {versions}", self.subject), Tone::Plain);
    }

    fn names(&self) -> Vec<String> {
        self.versions.iter().map(u32::to_string).collect()
    }
}

pub(super) async fn run(
    session: &Session,
    admin: &Admin,
    args: DeleteArgs,
) -> Result<Exit, CliError> {
    let DeleteArgs { subject, version, permanent, consent } = args;
    let mut versions = admin.schema_versions(VersionFilter::Subject(subject.clone())).await?;
    versions.retain(|it| it.is_deleted == permanent && version.is_none_or(|one| one == it.version));
    if !consent.dry_run {
        let what = version.map_or(subject.clone(), |it| format!("version {it} of {subject}"));
        let text = if permanent {
            format!("Permanently delete {what}? Records that use it can no longer be decoded.")
        } else {
            format!("Soft-delete {what}?")
        };
        consent.obtain(&Question::new(session, admin, text))?;
        let chosen = version.map_or(Versions::All, Versions::One);
        let call = RegistryCall::Delete { subject: subject.clone(), versions: chosen, permanent };
        versions = admin.registry(call).await?.versions;
    }
    let versions = versions.iter().map(|it| it.version).collect();
    session.output.print(&Deleted { dry_run: consent.dry_run, subject, versions, permanent })?;
    Ok(Exit::Success)
}
